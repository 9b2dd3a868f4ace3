"""During sustained traffic, one call returns the records of all brokers, and a late broker delays it only briefly."""

import asyncio
import collections
import contextlib
import itertools

import pytest
from tornado import gen

import kiel
from kiel.consuming.fetching import fetch_pacing
from kiel.consuming.fetching.fetch_round import MAX_HOLD_SECONDS
from kiel.runtime import clock
from tests.programs.servers import BROKERS, GROUP
from tests.simulation.live_feed import TOPIC, member, running
from tests.simulation.virtual_loop import current_process
from tests.support.simulated_application import simulate
from tests.support.waiting import until

PAUSE_SECONDS = fetch_pacing.DEFAULT_INTERVAL_MS / 1000
# The request and the response take 1 ms each, and the broker's wait is rounded up.
NETWORK_SECONDS = 0.0035
MAX_LATENCY = PAUSE_SECONDS + 2 * MAX_HOLD_SECONDS + 2 * NETWORK_SECONDS

# The network slows the broker that leads this partition, and no other.
LATE_PARTITION = 2

SAMPLE_SECONDS = 0.08
# A member notices a rebalance at its next heartbeat.
QUICK_REBALANCE = {"heartbeat_interval_ms": 50}


@pytest.fixture(autouse=True)
def short_sample(monkeypatch):
    """Most of each test's requests would otherwise precede the first pause."""
    monkeypatch.setattr(fetch_pacing, "SAMPLE_SECONDS", SAMPLE_SECONDS)


class Traffic:
    """Writes 500 records per second to partitions 0 to 2, which brokers 1 to 3 lead. Each value is the current time."""

    def __init__(self, world):
        self.written = collections.Counter()
        self.offsets = collections.defaultdict(list)
        self.latencies = collections.defaultdict(list)
        self.results = 0
        self.partitions = itertools.cycle(range(3))
        self._world = world
        for partition in range(4):
            world.cluster.set_leader(TOPIC, partition, partition % 3 + 1)

    async def write(self):
        while True:
            self.append(next(self.partitions))
            await asyncio.sleep(0.002)

    def append(self, partition, padding=0):
        self._world.cluster.append(TOPIC, partition, [b"%f" % clock.now() + padding * b" "])
        self.written[partition] += 1

    async def read(self, consumer):
        while not consumer.closing:
            with contextlib.suppress(kiel.ClosedError):
                self.receive(await consumer.consume_records(TOPIC))

    def receive(self, records):
        self.results += 1
        for record in records:
            self.offsets[record.partition].append(record.offset)
            self.latencies[record.partition].append(clock.now() - record.value)

    async def measure(self, seconds):
        self.latencies.clear()
        self.results = 0
        await asyncio.sleep(seconds)

    async def assert_delivered_once(self):
        """Check the records that have been written so far."""
        written = dict(self.written)
        await until(lambda: all(len(self.offsets[each]) >= written[each] for each in written), 2)
        for offsets in self.offsets.values():
            assert offsets == list(range(len(offsets)))

    def connections(self, partition):
        return [channel.connection for channel in self._world.cluster.state.brokers[partition].channels]

    def delay(self, partition, seconds, first_bytes=0):
        """Delay each response of the partition's leader, except for its first bytes."""
        for connection in self.connections(partition):
            connection.respond = self._delayed(connection.respond, seconds, first_bytes)

    def _delayed(self, send, seconds, first_bytes):
        network = self._world.network
        ends_at = 0.0

        def respond(data):
            nonlocal ends_at
            begins_at = network.loop.time()
            if first_bytes:
                # The parts of two responses must not interleave.
                begins_at = max(begins_at, ends_at + 1e-6)
                network.call_at(begins_at, send, data[:first_bytes])
            ends_at = begins_at + seconds
            network.call_at(ends_at, send, data[first_bytes:])

        return respond

    async def until_response(self, partition):
        """Return when the response to the next fetch from the partition's leader arrives."""
        fetching = set()
        arrived = asyncio.Event()

        def on_request(connection, api):
            if api == "fetch" and connection in self.connections(partition):
                fetching.add(connection)

        self._world.network.on_request.append(on_request)
        self._world.network.on_receive.append(lambda connection: connection in fetching and arrived.set())
        await asyncio.wait_for(arrived.wait(), 1)

    async def until_held(self):
        """Return when the consumer has read the response for partition 0, and waits for the late broker's."""
        self.delay(LATE_PARTITION, MAX_HOLD_SECONDS)
        await self.until_response(0)
        results = self.results
        await asyncio.sleep(MAX_HOLD_SECONDS / 10)
        assert self.results == results


