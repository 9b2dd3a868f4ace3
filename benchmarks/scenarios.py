"""What is measured: the clients, the topics and the scenarios, as data.

A scenario is measured with each of its clients. The job that a process gets (benchmarks/measure.py) is made of JOB, the
client's settings and the scenario's, and says:

- ``module`` and ``work``: the function in benchmarks/clients/ that does it
- ``brokers``, ``topics``, ``partitions`` (of each topic), ``total`` (the records that there are), ``seconds``
- ``group``: the consumer's group, or None
- ``loads``: the module whose function of that name each value goes through, or None for the bytes as they are
- ``as_records``: whether records are taken as they are, and not their values; ``tuned``: whether confluent-kafka is
- ``value``: what is produced; ``beside_web``: whether a web server runs on the same loop
- ``handler_ms``: how long a handler waits, and ``at_once``: the most of them side by side
- ``warm_up``: the share of ``seconds`` at the beginning that isn't counted
- ``transactional_id``: that of whoever writes in transactions, and ``transaction_size``: the records of each
"""
import collections

KIEL, PURE = "kiel", "kiel-pure"
CONFLUENT, INSTALLED = "confluent-kafka", "confluent-kafka-untuned"
AIOKAFKA, KAFKA_PYTHON = "aiokafka", "kafka-python"
FLOOR, CONFLUENT_AIO = "floor", "confluent-kafka-aio"
BARE_LOOP = "bare-loop"

Client = collections.namedtuple("Client", ("name", "job", "environment"))
CLIENTS = collections.OrderedDict(
    (client.name, client)
    for client in (
        Client(KIEL, {"module": "with_kiel"}, {}),
        Client(PURE, {"module": "with_kiel"}, {"KIEL_PURE": "1"}),
        Client(CONFLUENT, {"module": "with_confluent", "tuned": True}, {}),
        Client(INSTALLED, {"module": "with_confluent"}, {}),
        Client(AIOKAFKA, {"module": "with_aiokafka"}, {}),
        Client(KAFKA_PYTHON, {"module": "with_kafka_python"}, {}),
        Client(CONFLUENT_AIO, {"module": "with_confluent_aio"}, {}),
        Client(FLOOR, {"module": "with_floor"}, {}),
        Client(BARE_LOOP, {"module": "with_bare_loop"}, {}),
    )
)
FOUR = (KIEL, PURE, CONFLUENT, AIOKAFKA)
FIVE = FOUR + (KAFKA_PYTHON,)
SIX = FIVE + (INSTALLED,)
# For a record at a time
SINGLY = (KIEL, PURE, AIOKAFKA, CONFLUENT_AIO, FLOOR)

JOB = {
    "work": "consume", "group": None, "loads": None, "as_records": False, "tuned": False, "beside_web": False,
    "value": "x" * 100, "handler_ms": 0, "at_once": 1000, "warm_up": 0.1,
    "transactional_id": "benchmark", "transaction_size": None,
}  # fmt: skip

