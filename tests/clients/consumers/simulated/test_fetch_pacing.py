"""By default, only sustained traffic makes a consumer pause between fetches. Each case is compared with no pauses."""

import asyncio
import contextlib
import statistics

import pytest

import kiel
from kiel.runtime import clock
from kiel.web import TopicStream
from tests.programs.servers import BROKERS
from tests.simulation.live_feed import TOPIC, WARM_UP_SECONDS, Feed, member, reading, running
from tests.support.simulated_application import simulate
from tests.support.waiting import until

UNPACED = {"fetch_interval_ms": 0}
PAUSE_SECONDS = 0.02

# The simulated network's delays are random, so two runs differ by this much.
JITTER_SECONDS = 0.004


async def until_paused(feed):
    """Return early in a pause."""
    await until(lambda: feed.latencies and max(feed.latencies[-5:]) > 0.75 * PAUSE_SECONDS, interval=0.001)
    count = len(feed.latencies)
    await until(lambda: len(feed.latencies) > count, interval=0.001)


def compare(main, brokers=1):
    """Return the results of ``main(world, **settings)`` with default settings and without pauses."""
    return simulate(main, brokers), simulate(lambda world: main(world, **UNPACED), brokers)


def steady_traffic(rate):
    async def main(world, **settings):
        async with reading(world, **settings) as (feed, _), running(feed.run(rate)):
            await asyncio.sleep(WARM_UP_SECONDS)
            await feed.measure(0.5)
            return feed

    return main


@pytest.mark.parametrize("rate", [10, 200])
def test_light_traffic_is_not_delayed(rate):
    default, unpaced = compare(steady_traffic(rate))
    assert default.latencies == unpaced.latencies


@pytest.mark.parametrize("rate", [500, 2000])
def test_sustained_traffic_needs_one_fetch_per_broker_and_pause(rate):
    feed = simulate(steady_traffic(rate), brokers=3)
    assert len(feed.latencies) == pytest.approx(rate / 2, rel=0.1)
    assert feed.requests["fetch"] <= 3 * (0.5 / PAUSE_SECONDS + 1)
    assert statistics.median(feed.latencies) <= 0.016
    assert max(feed.latencies) <= 0.035


@pytest.mark.parametrize("brokers", [1, 3])
def test_stalls_do_not_prevent_the_pauses(brokers):
    async def main(world):
        async def stall():
            while True:
                await asyncio.sleep(0.3)
                for connection in world.network.connections:
                    connection.responses.held_until = world.network.loop.time() + 0.12

        async with reading(world) as (feed, _), running(feed.run(500), stall()):
            await asyncio.sleep(2 * WARM_UP_SECONDS)
            await feed.measure(0.6)
            return feed.requests["fetch"]

    assert simulate(main, brokers) <= brokers * 0.6 / PAUSE_SECONDS


def test_backlog_at_the_start_does_not_postpone_the_pauses():
    async def main(world):
        for partition in range(4):
            world.cluster.append(TOPIC, partition, 300 * [b"0"])
        feed = Feed(world)
        async with member() as consumer, running(feed.run(500), feed.read(consumer)):
            await until(lambda: feed.latencies)
            await asyncio.sleep(WARM_UP_SECONDS)
            await feed.measure(0.3)
            return feed.requests["fetch"]

    assert simulate(main, brokers=3) <= 3 * (0.3 / PAUSE_SECONDS + 1)


def test_short_bursts_are_not_delayed():
    async def main(world, **settings):
        async with reading(world, **settings) as (feed, _):
            for _ in range(2):
                async with running(feed.run(500)):
                    await asyncio.sleep(0.3)
                await asyncio.sleep(0.2)
            return feed.latencies

    default, unpaced = compare(main)
    assert default == unpaced


def test_lone_records_after_sustained_traffic_are_not_delayed():
    async def main(world):
        async with reading(world) as (feed, _):
            async with running(feed.run(500)):
                await until_paused(feed)
            await asyncio.sleep(0.3)
            # The second record would wait for a pause after the first.
            async with running(feed.run(200)):
                await feed.measure(0.05)
            return feed.latencies

    assert max(simulate(main, brokers=3)) < PAUSE_SECONDS / 4


def test_backlog_during_sustained_traffic_waits_for_one_pause_at_most():
    async def main(world, **settings):
        async with reading(world, max_bytes=2000, **settings) as (feed, _), running(feed.run(500)):
            await asyncio.sleep(WARM_UP_SECONDS)
            began = clock.now()
            for _ in range(40):
                world.cluster.append(TOPIC, 0, [b"0" + 1500 * b" "])
            await until(lambda: sum(each > began for each in feed.latencies) == 40, interval=0.002)
            return clock.now() - began

    default, unpaced = compare(main)
    assert default <= 1.1 * unpaced + PAUSE_SECONDS


