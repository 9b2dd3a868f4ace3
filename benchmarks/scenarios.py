"""What is measured: the clients, the topics and the scenarios, as data.

A scenario is measured with each of its ``clients`` in every round, and with those in ``once`` only in the first.
Those are baselines for the goals, and are not published.
The job that a process gets (benchmarks/measure.py) is made of JOB, the client's settings and the scenario's, and says:

- ``package``, ``module`` and ``work``: the function that does it, or None to only import the module
- ``brokers``, ``topics``, ``partitions`` (of each topic), ``total`` (the records that there are), ``seconds``
- ``group``: the consumer's group, or None
- ``loads``: the MODULE:FUNCTION that each value goes through, or None for the bytes as they are
- ``tuned``: whether confluent-kafka is tuned; ``tasks``: how many tasks await records concurrently
- ``value``: what is produced; ``beside_web``: whether a web server runs on the same loop
- ``handler_ms``: how long a handler waits, and ``at_once``: the most of them side by side
- ``warm_up``: how many seconds a consumer reads before its run starts
- ``grouped``: whether kiel uses a GroupedConsumer; ``zookeeper``: the address of its ZooKeeper server
- ``transactional_id``: that of whoever writes in transactions, and ``transaction_size``: the records of each
- ``link``: "plain", "tls" or "delayed"; ``ca_file``: the certificate to trust, or None without TLS
- ``json``: whether kiel uses its default deserializer instead of ``loads``
- ``sampled``: whether a tracer records spans
- ``idempotent``: whether the peers enable idempotence, as kiel always does; ``isolation_level``: the consumer's
- ``live_rate``: the records per second that another process produces; ``settings``: for aiokafka's live consumer
- ``yields``: whether aiokafka's consume loop yields to the event loop after each batch
- ``until_closed``: whether kiel's consume loop is ``consume_until_closed()``
- ``replicated``: whether it runs on three brokers
- ``blocked_ms``: how long other work blocks the event loop at a time
"""
import collections

KIEL, PURE = "kiel", "kiel-pure"
CONFLUENT, INSTALLED = "confluent-kafka", "confluent-kafka-untuned"
AIOKAFKA, YIELDING, KAFKA_PYTHON = "aiokafka", "aiokafka-yielding", "kafka-python"
CONFLUENT_AIO, CONFLUENT_THREAD = "confluent-kafka-aio", "confluent-kafka-thread"
FLOOR, BARE_LOOP = "floor", "bare-loop"
MIN_BYTES, DISPATCH = "aiokafka-min-bytes", "dispatch-floor"

Client = collections.namedtuple("Client", ("name", "job", "environment"))
CLIENTS = collections.OrderedDict(
    (client.name, client)
    for client in (
        Client(KIEL, {"module": "with_kiel"}, {}),
        Client(PURE, {"module": "with_kiel"}, {"KIEL_PURE": "1"}),
        Client(DISPATCH, {"module": "with_dispatch"}, {}),
        Client(CONFLUENT, {"module": "with_confluent", "tuned": True}, {}),
        Client(INSTALLED, {"module": "with_confluent"}, {}),
        Client(AIOKAFKA, {"module": "with_aiokafka"}, {}),
        Client(
            MIN_BYTES, {"module": "with_aiokafka", "settings": {"fetch_min_bytes": 65536, "fetch_max_wait_ms": 25}}, {}
        ),
        Client(YIELDING, {"module": "with_aiokafka", "yields": True}, {}),
        Client(KAFKA_PYTHON, {"module": "with_kafka_python"}, {}),
        Client(CONFLUENT_AIO, {"module": "with_confluent_aio"}, {}),
        Client(CONFLUENT_THREAD, {"module": "with_confluent_thread"}, {}),
        Client(FLOOR, {"module": "with_preencoded_requests"}, {}),
        Client(BARE_LOOP, {"module": "with_consume_loop"}, {}),
    )
)
PAIR = (KIEL, CONFLUENT)
THREE = PAIR + (AIOKAFKA,)
ON_LOOP = (KIEL, AIOKAFKA, CONFLUENT_AIO)

JOB = {
    "work": "consume", "group": None, "loads": None, "tasks": 1, "tuned": False, "beside_web": False,
    "value": "x" * 100, "handler_ms": 0, "at_once": 1000, "warm_up": 0.15, "grouped": False,
    "transactional_id": "benchmark", "transaction_size": None, "link": "plain", "json": False, "sampled": False,
    "idempotent": False, "isolation_level": "read_uncommitted", "package": "benchmarks.clients", "yields": False,
    "live_rate": None, "settings": {}, "until_closed": False, "replicated": False, "blocked_ms": 0,
}  # fmt: skip