@contextlib.asynccontextmanager
async def paced(world, consumer=None):
    traffic = Traffic(world)
    async with consumer or member() as consumer, running(traffic.write()):
        traffic.reading = asyncio.ensure_future(traffic.read(consumer))
        await until(lambda: traffic.offsets)
        await asyncio.sleep(SAMPLE_SECONDS + 2 * PAUSE_SECONDS)
        yield traffic, consumer
    await traffic.reading


def pauses_in(seconds):
    return seconds / PAUSE_SECONDS + 1


@pytest.mark.parametrize("kafka, fetch_version", [("4", 13), ("0.10", 1)], ids=["4", "Fetch of 0.9"])
def test_brokers_share_a_result(kafka, fetch_version):
    async def main(world):
        for broker in world.cluster.state.brokers:
            broker.versions["fetch"] = (0, fetch_version)
        async with paced(world) as (traffic, _):
            traffic.delay(LATE_PARTITION, MAX_HOLD_SECONDS / 2)
            await traffic.measure(0.2)
            assert traffic.results <= pauses_in(0.2)
            assert max(map(max, traffic.latencies.values())) <= MAX_LATENCY
            await traffic.assert_delivered_once()

    simulate(main, brokers=3, kafka=kafka)


@pytest.mark.parametrize("first_bytes", [2, 50])
def test_response_that_arrives_in_parts_shares_the_result(first_bytes):
    async def main(world):
        async with paced(world) as (traffic, _):
            traffic.delay(0, MAX_HOLD_SECONDS / 6, first_bytes)
            traffic.delay(1, MAX_HOLD_SECONDS / 3, first_bytes)
            await traffic.measure(0.2)
            assert traffic.results <= pauses_in(0.2)
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_fetch_that_an_override_sends_late_holds_no_other_response():
    class Limited(kiel.ManagedConsumer):
        @gen.coroutine
        def send(self, *args, **kwargs):
            yield gen.sleep(0.0005)
            return (yield super().send(*args, **kwargs))

    async def look_up(consumer):
        while True:
            await consumer.end_offsets(TOPIC)

    async def main(world):
        async with paced(world, Limited(BROKERS, GROUP, [TOPIC])) as (traffic, consumer), running(look_up(consumer)):
            for partition in range(3):
                traffic.delay(partition, 0.002, first_bytes=6)
            await traffic.measure(0.2)
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_broker_without_records_in_one_pause_stays_in_step():
    async def main(world):
        async with paced(world) as (traffic, _):
            traffic.partitions = itertools.cycle(8 * [0, 1] + [2])
            await traffic.measure(0.3)
            assert traffic.results <= pauses_in(0.3)

    simulate(main, brokers=3)


def test_quiet_broker_leaves_the_pauses():
    async def main(world):
        async with paced(world) as (traffic, _):
            traffic.partitions = itertools.cycle([0, 1])
            await traffic.measure(0.15)
            await traffic.measure(0)
            traffic.append(2)
            await until(lambda: traffic.latencies[2], interval=0.001)
            assert traffic.latencies[2][0] <= NETWORK_SECONDS

    simulate(main, brokers=3)


def test_result_precedes_the_next_fetches():
    async def main(world):
        async with paced(world) as (traffic, _):
            results_at_fetch = []
            world.network.on_request.append(lambda _, api: api == "fetch" and results_at_fetch.append(traffic.results))
            await traffic.measure(0.1)
            assert results_at_fetch[:6] == [1, 1, 1, 2, 2, 2]

    simulate(main, brokers=3)


