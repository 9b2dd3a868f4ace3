"""Clients with default settings leave a real broker that has lost its controller or ZooKeeper, and lose nothing."""

import asyncio
import collections
import contextlib
import itertools

import pytest

import kiel
from kiel.runtime import clock
from tests.kafka.isolatable_servers import CONTROLLER, ISOLATED, IsolatableServers
from tests.support import maven, needs
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(900)]

OLD = "0.9.0.1"
# The isolated broker leads partition 2. Each of these topics has one producer.
REPLICATED = ("orders", "invoices", "acks-1")
REPLICAS = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
UNREPLICATED = "unreplicated"
# A client that waits for metadata_max_age_ms misses this limit.
WAIT_SECONDS = 200
PAUSE_SECONDS = 0.2


@pytest.fixture(params=[OLD, maven.KAFKA])
def cluster(request):
    """The brokers, and a ZooKeeper's address."""
    needs.kafka(request.param)
    with ZooKeeperServer() as zookeeper:
        with IsolatableServers(request.param, zookeeper.address if request.param == OLD else None) as servers:
            for topic in REPLICATED:
                servers.place_topic(topic, REPLICAS)
            servers.place_topic(UNREPLICATED, [[ISOLATED]])
            yield servers, zookeeper.address


class Trial:
    """``written`` is {topic: {value: when it was acknowledged}}, and ``read`` {reader: [(value, time)]}."""

    def __init__(self, servers, zookeeper, stack):
        self.servers = servers
        self.is_old = servers.version == OLD
        self.written = collections.defaultdict(dict)
        self.read = collections.defaultdict(list)
        self.topics = {}  # {reader: its topic}
        self.is_writing = True
        self._zookeeper = zookeeper
        self._stack = stack
        self._loops = []

    async def connect(self, kind, *arguments, brokers=None, **options):
        client = kind(brokers or self.servers.bootstrap, *arguments, **options)
        return await self._stack.enter_async_context(client)

    async def group_at(self, broker_id, prefix):
        """Return the name of a group with that coordinator."""
        await until(lambda: self.servers.coordinator_of(prefix) > 0, WAIT_SECONDS)
        names = (f"{prefix}-{number}" for number in range(100))
        return next(name for name in names if self.servers.coordinator_of(name) == broker_id)

    async def write(self, producer, topic, partitions=3):
        for value in itertools.takewhile(lambda _: self.is_writing, itertools.count()):
            if producer.transactional_id is None:
                await producer.produce(topic, value, key=b"%d" % value, partition=value % partitions)
            else:
                await self._transact(producer, topic, value)
            self.written[topic][value] = clock.now()
            await asyncio.sleep(PAUSE_SECONDS)

    async def _transact(self, producer, topic, value):
        while True:
            with contextlib.suppress(kiel.TransactionAbortedError):
                async with producer.transaction() as transaction:
                    transaction.produce(topic, value, partition=value % 3)
                return

    def handler(self, reader, topic):
        self.topics[reader] = topic
        return lambda value: self.read[reader].append((value, clock.now()))

    def run(self, reader, consumer, topic):
        handle = self.handler(reader, topic)

        async def consume():
            with contextlib.suppress(kiel.ClosedError):
                while True:
                    for value in await consumer.consume(topic):
                        handle(value)

        self._loops.append(asyncio.ensure_future(consume()))

    async def grouped(self, group, *topics, **options):
        consumer = await self.connect(
            kiel.GroupedConsumer, group, self._zookeeper, auto_offset_reset="earliest", **options
        )
        for topic in topics:
            self.run(f"{group} {topic}", consumer, topic)
        return consumer

    async def managed(self, group, topic, **options):
        consumer = await self.connect(kiel.ManagedConsumer, group, [topic], auto_offset_reset="earliest", **options)
        self.run(group, consumer, topic)

    async def start_readers(self):
        for coordinator in CONTROLLER, ISOLATED:
            grouped = await self.group_at(coordinator, f"grouped-at-{coordinator}")
            classic = await self.group_at(coordinator, f"classic-at-{coordinator}")
            for _ in range(2):
                await self.grouped(grouped, "orders")
                await self.managed(classic, "orders")
        await self.grouped("both-topics", "orders", UNREPLICATED)
        await self.grouped("idle", UNREPLICATED)
        if not self.is_old:
            await self._start_newer_readers()

    async def _start_newer_readers(self):
        group = await self.group_at(ISOLATED, "kip-848")
        for _ in range(2):
            await self.managed(group, "orders", group_protocol="consumer")
        await self.managed("committed", "invoices", isolation_level="read_committed")
        async with kiel.Admin(self.servers.bootstrap) as admin:
            await admin.alter_configs("group", {"share": {"share.auto.offset.reset": "earliest"}})
        self.run("share", await self.connect(kiel.ShareConsumer, "share", ["orders"]), "orders")

        processed = self.handler("process", "orders")
        consumer = await self.connect(kiel.ManagedConsumer, "process", ["orders"], auto_offset_reset="earliest")
        self._loops.append(consumer.process(lambda record: processed(record.value)))
        applied = self.handler("table", "orders")
        await self.connect(kiel.Table, "orders", on_change=lambda key, old, new: applied(new))

    async def advance(self, topics):
        """Wait for a new record in each partition of these topics, and until every reader has all records."""
        counts = {topic: len(self.written[topic]) + 4 for topic in topics}
        await until(lambda: all(len(self.written[topic]) >= counts[topic] for topic in topics), WAIT_SECONDS)
        await self.catch_up()

    async def catch_up(self):
        wanted = {reader: set(self.written[topic]) for reader, topic in self.topics.items()}

        def missing():
            for loop in self._loops:
                assert not (loop.done() and loop.exception())
            lacking = {reader: values.difference(dict(self.read[reader])) for reader, values in wanted.items()}
            return {reader: sorted(values) for reader, values in lacking.items() if values}

        await until(missing, WAIT_SECONDS, accept=lambda lacking: not lacking, interval=PAUSE_SECONDS)

    def report(self):
        """Return {reader: (duplicated records, reordered records, the longest stall in seconds)}."""
        figures = {}
        for reader, topic in self.topics.items():
            first = {}
            for value, time in self.read[reader]:
                first.setdefault(value, time)
            partitions = [[value for value in first if value % 3 == number] for number in range(3)]
            reordered = sum(a > b for values in partitions for a, b in zip(values, values[1:]))
            stall = max(first[value] - time for value, time in self.written[topic].items())
            figures[reader] = len(self.read[reader]) - len(first), reordered, round(stall, 1)
        return figures