class Data(collections.namedtuple("Data", "partitions total size batch codec topics keys orders markers")):
    """About `total` records of `size` bytes in batches of `batch`, shared evenly by all partitions of all topics.

    In each partition they have `keys` different keys, drawn by Zipf's law, or none. With `orders` they are those of
    benchmarks/orders.py instead. With `markers` each batch is a committed transaction.
    """

    __slots__ = ()

    def __new__(
        cls, partitions, total, size=100, batch=1000, codec=None, topics=1, keys=0, orders=False, markers=False
    ):
        return super().__new__(cls, partitions, total, size, batch, codec, topics, keys, orders, markers)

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
SIX_PARTITIONS = Data(6, 9000000)

ORDERS = Data(6, 600000, batch=5, codec="lz4", orders=True)
LIVE_ORDERS = Data(6, 0, orders=True)

Scenario = collections.namedtuple("Scenario", ("name", "title", "data", "clients", "job", "once"), defaults=((),))

# A consumer fills its prefetch buffer during the warm-up, so the buffer is full at both ends of the run.
MEMBER = {"package": "benchmarks.clients.service", "group": "service", "warm_up": 0.5}
MANAGED_LOOP = Scenario("yield-managed", "ManagedConsumer", ORDERS, (KIEL, AIOKAFKA), dict(MEMBER, work="values"))
GROUPED_LOOP = Scenario(
    "yield-grouped", "GroupedConsumer", ORDERS, (KIEL, AIOKAFKA), dict(MEMBER, work="values", grouped=True)
)
WEB = Scenario("loop", "Consume in a web server", SIX_PARTITIONS, ON_LOOP + (PURE, YIELDING), {"beside_web": True})


def _live(rate):
    """A consumer that is caught up, as in most web applications."""
    clients = (KIEL, AIOKAFKA, CONFLUENT, DISPATCH)
    # kiel samples the traffic for half a second before it paces its fetches.
    job = dict(MEMBER, work="live", grouped=True, live_rate=rate, warm_up=1)
    return Scenario("live-%d" % rate, "{:,} records/s".format(rate), LIVE_ORDERS, clients, job)


def _until_closed(name, title, scenario, **changes):
    """The scenario with consume_until_closed() in place of kiel's hand-written loop."""
    job = dict(scenario.job, until_closed=True, **changes)
    return Scenario(name, title, scenario.data, (KIEL, AIOKAFKA), job)


def _replicated(rate, **changes):
    """Live traffic on three brokers."""
    job = dict(_live(rate).job, replicated=True, **changes)
    clients = (KIEL, AIOKAFKA, MIN_BYTES, CONFLUENT)
    return Scenario("cluster-%d" % rate, "Three brokers, {:,} records/s".format(rate), LIVE_ORDERS, clients, job)


def _service():
    """Records with a key, two headers and a JSON value, as an application produces and consumes them."""
    producing = {"package": "benchmarks.clients.service"}
    handling = {"work": "process", "at_once": 100}
    for name, title, clients, job in (
        ("batches", "Consume batches", ON_LOOP + (PURE, CONFLUENT), {"work": "batches"}),
        ("iterate", "Consume single records", ON_LOOP + (CONFLUENT,), {"work": "iterate"}),
        ("process", "Run a handler per record", ON_LOOP + (CONFLUENT,), handling),
        ("io", "Run 100 handlers that each await 1 ms", ON_LOOP, dict(handling, handler_ms=1)),
    ):
        yield Scenario("service-" + name, title, ORDERS, clients, dict(MEMBER, **job))
    # confluent-kafka's asyncio producer sends on a flush, a full batch or a timer, which suits no independent tasks.
    every, concurrent = ON_LOOP + (CONFLUENT_THREAD, CONFLUENT), (KIEL, AIOKAFKA, CONFLUENT_THREAD)
    for name, title, clients, job in (
        ("produce", "Produce bursts of 1,000", every + (PURE,), {"work": "bursts"}),
        ("handlers", "Produce from 50 tasks that each await", concurrent, {"work": "awaited", "tasks": 50}),
        ("awaited", "Produce and await one at a time", every, {"work": "awaited"}),
        ("txn", "Produce transactions of ten", ON_LOOP + (CONFLUENT,), {"work": "transactions"}),
    ):
        yield Scenario("service-" + name, title, OUTPUT, clients, dict(producing, **job))


def _bulk(name, title, data, clients=PAIR, **job):
    return Scenario(name, title, data, clients, job)


def _consuming():
    yield Scenario("consume-6", "Consume", SIX_PARTITIONS, ON_LOOP + (PURE, CONFLUENT, KAFKA_PYTHON), {}, (INSTALLED,))
    yield _bulk("consume-kib", "Consume 1 KiB values", Data(6, 900000, size=1024))
    yield _bulk("batch-1", "Consume batches of one", Data(1, 1500000, batch=1), THREE + (PURE,))
    markers = Data(1, 500000, batch=1, markers=True)
    yield _bulk("batch-1-markers", "Consume transactions of one", markers, isolation_level="read_committed")
    title = "Consume JSON, kiel's default against json.loads"
    yield _bulk("usual-json-consume", title, SIX_PARTITIONS, THREE, loads="json:loads", json=True)
    title = "Consume JSON, all clients with msgspec"
    yield _bulk("usual-json-msgspec", title, SIX_PARTITIONS, THREE, loads="msgspec.json:decode")
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        yield _bulk("codec-" + codec, "Consume " + codec, Data(6, 3000000, codec=codec))
    yield _bulk("tls-consume", "Consume over TLS", SIX_PARTITIONS, link="tls")
    yield _bulk("delayed-consume-6", "Consume over a 20 ms link", SIX_PARTITIONS, link="delayed")


