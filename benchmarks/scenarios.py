"""What is measured: the clients, the topics and the scenarios, as data.

A scenario is measured with each of its ``clients`` in every round, and with those in ``once`` only in the first.
The job that a process gets (benchmarks/measure.py) is made of JOB, the client's settings and the scenario's, and says:

- ``module`` and ``work``: the function in benchmarks/clients/ that does it, or None to only import the module
- ``brokers``, ``topics``, ``partitions`` (of each topic), ``total`` (the records that there are), ``seconds``
- ``group``: the consumer's group, or None
- ``loads``: the module whose function of that name each value goes through, or None for the bytes as they are
- ``as_records``: whether records are taken as they are, and not their values; ``tuned``: whether confluent-kafka is
- ``value``: what is produced; ``beside_web``: whether a web server runs on the same loop
- ``handler_ms``: how long a handler waits, and ``at_once``: the most of them side by side
- ``warm_up``: the share of ``seconds`` at the beginning that isn't counted
- ``transactional_id``: that of whoever writes in transactions, and ``transaction_size``: the records of each
- ``link``: "plain", "tls" or "delayed"; ``ca_file``: the certificate to trust, or None without TLS
- ``json``: whether values take the client's usual JSON path; ``fields``: whether key, value and headers are read
- ``idempotent``: whether the peers enable idempotence, as kiel always does; ``isolation_level``: the consumer's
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
PAIR = (KIEL, CONFLUENT)
THREE = PAIR + (AIOKAFKA,)
OTHERS = (PURE, AIOKAFKA, KAFKA_PYTHON)
# For a record at a time
BASELINES = (CONFLUENT_AIO, FLOOR)

JOB = {
    "work": "consume", "group": None, "loads": None, "as_records": False, "tuned": False, "beside_web": False,
    "value": "x" * 100, "handler_ms": 0, "at_once": 1000, "warm_up": 0.1,
    "transactional_id": "benchmark", "transaction_size": None, "link": "plain", "json": False, "fields": False,
    "idempotent": False, "isolation_level": "read_uncommitted",
}  # fmt: skip


class Data(collections.namedtuple("Data", "partitions total size batch codec topics keys headers markers")):
    """About `total` records of `size` bytes in batches of `batch`, shared evenly by all partitions of all topics.

    In each partition they have `keys` different keys, drawn by Zipf's law, or none. With `headers` each record has two.
    With `markers` each batch is a committed transaction.
    """

    __slots__ = ()

    def __new__(
        cls, partitions, total, size=100, batch=1000, codec=None, topics=1, keys=0, headers=False, markers=False
    ):
        return super().__new__(cls, partitions, total, size, batch, codec, topics, keys, headers, markers)

    @property
    def is_preloaded(self):
        """Whether the batches are too small to produce one by one."""
        return self.batch <= 16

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

# The variants of batches of 1 and 10 records: (name, title, Data's arguments, job)
SMALL_BATCHES = (
    ("headers", "keys and headers", {"keys": 1000, "headers": True}, {"as_records": True, "fields": True}),
    ("lz4", "lz4", {"codec": "lz4"}, {}),
    ("markers", "a transaction each", {"markers": True}, {"isolation_level": "read_committed"}),
)
FLIGHT = {"id": 1000001, "from": "JFK", "delay": 12, "note": "departed gate runway weather crew fuel landed"}

Scenario = collections.namedtuple("Scenario", ("name", "title", "data", "clients", "job", "once"), defaults=((),))


def _bulk(name, title, data, once=(AIOKAFKA,), **job):
    return Scenario(name, title, data, PAIR, job, once)


def _consuming():
    yield _bulk("consume-6", "raw values, 6 partitions", SIX_PARTITIONS, OTHERS + (INSTALLED,))
    yield _bulk("records-6", "Record objects, 6 partitions", SIX_PARTITIONS, as_records=True)
    yield _bulk("consume-1", "raw values, 1 partition", Data(1, 2000000))
    yield _bulk("group-6", "raw values in a group, 6 partitions", SIX_PARTITIONS, group="six")
    yield _bulk("consume-kib", "raw values of 1 KiB", Data(6, 600000, size=1024), OTHERS)
    # As large as producers make their batches that come with their settings
    yield _bulk("small-batches", "raw values, batches of 16 KiB", Data(6, 1500000, batch=150))
    yield _bulk("small-kib", "raw values of 1 KiB, batches of 16 KiB", Data(6, 400000, size=1024, batch=16))
    for size, total, once in ((1, 600000, OTHERS), (10, 1500000, (AIOKAFKA,))):
        yield _bulk("batch-%d" % size, "batches of %d" % size, Data(1, total, batch=size), once)
        for name, title, shape, job in SMALL_BATCHES:
            data = Data(1, total // 3, batch=size, **shape)
            yield _bulk("batch-%d-%s" % (size, name), "batches of %d, %s" % (size, title), data, **job)
    yield _bulk("json", "json.loads of each value", SIX_PARTITIONS, loads="json")
    yield _bulk("orjson", "orjson.loads of each value", SIX_PARTITIONS, loads="orjson")
    yield _bulk("usual-json-consume", "usual JSON path, consuming", SIX_PARTITIONS, loads="json", json=True)
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        yield _bulk("codec-" + codec, "raw values, " + codec, Data(6, 1500000, codec=codec))
    yield _bulk("tls-consume", "TLS, consuming", SIX_PARTITIONS, link="tls")
    yield _bulk("delayed-consume-6", "20 ms link, consuming 6 partitions", SIX_PARTITIONS, link="delayed")
    yield _bulk("delayed-consume-1", "20 ms link, consuming 1 partition", Data(1, 2000000), link="delayed")


def _producing():
    yield _bulk("produce-many", "producing in bulk", OUTPUT, OTHERS, work="produce_many")
    yield _bulk("produce-futures", "produce(), 1,000 in flight", OUTPUT, work="produce_futures")
    job = {"work": "produce_many"}
    yield _bulk("usual-json-produce", "usual JSON path, producing", OUTPUT, value=FLIGHT, json=True, **job)
    yield _bulk("tls-produce", "TLS, producing", OUTPUT, link="tls", **job)
    delayed = {"link": "delayed", "idempotent": True}
    yield _bulk("delayed-produce", "20 ms link, producing 1 kB values", ONE, value="x" * 1000, **job, **delayed)
    yield _bulk("delayed-latency", "20 ms link, producing 500 records/s", ONE, work="produce_paced", **delayed)
    for size in TRANSACTION_SIZES:
        job = {"work": "transactions", "transaction_size": size}
        yield _bulk("transactions-%d" % size, "transactions of {:,}".format(size), ONE, **job)


def _scenarios():
    yield from _consuming()
    yield from _producing()
    yield Scenario("import", "importing the clients", ONE, THREE, {"work": None})
    for name, title, clients, once, job in (
        ("produce-awaited", "sequential produce", THREE, (KAFKA_PYTHON, FLOOR), {}),
        ("produce-handled", "100 concurrent senders", (KIEL, AIOKAFKA), BASELINES, {}),
        ("echo", "end-to-end at 200 records/s", (KIEL, AIOKAFKA), BASELINES, {"seconds": 2, "group": "echo"}),
        ("quiet", "idle group member", (), (KIEL, AIOKAFKA, CONFLUENT_AIO), {"seconds": 6, "group": "quiet"}),
    ):
        yield Scenario(name, title, ONE, clients, dict(job, work=name.replace("-", "_")), once)
    by_zipf = Data(6, 600000, batch=10000, keys=10000)
    waiting, beside = {"handler_ms": 100, "seconds": 1}, (KIEL, BARE_LOOP)
    for name, title, data, clients, job in (
        ("handle-waiting", "100 ms handlers", SIX_PARTITIONS, beside + (CONFLUENT,), waiting),
        ("handle-nothing", "no-op handlers", SIX_PARTITIONS, beside + (CONFLUENT,), {}),
        # At first many records are at work whose keys are rare; then those of the others are what it waits for.
        ("zipf-waiting", "100 ms handlers, Zipf keys", by_zipf, beside,
         dict(waiting, seconds=3, warm_up=0.5)),
        ("zipf-nothing", "no-op handlers, Zipf keys", by_zipf, beside, {}),
    ):  # fmt: skip
        yield Scenario(name, title, data, clients, dict(job, work="handle", group="handlers"))
    yield Scenario("loop", "with a web server", SIX_PARTITIONS, (KIEL,), {"beside_web": True}, (PURE, AIOKAFKA))
    yield Scenario("loop-batch-1", "web server, batches of 1", Data(1, 600000, batch=1), (KIEL,), {"beside_web": True})
    for count in (1, 10, 100, 1000):
        yield Scenario("partitions-%d" % count, "partitions: %d" % count, Data(count, 1000000, batch=500), (KIEL,), {})
    for count in (1, 10, 100):
        data, job = Data(1, 1000000, batch=500, topics=count), {"work": "consume_any", "group": "topics"}
        yield Scenario("topics-%d" % count, "topics: %d" % count, data, (KIEL,), job)
    for count in (100, 1000, 10000):
        yield Scenario("batch-%d" % count, "batches of %d" % count, Data(6, 1000000, batch=count), (KIEL,), {})


SCENARIOS = collections.OrderedDict((scenario.name, scenario) for scenario in _scenarios())