async def stored_values(trial, topic):
    consumer = await trial.connect(kiel.SingleConsumer, isolation_level="read_committed")
    return [record.value async for record in consumer.records(topic, start=consumer.BEGINNING, until=consumer.END)]


def test_clients_leave_an_isolated_broker(cluster, logbook):
    asyncio.run(run_trial(*cluster))
    assert not [line for line in logbook.lines() if "out of range" in line]
    logbook.allow("")


async def run_trial(servers, zookeeper):
    async with contextlib.AsyncExitStack() as stack:
        trial = Trial(servers, zookeeper, stack)
        producer = await trial.connect(kiel.Producer)
        producers = {"orders": producer, "acks-1": await trial.connect(kiel.Producer, required_acks=1)}
        if not trial.is_old:
            producers["invoices"] = await trial.connect(kiel.Producer, transactional_id="billing")

        async def write_unreplicated(value):
            await producer.produce(UNREPLICATED, value)
            trial.written[UNREPLICATED][value] = clock.now()

        await trial.start_readers()
        # An isolated coordinator would report the offsets of before the cut.
        deployed = await trial.group_at(CONTROLLER, "deployed")
        leaving = await trial.grouped(deployed, "orders")
        writing = asyncio.gather(*(trial.write(each, topic) for topic, each in producers.items()))
        await write_unreplicated(0)
        await trial.advance(producers)

        cut_at = clock.now()
        servers.cut()
        await until(lambda: ISOLATED not in servers.listed_by(CONTROLLER), WAIT_SECONDS, interval=PAUSE_SECONDS)
        await trial.advance(producers)
        caught_up_seconds = clock.now() - cut_at

        # A deploy replaces a member with one that knows only the isolated broker.
        await leaving.close(acknowledge=True)
        await trial.grouped(deployed, "orders", brokers=servers.bootstrap[ISOLATED - 1])
        await trial.advance(producers)

        # Every client has asked a witness by now. This partition has no successor, so it stays with its broker.
        await write_unreplicated(1)
        await trial.catch_up()
        assert servers.listed_by(ISOLATED) == {1, 2, 3}

        servers.mend()
        await until(lambda: ISOLATED in servers.listed_by(CONTROLLER), WAIT_SECONDS, interval=PAUSE_SECONDS)
        await trial.advance(producers)
        mended_at = clock.now()
        await trial.advance(producers)
        trial.is_writing = False
        await writing
        await trial.catch_up()
        stored = {topic: await stored_values(trial, topic) for topic in producers}

    figures = trial.report()
    print(f"caught up {caught_up_seconds:.1f} s after the cut; (duplicated, reordered, longest stall): {figures}")
    assert {reader for reader, (_, reordered, _) in figures.items() if reordered} <= {"share", "process"}
    assert figures[f"{deployed} orders"][0] == 0
    for topic in producers.keys() - {"acks-1"}:
        assert set(stored[topic]) == set(trial.written[topic])
    # The isolated leader acknowledges these alone, and discards them when it rejoins.
    lost = {value: time for value, time in trial.written["acks-1"].items() if value not in stored["acks-1"]}
    print(f"required_acks=1 lost {len(lost)} of {len(trial.written['acks-1'])} records")
    assert lost and all(value % 3 == 2 and cut_at < time < mended_at for value, time in lost.items())
