"""Every kind of client runs through rolling restarts of three ZooKeeper servers and three brokers."""

import asyncio
import collections
import contextlib
import logging

import pytest

import kiel
from kiel.runtime.log_once import WARN_AFTER_SECONDS
from kiel.web import TopicStream
from tests.support import group_log, needs
from tests.support.group_member import ranges
from tests.support.group_trial import PARTITIONS, Flow
from tests.support.kafka import KafkaServers, free_ports
from tests.support.recording_app import DeliveryRecorder, have_reached_offsets
from tests.support.waiting import until
from tests.support.zookeeper_ensemble import NUMBERS, Peer

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(1200)]

TOPIC = "orders"
TABLE_TOPIC = "prices"
OUTPUT_TOPIC = "invoices"
SHARE_GROUP = "share"
WAIT_SECONDS = 180
REFUSED = " has been refused for "


@pytest.fixture
def brokers():
    needs.kafka()
    with KafkaServers(brokers=3, config={"min.insync.replicas": 2}) as servers:
        servers.create_topic(TOPIC, PARTITIONS, 3, {"message.timestamp.type": "LogAppendTime"})
        servers.create_topic(TABLE_TOPIC, 3, 3, {"cleanup.policy": "compact"})
        servers.create_topic(OUTPUT_TOPIC, 3, 3)
        yield servers


@pytest.fixture
def peers():
    addresses = {number: tuple(free_ports(2)) for number in NUMBERS}
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(Peer(number, addresses, tick_ms=2000)) for number in NUMBERS]


def in_thread(function, *args):
    return asyncio.get_running_loop().run_in_executor(None, function, *args)