@pytest.mark.parametrize("seconds", [0.012, 0.3])
def test_distant_broker_does_not_delay_the_others(seconds):
    async def main(world):
        async with paced(world) as (traffic, _):
            traffic.delay(LATE_PARTITION, seconds)
            await traffic.measure(0.2 + seconds)
            assert max(traffic.latencies[0] + traffic.latencies[1]) <= MAX_LATENCY
            assert max(traffic.latencies[LATE_PARTITION]) <= MAX_LATENCY + 2 * seconds
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_dead_broker_does_not_delay_the_others():
    async def main(world):
        async with paced(world) as (traffic, _):
            world.cluster.silence_broker(world.cluster.state.brokers[LATE_PARTITION], world.network.loop.time() + 0.5)
            await traffic.measure(0.45)
            assert max(traffic.latencies[0] + traffic.latencies[1]) <= MAX_LATENCY
            assert min(len(traffic.latencies[0]), len(traffic.latencies[1])) > 60
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_large_response_does_not_wait_for_a_late_broker():
    async def main(world):
        async with paced(world) as (traffic, _):
            await traffic.until_held()
            arriving = asyncio.ensure_future(traffic.until_response(0))
            await asyncio.sleep(PAUSE_SECONDS / 2)
            offset = traffic.written[0]
            traffic.append(0, padding=200_000)
            await arriving
            await asyncio.sleep(MAX_HOLD_SECONDS / 10)
            assert offset in traffic.offsets[0]
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


@pytest.mark.parametrize("partition", [0, LATE_PARTITION], ids=["held", "awaited"])
def test_disconnect_while_a_response_is_held_loses_nothing(partition):
    async def main(world):
        async with paced(world) as (traffic, _):
            await traffic.until_held()
            for connection in traffic.connections(partition):
                connection.reset()
            await traffic.measure(0.1)
            assert max(traffic.latencies[1]) <= MAX_LATENCY
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_cancellation_while_a_response_is_held_loses_nothing():
    async def main(world):
        async with paced(world) as (traffic, consumer):
            await traffic.until_held()
            traffic.reading.cancel()
            await asyncio.sleep(MAX_HOLD_SECONDS)
            traffic.reading = asyncio.ensure_future(traffic.read(consumer))
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_seek_discards_the_held_response():
    async def main(world):
        async with paced(world) as (traffic, consumer):
            await traffic.until_held()
            consumer.seek(TOPIC, 0, 0)
            traffic.offsets[0].clear()
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_close_while_a_response_is_held_commits_what_was_delivered():
    async def main(world):
        async with paced(world) as (traffic, consumer):
            await traffic.until_held()
            await consumer.close()
        async with member() as successor, running(traffic.read(successor)):
            await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_close_while_a_response_is_held_leaves_no_timer():
    async def main(world):
        async with paced(world, kiel.SingleConsumer(BROKERS)) as (traffic, consumer):
            await traffic.until_held()
            await consumer.close()
        now = asyncio.get_running_loop().time()
        assert [each for each in current_process.get().timers if each.when() > now and not each.cancelled()] == []

    simulate(main, brokers=3)


def test_revocation_while_a_response_is_held_repeats_nothing():
    async def main(world):
        async with paced(world, member(**QUICK_REBALANCE)) as (traffic, consumer):
            await traffic.until_held()
            traffic.reading.cancel()
            traffic.reading = consumer.unsubscribe()
            async with member(**QUICK_REBALANCE) as successor, running(traffic.read(successor)):
                await traffic.assert_delivered_once()

    simulate(main, brokers=3)


def test_rebalance_with_a_late_broker_repeats_nothing():
    async def main(world):
        async with paced(world, member(**QUICK_REBALANCE)) as (traffic, _):
            await traffic.until_held()
            async with member(**QUICK_REBALANCE) as second, running(traffic.read(second)):
                await until(lambda: second.allocation.get(TOPIC))
                await traffic.assert_delivered_once()

    simulate(main, brokers=3)