def _producing():
    yield _bulk("produce-many", "Produce", OUTPUT, THREE + (PURE, KAFKA_PYTHON), work="produce_many")
    yield _bulk("tls-produce", "Produce over TLS", OUTPUT, link="tls", work="produce_many")
    delayed = {"link": "delayed", "idempotent": True, "value": "x" * 1000}
    yield _bulk("delayed-produce", "Produce 1 kB values over a 20 ms link", ONE, THREE, work="produce_many", **delayed)
    job = {"work": "transactions", "transaction_size": 10000}
    yield _bulk("transactions-10000", "Produce transactions of 10,000", ONE, **job)


def _others():
    job = {"work": "produce_paced", "link": "delayed", "idempotent": True}
    yield _bulk("delayed-latency", "Produce 500 records/s over a 20 ms link", ONE, THREE, **job)
    job = {"work": "echo", "group": "echo"}
    yield Scenario("echo", "Produce and consume 200 records/s", ONE, ON_LOOP, job, (FLOOR,))
    job = {"work": "quiet", "seconds": 6, "group": "quiet"}
    yield Scenario("quiet", "Idle group member", ONE, ON_LOOP, job)
    # A blocking client would need 1,000 threads, whose contention for the GIL would decide its figure.
    job = {"work": "handle", "group": "handlers", "handler_ms": 100, "warm_up": 3}
    yield Scenario("handle-waiting", "1,000 handlers of 100 ms", SIX_PARTITIONS, (KIEL,), job, (BARE_LOOP,))
    # Rare keys run concurrently at first. The hot keys set the pace only after the warm-up.
    by_zipf, job = Data(6, 600000, batch=10000, keys=10000), dict(job, warm_up=1.5)
    yield Scenario("zipf-waiting", "1,000 handlers of 100 ms, Zipf keys", by_zipf, (KIEL,), job)
    yield Scenario("import", "Import a consumer", ONE, THREE, {"package": "benchmarks.clients.imports", "work": None})
    for count in (10, 1000):
        title = "Consume {:,} partitions".format(count)
        yield Scenario("partitions-%d" % count, title, Data(count, 3000000, batch=500), (KIEL,), {})
    for name, sampled in (("unsampled", False), ("sampled", True)):
        job = {"package": "benchmarks.clients.service", "work": "traced_bursts", "sampled": sampled}
        yield Scenario("trace-" + name, "Produce bursts, %s trace" % name, OUTPUT, (KIEL,), job)


SERVICE, BULK = list(_service()), list(_consuming()) + list(_producing())
CONSUME_LOOPS = [
    GROUPED_LOOP,
    MANAGED_LOOP,
    _until_closed("until-closed-backlog", "consume_until_closed()", GROUPED_LOOP),
]
LIVE_500, LIVE_5000 = _live(500), _live(5000)
BUSY_LOOP = dict(LIVE_500.job, blocked_ms=2)
LIVE = [
    LIVE_500,
    LIVE_5000,
    Scenario("live-busy", "500 records/s, busy event loop", LIVE_ORDERS, (KIEL, AIOKAFKA), BUSY_LOOP),
    _until_closed("until-closed-live-500", "500 records/s, consume_until_closed()", LIVE_500),
    # In a run of two seconds, a single 20 ms stall of the machine decides the p99.
    _until_closed("until-closed-live-5000", "5,000 records/s, consume_until_closed()", LIVE_5000, seconds=20),
]
# A run of two seconds would have only 20 records, and usually none of the peers' commits.
CLUSTER_10 = _replicated(10, seconds=5)
CLUSTER_200, CLUSTER_500, CLUSTER_2000 = _replicated(200), _replicated(500), _replicated(2000)
CLUSTER = [CLUSTER_10, CLUSTER_200, CLUSTER_500, CLUSTER_2000]
# The README's scenarios come first, because a time limit skips the end of the last round.
SCENARIOS = collections.OrderedDict(
    (scenario.name, scenario)
    for scenario in CLUSTER + CONSUME_LOOPS + [WEB] + LIVE + SERVICE + BULK + list(_others())
)
# These are the first to use some of the broker's code. A discarded run lets its JIT compiler catch up.
NEEDS_WARM_BROKER = (
    "yield-grouped", "loop", "live-500", "service-produce", "service-txn", "tls-consume", "tls-produce",
    "until-closed-backlog", "until-closed-live-500",
)  # fmt: skip