class MaintenanceTrial:
    """``recorders`` has the deliveries of each application, all of which read the whole topic."""

    def __init__(self, brokers, peers, logbook):
        self.flow = Flow(brokers.bootstrap, TOPIC)
        self.recorders = collections.defaultdict(lambda: DeliveryRecorder("application"))
        self._brokers = brokers
        self._peers = peers
        self._logbook = logbook
        self._clients = contextlib.AsyncExitStack()
        self._tasks = []

    async def run(self):
        async with self._clients:
            await self._wait_for_quorum()
            await self._start_clients()
            producing = self.flow.run()
            try:
                await until(lambda: len(self.flow.ends) == PARTITIONS, WAIT_SECONDS)
                await self._catch_up()
                # A new cluster may take a while to create its internal topics.
                self._logbook.allow(REFUSED)
                await self._restart_zookeeper()
                await self._restart_brokers()
            finally:
                self.flow.running = False
                await producing
            await self._catch_up()
            await until(lambda: not self.losses(SHARE_GROUP), WAIT_SECONDS, interval=1)
        await asyncio.gather(*self._tasks)

    def losses(self, name):
        return group_log.losses(self.recorders[name].events, self.flow.appended)

    def longest_stall(self, name):
        return group_log.seconds(group_log.longest(group_log.waits(self.recorders[name].events, self.flow.appended)))

    async def _start_clients(self):
        brokers = self._brokers.bootstrap
        zk_hosts = [peer.address for peer in self._peers]
        enter = self._clients.enter_async_context
        self._admin = await enter(kiel.Admin(brokers))
        await self._admin.alter_configs("group", {SHARE_GROUP: {"share.auto.offset.reset": "earliest"}})
        self._table = await enter(kiel.Table(brokers, TABLE_TOPIC))
        self._table_writer = await enter(kiel.Producer(brokers))
        stream = TopicStream(brokers, TABLE_TOPIC)
        self._clients.push_async_callback(stream.close)
        await stream.connect()

        for _ in range(2):
            await self._consume("zookeeper", kiel.GroupedConsumer(brokers, "zookeeper", zk_hosts))
        await self._consume("single", kiel.SingleConsumer(brokers))
        for protocol in "classic", "consumer":
            await self._consume(protocol, kiel.ManagedConsumer(brokers, protocol, [TOPIC], group_protocol=protocol))

        options = dict(topics=[TOPIC], auto_offset_reset="earliest")
        await self._process(kiel.GroupedConsumer(brokers, "process", zk_hosts, **options), ordering="partition")
        await self._process(kiel.ManagedConsumer(brokers, "retry-topics", **options), retry_later_ms=[60000])
        await self._process(kiel.ManagedConsumer(brokers, "transactional", **options), transactional_id="trial")
        await self._process(kiel.ShareConsumer(brokers, SHARE_GROUP, [TOPIC]))

    async def _consume(self, name, consumer):
        recorder = self.recorders[name]

        async def read():
            with contextlib.suppress(kiel.ClosedError):
                while not consumer.closing:
                    recorder.add(ranges(await consumer.consume_records(TOPIC)))

        await self._clients.enter_async_context(consumer)
        self._tasks.append(asyncio.ensure_future(read()))
        await until(lambda: consumer.health()["assigned"].get(TOPIC), WAIT_SECONDS)
        await consumer.wait_until_ready()

    async def _process(self, consumer, **options):
        recorder = self.recorders[consumer.group_name]

        async def handle(batch):
            recorder.add(ranges(batch))
            return kiel.Message(OUTPUT_TOPIC, len(batch)) if "transactional_id" in options else None

        await self._clients.enter_async_context(consumer)
        self._tasks.append(consumer.process(handle, batch_size=100, **options))

    async def _catch_up(self):
        """Wait until every client has received what has been produced so far."""
        ends = dict(self.flow.ends)

        def lagging():
            return {name: each.ends for name, each in self.recorders.items() if not have_reached_offsets(ends, [each])}

        await until(lambda: not lagging(), WAIT_SECONDS, describe=lambda: (ends, lagging()))
        await self._table.wait_for(await self._table_writer.produce(TABLE_TOPIC, len(self.flow.appended), key="tea"))

    async def _wait_for_quorum(self):
        await until(lambda: in_thread(lambda: all(peer.mode for peer in self._peers)), WAIT_SECONDS, interval=0.2)

    async def _restart_zookeeper(self):
        for peer in self._peers:
            await in_thread(peer.kill)
            await in_thread(peer.start)
            await self._wait_for_quorum()
            await self._catch_up()

    async def _restart_brokers(self):
        for broker_id in NUMBERS:
            await in_thread(self._brokers.shut_down, broker_id)
            # This returns when all replicas are in sync.
            await in_thread(self._brokers.heal)
            await self._catch_up()
        await self._admin.elect_leaders()
        await self._catch_up()


def test_rolling_restarts_lose_nothing_and_log_no_warning(brokers, peers, logbook, monkeypatch, record_property):
    monkeypatch.setattr(logging.getLogger("kazoo"), "handlers", [logbook])
    trial = MaintenanceTrial(brokers, peers, logbook)
    asyncio.run(trial.run())

    for name, recorder in trial.recorders.items():
        summary = group_log.summary(recorder.events, trial.flow.appended)
        record_property("figures", "maintenance, %s: %s" % (name, summary))
    assert trial.flow.failures == []
    for name, recorder in trial.recorders.items():
        assert trial.losses(name) == [], name
        # A share group's locks do not move with the leadership.
        if name != SHARE_GROUP:
            assert group_log.repeats(recorder.events) == [], name
    for name in "zookeeper", "single", "classic", "consumer", "process":
        assert group_log.disorders(trial.recorders[name].events) == [], name

    record_property("figures", "maintenance, warnings: %r" % logbook.lines())
    # The share group reports the records that a leader change makes it repeat.
    logbook.allow("could not acknowledge")
    # On a busy machine, a coordinator can take five seconds to move. Only such a delay justifies a warning.
    was_refused = REFUSED in "".join(logbook.lines())
    if was_refused or max(map(trial.longest_stall, trial.recorders)) >= WARN_AFTER_SECONDS:
        logbook.allow(REFUSED)
        logbook.allow("offset commit failed; retrying")
        logbook.allow("cannot fetch; retrying")
        logbook.allow("requests have waited 5 s")
    assert logbook.lines() == []
