"""Routine maintenance logs no warning, and a real delay logs one that names its cause."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.runtime import clock
from tests.programs import servers
from tests.programs.servers import BROKERS, GROUP, ZK_HOSTS
from tests.simulation.zookeeper_client import Wire
from tests.simulation.zookeeper_server import ZooKeeperServer
from tests.support.simulated_application import simulate
from tests.support.waiting import until

TOPIC = "orders"
EARLIEST = {"auto_offset_reset": "earliest"}


@pytest.fixture
def zookeepers(monkeypatch):
    """A list that receives the simulation's ZooKeeper."""
    created = []

    def create(network):
        created.append(ZooKeeperServer(network))
        return created[-1]

    monkeypatch.setattr(servers, "ZooKeeperServer", create)
    return created


def grouped():
    return kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, topics=[TOPIC], deserializer=bytes, **EARLIEST)


def managed():
    return kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], deserializer=bytes, **EARLIEST)


def share():
    return kiel.ShareConsumer(BROKERS, "queue", [TOPIC], deserializer=bytes)


@contextlib.asynccontextmanager
async def processing(world, consumer, **options):
    """Run process() under steady traffic, and check that it handles records before and after the block."""
    handled = []

    async def handle(record):
        await asyncio.sleep(0.3)
        handled.append(record)

    async def feed():
        while True:
            world.cluster.feed(TOPIC, 0, 1)
            await asyncio.sleep(0.25)

    feeding = asyncio.ensure_future(feed())
    async with consumer:
        running = consumer.process(handle, concurrency=10, on_failure="raise", **options)
        await until(lambda: handled)
        yield
        await asyncio.sleep(10)
        handled.clear()
        await until(lambda: handled)
        feeding.cancel()
    await running


@pytest.mark.parametrize("seconds, warnings", [(2, 0), (8, 0), (120, 1)])
def test_zookeeper_outage_warns_once_after_a_stall_of_five_seconds(zookeepers, logbook, seconds, warnings):
    async def main(world):
        async with processing(world, grouped()):
            for _ in range(2):
                zookeepers[0].stop()
                await asyncio.sleep(seconds)
                zookeepers[0].start()
                await asyncio.sleep(20)

    simulate(main)
    assert len(logbook.lines()) == 2 * warnings
    logbook.allow("ZooKeeper at %s has not responded" % ZK_HOSTS[0])


def test_zookeeper_outage_at_start_up_warns_once(zookeepers, logbook):
    async def main(world):
        zookeepers[0].stop()
        asyncio.get_running_loop().call_later(30, zookeepers[0].start)
        async with grouped():
            pass

    simulate(main)
    assert len(logbook.expect("cannot connect to ZooKeeper at %s" % ZK_HOSTS[0])) == 1


def validity_on_busy_loop(monkeypatch, iteration_seconds):
    """Return whether a member's session is valid, for each of 200 slow event-loop iterations."""

    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({TOPIC: [0]})
        await asyncio.sleep(1)
        validity = []
        with monkeypatch.context() as patch:
            # kazoo's threads and the network do not wait for the event loop.
            patch.setattr(Wire, "put", lambda wire, callback, *args: callback(*args))
            for _ in range(200):
                world.network.loop.selector.now += iteration_seconds
                allocator.link.doubts()  # as consume() does
                validity.append(allocator.link.session.is_certain(clock.now()))
                await asyncio.sleep(0)
        await allocator.stop()
        return validity

    return simulate(main)


def test_session_stays_valid_on_a_busy_event_loop(monkeypatch):
    assert all(validity_on_busy_loop(monkeypatch, 0.5))


@pytest.mark.parametrize("iteration_seconds", [2, 3])
def test_overloaded_event_loop_is_named_once(monkeypatch, logbook, iteration_seconds):
    assert not all(validity_on_busy_loop(monkeypatch, iteration_seconds))
    assert len(logbook.expect("The event loop is busy")) == 1


@pytest.mark.parametrize("next_iteration_seconds, warnings", [(1.5, 1), (0, 0)])
def test_brief_lapses_name_a_busy_event_loop_but_not_a_blocking_handler(logbook, next_iteration_seconds, warnings):
    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({TOPIC: [0]})
        link = allocator.link
        selector = world.network.loop.selector
        link.heartbeat.stop()
        for _ in range(8):
            # The event loop handles each response just after the previous confirmation's validity has ended.
            selector.now += link.session.deadline - clock.now() + 0.1
            sent = clock.now() - 1
            link.answered(link.session_id, sent, sent)
            selector.now += next_iteration_seconds
            await asyncio.sleep(0)
        await allocator.stop()

    simulate(main)
    assert len(logbook.lines()) == warnings
    logbook.allow("The event loop is busy")


@pytest.mark.parametrize("create", [grouped, managed, share])
def test_rolling_broker_restart_logs_no_warning(logbook, create):
    async def main(world):
        async with processing(world, create()):
            for broker in world.cluster.state.brokers:
                world.cluster.stop_broker(broker)
                await asyncio.sleep(3)
                world.cluster.start_broker(broker)
                await asyncio.sleep(5)

    simulate(main, brokers=3)
    if create is share:
        logbook.expect("could not acknowledge")


def test_share_locks_that_a_leader_election_releases_are_reported(logbook):
    async def main(world):
        consumer = share()
        async with processing(world, consumer):
            for broker_id in 2, 3, 1:
                world.cluster.set_leader(TOPIC, 0, broker_id)
                await asyncio.sleep(5)
            assert consumer.metrics()["acknowledgements"]["failed"] > 0

    simulate(main, brokers=3)
    logbook.expect("could not acknowledge")


@pytest.mark.parametrize("create", [grouped, managed, share])
def test_broker_outage_warns_once_per_client_with_the_address(logbook, create):
    async def main(world):
        (broker,) = world.cluster.state.brokers
        async with processing(world, create()):
            world.cluster.stop_broker(broker)
            await asyncio.sleep(25)
            world.cluster.start_broker(broker)

    simulate(main)
    if create is share:
        logbook.expect("could not acknowledge")
    lines = logbook.expect("no broker could be reached")
    # In a consumer group, process() has a second client, which looks for retry topics.
    assert len(lines) == (1 if create is share else 2)
    assert all(BROKERS[0] in line for line in lines)


def test_commit_that_an_unavailable_coordinator_delays_warns_once(logbook):
    async def main(world):
        consumer = grouped()
        async with processing(world, consumer):
            broker = world.cluster.state.brokers[consumer.health()["coordinator_id"] - 1]
            world.cluster.stop_broker(broker)
            await asyncio.sleep(25)
            world.cluster.start_broker(broker)

    simulate(main, brokers=3)
    assert len(logbook.expect("offset commit failed; retrying")) == 1
    logbook.allow("has been refused for")


def test_failing_commit_warns_with_a_long_commit_interval(logbook):
    async def main(world):
        consumer = grouped()
        async with processing(world, consumer):
            consumer.auto_commit_interval_ms = 60000
            broker = world.cluster.state.brokers[consumer.health()["coordinator_id"] - 1]
            world.cluster.stop_broker(broker)
            await asyncio.sleep(140)
            world.cluster.start_broker(broker)

    simulate(main, brokers=3)
    assert len(logbook.expect("offset commit failed; retrying")) == 1
    logbook.allow("has been refused for")
    logbook.allow("unreachable")