@pytest.mark.parametrize(
    "interval_ms, limit",
    [pytest.param(20, PAUSE_SECONDS / 3, id="pause"), pytest.param(None, 1.5 * PAUSE_SECONDS, id="wait at the broker")],
)
def test_seek_waits_only_for_a_fetch_in_flight(interval_ms, limit):
    async def main(world):
        async with reading(world, fetch_interval_ms=interval_ms) as (feed, consumer), running(feed.run(500)):
            await asyncio.sleep(WARM_UP_SECONDS)
            await until_paused(feed)
            began = clock.now()
            consumer.seek(TOPIC, 0, 0)
            await until(lambda: max(feed.latencies) > 0.4, interval=0.001)
            return clock.now() - began

    assert simulate(main, brokers=3) < limit


def test_close_during_sustained_traffic_is_not_slower():
    async def main(world, **settings):
        feed = Feed(world)
        async with member(**settings) as consumer, running(feed.run(500)):
            await consumer.wait_until_ready()
            loop = asyncio.ensure_future(feed.read(consumer))
            await asyncio.sleep(WARM_UP_SECONDS)
            began = clock.now()
            await consumer.close()
            await loop
            return clock.now() - began

    default, unpaced = compare(main)
    assert default <= unpaced + JITTER_SECONDS


def test_rebalance_during_sustained_traffic_is_not_slower_and_repeats_nothing():
    async def main(world, **settings):
        settings["heartbeat_interval_ms"] = 200
        async with reading(world, **settings) as (feed, _):
            async with contextlib.AsyncExitStack() as stack:
                async with running(feed.run(500)):
                    await asyncio.sleep(WARM_UP_SECONDS)
                    began = clock.now()
                    second = await stack.enter_async_context(member(**settings))
                    await stack.enter_async_context(running(feed.read(second)))
                    await until(lambda: second.allocation.get(TOPIC), interval=0.001)
                    seconds = clock.now() - began
                await asyncio.sleep(1)
            async with kiel.Admin(BROKERS) as admin:
                ranges = (await admin.list_offsets(TOPIC))[TOPIC]
            assert len(feed.latencies) == sum(end for _, end in ranges.values())
            return seconds

    default, unpaced = compare(main)
    assert default <= 1.1 * unpaced


@pytest.mark.slow
@pytest.mark.parametrize(
    "callers, service_seconds, brokers", [(1, 0, 1), (10, 0.015, 1), (100, 0.12, 1), (10, 0.015, 3)]
)
def test_request_reply_keeps_its_throughput(callers, service_seconds, brokers):
    async def main(world, **settings):
        async with reading(world, **settings) as (feed, _):
            loop = asyncio.get_running_loop()
            await asyncio.sleep(1)
            # Each caller sends its next request once it has the reply.
            replies = []

            def reply(written_at):
                replies.append(written_at)
                if clock.now() < end:
                    loop.call_later(service_seconds, feed.write)

            feed.receive = reply
            end = clock.now() + 2
            for number in range(callers):
                loop.call_later(service_seconds * number / callers, feed.write)
            await asyncio.sleep(2.2)
            return len(replies)

    default, unpaced = compare(main, brokers)
    assert unpaced > 2 * 300
    assert default >= 0.9 * unpaced


def test_table_is_paced_only_on_request():
    async def main(world, **settings):
        async def write():
            while True:
                producer.produce(TOPIC, 0, key="busy")
                await asyncio.sleep(0.002)

        waits = []
        async with kiel.Producer(BROKERS, linger_ms=0) as producer, kiel.Table(BROKERS, TOPIC, **settings) as table:
            async with running(write()):
                await asyncio.sleep(WARM_UP_SECONDS)
                for number in range(20):
                    sent = await producer.produce(TOPIC, number, key="mine")
                    began = clock.now()
                    await table.wait_for(sent)
                    waits.append(clock.now() - began)
                    await asyncio.sleep(0.013)
        return statistics.median(waits)

    assert simulate(main) < 0.002
    assert simulate(lambda world: main(world, fetch_interval_ms=None)) > 0.004


def test_stream_is_paced_only_on_request():
    async def main(world, **settings):
        feed = Feed(world)
        stream = TopicStream(BROKERS, TOPIC, render=lambda record: feed.receive(record.value), **settings)
        async with stream, running(feed.run(500)):
            await asyncio.sleep(WARM_UP_SECONDS)
            await feed.measure(0.2)
        return statistics.median(feed.latencies)

    assert simulate(main) < 0.003
    assert simulate(lambda world: main(world, fetch_interval_ms=None)) > 0.008
