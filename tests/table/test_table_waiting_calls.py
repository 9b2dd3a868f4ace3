"""A call that waits for a Table costs no more among many than among few."""

import asyncio
import cProfile

import pytest

import kiel
from kiel.table.shared_lookup import SharedLookup
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until


def wait_for(table, partition, offset, **options):
    return asyncio.ensure_future(table.wait_for(kiel.RecordMetadata(table.topic, partition, offset, 0), **options))


async def on_change(key, old, new):
    await asyncio.sleep(0)


async def function_calls_per_wait(cluster, count, callback):
    """Partition 0 has no records until partition 1 has had several updates."""
    topic = "waits-%d" % count
    cluster.create_topic(topic, 2)
    async with kiel.Table(cluster.brokers, topic, on_change=callback) as table:
        with cProfile.Profile(builtins=False) as profile:
            waits = [wait_for(table, 0, offset) for offset in range(count)]
            for offset in range(count // 5):
                cluster.produce(topic, offset, "other", 1)
                await wait_for(table, 1, offset)
            assert not any(each.done() for each in waits)
            cluster.produce_many(topic, range(count), key=str, partition=0)
            await asyncio.gather(*waits)
        assert len(table) == count + 1
    # The profile also lists built-in functions, whose code is a string.
    own = [each for each in profile.getstats() if "table" in getattr(each.code, "co_filename", "")]
    return sum(each.callcount for each in own) / count


@pytest.mark.parametrize("callback", [None, on_change])
@async_test
async def test_cost_per_wait_does_not_grow(cluster, callback):
    few, many = [await function_calls_per_wait(cluster, count, callback) for count in (10, 100)]
    assert many < 1.5 * few


@async_test
async def test_waits_for_one_offset_end_independently(cluster):
    async with kiel.Table(cluster.brokers, "events") as table:
        later = wait_for(table, 0, 1, timeout_ms=10**7)
        cancelled, kept = [wait_for(table, 0, 0, timeout_ms=10**7) for _ in range(2)]
        with pytest.raises(kiel.DeadlineError):
            await wait_for(table, 0, 0, timeout_ms=50)
        cancelled.cancel()
        cluster.produce("events", 1, "tea")
        await kept
        assert not later.done()
    with pytest.raises(kiel.ClosedError):
        await later


@async_test
async def test_catch_up_ends_as_soon_as_retention_is_applied(cluster):
    cluster.produce_many("events", range(3), key=str)
    settings = dict(max_wait_time=200000, on_change=lambda *_: asyncio.sleep(0.1))
    async with kiel.Table(cluster.brokers, "events", **settings) as table:
        await asyncio.sleep(1)
        cluster.delete_records("events", 0, 2)
        await asyncio.wait_for(table.catch_up(), 5)
        assert table == {"2": 2}


@async_test
async def test_timed_out_catch_ups_leave_no_lookups_of_their_own(cluster):
    async with kiel.Table(cluster.brokers, "events") as table:
        cluster.push_errors("offset", ["NOT_LEADER_OR_FOLLOWER"] * 10000)
        for _ in range(30):
            with pytest.raises(kiel.DeadlineError):
                await table.catch_up(timeout_ms=20)
        cluster.track_requests()
        await asyncio.sleep(3)
        assert len(cluster.requests("offset")) <= 1
        cluster.clear_errors("offset")
        cluster.produce("events", 1, "tea")
        await table.catch_up()
        assert table["tea"] == 1


@async_test
async def test_callers_share_only_a_lookup_that_starts_after_their_calls():
    started = []

    def look_up():
        started.append(asyncio.Future())
        return started[-1]

    shared = SharedLookup(look_up)
    first, cancelled, *later = [asyncio.ensure_future(shared.result()) for _ in range(4)]
    await until(lambda: started)
    started[0].set_exception(kiel.DeadlineError("too old"))
    with pytest.raises(kiel.DeadlineError):
        await first
    await until(lambda: len(started) == 2)
    cancelled.cancel()
    started[1].set_result("current")
    assert await asyncio.gather(*later) == ["current"] * 2
    assert len(started) == 2


@async_test
async def test_catch_up_does_not_wait_for_an_earlier_request_to_a_dead_leader(logbook):
    with EmbeddedCluster(3) as cluster:
        cluster.create_topic("events", 1, 3)
        cluster.set_leader("events", 0, 2)
        cluster.produce("events", 1, "tea")
        async with kiel.Table(cluster.brokers[:1], "events") as table:
            await table.catch_up()
            cluster.set_rtt(2, 600000)
            with pytest.raises(kiel.DeadlineError):
                await table.catch_up(timeout_ms=5000)
            cluster.set_leader("events", 0, 1)
            await table.catch_up(timeout_ms=10000)
            assert table == {"tea": 1}
    logbook.allow("for a response from broker 2")