class Data(collections.namedtuple("Data", ("partitions", "total", "size", "batch", "codec", "topics", "keys"))):
    """About `total` records of `size` bytes in batches of `batch`, shared evenly by all partitions of all topics.

    In each partition they have `keys` different keys, drawn by Zipf's law, or none.
    """

    __slots__ = ()

    def __new__(cls, partitions, total, size=100, batch=1000, codec=None, topics=1, keys=0):
        return super().__new__(cls, partitions, total, size, batch, codec, topics, keys)

    @property
    def batches(self):
        """How many each partition has."""
        return -(-self.total // (self.batch * self.partitions * self.topics))

    @property
    def records(self):
        """How many there are in all."""
        return self.batches * self.batch * self.partitions * self.topics


OUTPUT = Data(6, 0)
ONE = Data(1, 0)
SIX_PARTITIONS = Data(6, 3000000)

# The records of each transaction
TRANSACTION_SIZES = (1, 100, 10000)

Scenario = collections.namedtuple("Scenario", ("name", "title", "data", "clients", "job"))


def _scenarios():
    yield Scenario("consume-6", "raw values, 6 partitions", SIX_PARTITIONS, SIX, {})
    yield Scenario("records-6", "Record objects, 6 partitions", SIX_PARTITIONS, FOUR, {"as_records": True})
    yield Scenario("consume-1", "raw values, 1 partition", Data(1, 2000000), SIX, {})
    yield Scenario("group-6", "raw values in a group, 6 partitions", SIX_PARTITIONS, SIX, {"group": "six"})
    yield Scenario("group-1", "raw values in a group, 1 partition", Data(1, 2000000), FIVE, {"group": "one"})
    yield Scenario("consume-kib", "raw values of 1 KiB", Data(6, 600000, size=1024), FIVE, {})
    # As large as producers make their batches that come with their settings
    yield Scenario("small-batches", "raw values, batches of 16 KiB", Data(6, 1500000, batch=150), FIVE, {})
    small = Data(6, 400000, size=1024, batch=16)
    yield Scenario("small-kib", "raw values of 1 KiB, batches of 16 KiB", small, FIVE, {})
    yield Scenario("json", "json.loads of each value", SIX_PARTITIONS, FIVE, {"loads": "json"})
    yield Scenario("orjson", "orjson.loads of each value", SIX_PARTITIONS, FIVE, {"loads": "orjson"})
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        yield Scenario("codec-" + codec, "raw values, " + codec, Data(6, 1500000, codec=codec), FIVE, {})
    yield Scenario("produce-many", "producing in bulk", OUTPUT, FIVE, {"work": "produce_many"})
    yield Scenario("produce-futures", "produce(), 1,000 in flight", OUTPUT, FIVE, {"work": "produce_futures"})
    for size in TRANSACTION_SIZES:
        job = {"work": "transactions", "transaction_size": size}
        yield Scenario("transactions-%d" % size, "transactions of {:,}".format(size), ONE, FOUR, job)
    for name, title, job in (
        ("produce-awaited", "sequential produce", {}),
        ("produce-handled", "100 concurrent senders", {}),
        ("echo", "end-to-end at 200 records/s", {"seconds": 3, "group": "echo"}),
        ("quiet", "idle group member", {"seconds": 9, "group": "quiet"}),
    ):
        clients = SINGLY + ((CONFLUENT, KAFKA_PYTHON) if name == "produce-awaited" else ())
        yield Scenario(name, title, ONE, clients, dict(job, work=name.replace("-", "_")))
    by_zipf = Data(6, 600000, batch=10000, keys=10000)
    waiting, beside = {"handler_ms": 100}, (KIEL, BARE_LOOP)
    for name, title, data, clients, job in (
        ("handle-waiting", "100 ms handlers", SIX_PARTITIONS, beside + (CONFLUENT,), waiting),
        ("handle-nothing", "no-op handlers", SIX_PARTITIONS, beside + (CONFLUENT,), {}),
        # At first many records are at work whose keys are rare; then those of the others are what it waits for.
        ("zipf-waiting", "100 ms handlers, Zipf keys", by_zipf, beside,
         dict(waiting, seconds=4, warm_up=0.5)),
        ("zipf-nothing", "no-op handlers, Zipf keys", by_zipf, beside, {}),
    ):  # fmt: skip
        yield Scenario(name, title, data, clients, dict(job, work="handle", group="handlers"))
    yield Scenario("loop", "with a web server", SIX_PARTITIONS, (KIEL, PURE, AIOKAFKA), {"beside_web": True})
    for count in (1, 10, 100, 1000):
        yield Scenario("partitions-%d" % count, "partitions: %d" % count, Data(count, 1000000, batch=500), (KIEL,), {})
    for count in (1, 10, 100):
        data, job = Data(1, 1000000, batch=500, topics=count), {"work": "consume_any", "group": "topics"}
        yield Scenario("topics-%d" % count, "topics: %d" % count, data, (KIEL,), job)
    for count, total in ((1, 30000), (10, 600000), (100, 1000000), (1000, 1000000), (10000, 1000000)):
        yield Scenario("batch-%d" % count, "records per batch: %d" % count, Data(6, total, batch=count), (KIEL,), {})


SCENARIOS = collections.OrderedDict((scenario.name, scenario) for scenario in _scenarios())
