"""Slow and failing keys neither hold nor repeat the other keys' records, whatever happens during their backlog."""

import asyncio
import collections
import contextlib
import random

import pytest

import kiel
from kiel.coordination.offsets.group_offsets import GroupOffsets
from kiel.handlers.process import consumer_group_runner, context
from kiel.handlers.tracker import buffer_usage, commit_metadata, deferred_keys
from tests.support.asyncio_loop import async_test
from tests.support.processing_helpers import member, total_committed
from tests.support.waiting import until

RECORDS = 1200
# This holds about 150 parked records.
PREFETCH_BYTES = 80000
every_kind = pytest.mark.parametrize("kind", ["slow", "failing"])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch, logbook):
    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 40)
    monkeypatch.setattr(buffer_usage, "MAX_BUSY_RUNS", 40)
    monkeypatch.setattr(buffer_usage, "MIN_SKIP", 40)
    monkeypatch.setattr(deferred_keys, "TURN_RECORDS", 200)
    monkeypatch.setattr(consumer_group_runner, "BLOCKED_WARNING_SECONDS", 7)
    yield
    logbook.allow("tenant is down")


class Tenants:
    """Half of the records belong to the lagging keys, which are "slow" or "failing" until ``kind`` is None."""

    def __init__(self, cluster, kind, lagging=2, partitions=1):
        cluster.create_topic("orders", partitions)
        self.cluster = cluster
        self.kind = kind
        self.keys = []
        self.handled = []
        self._lagging = lagging
        self._random = random.Random(1)

    def produce(self, count=RECORDS, keys=None):
        pick = self._random.randrange
        first = len(self.keys)
        self.keys += keys or [("lag%d" % pick(self._lagging), "ok%d" % pick(20))[pick(2)] for _ in range(count)]
        self.cluster.produce_many("orders", range(first, len(self.keys)), key=self.keys.__getitem__)

    async def handle(self, record):
        if record.key.startswith(b"lag") and self.kind == "failing":
            raise ConnectionError("tenant is down")
        if record.key.startswith(b"lag") and self.kind == "slow":
            await asyncio.sleep(3)
        self.handled.append(record.value)

    @contextlib.asynccontextmanager
    async def serving(self, prefetch_bytes=PREFETCH_BYTES, **options):
        async with member(self.cluster.brokers, prefetch_bytes=prefetch_bytes, max_bytes=8000) as consumer:
            self.options = dict(dict(concurrency=20, outage_errors=ConnectionError, backoff_max_ms=3000), **options)
            self.processing = consumer.process(self.handle, **self.options)
            yield consumer
        await self.processing

    def others(self):
        return {number for number, key in enumerate(self.keys) if key.startswith("ok")}

    async def until_others_are_handled(self):
        await until(lambda: self.others().issubset(self.handled), 30, interval=0.25)

    async def recover(self, expected=None):
        """Check that the `expected` records, by default all, are handled once and in each key's order."""
        expected = range(len(self.keys)) if expected is None else expected
        self.kind = None
        await until(lambda: set(self.handled).issuperset(expected), interval=0.25)
        await asyncio.sleep(2)
        assert sorted(self.handled, key=self.keys.__getitem__) == sorted(expected, key=self.keys.__getitem__)


@every_kind
@pytest.mark.parametrize("partitions, lagging", [(1, 2), (12, 12)])
@async_test
async def test_other_keys_are_neither_held_nor_repeated(kiel_cluster, kind, partitions, lagging):
    tenants = Tenants(kiel_cluster, kind, lagging, partitions)
    for _ in range(2):
        tenants.produce()
        async with tenants.serving() as consumer:
            await tenants.until_others_are_handled()
            status = consumer.health()["processing"]
            assert status["running"] + status["waiting"] + status["retrying"] <= PREFETCH_BYTES / 512 + 40
    async with tenants.serving():
        await tenants.recover()


@every_kind
@async_test
async def test_guarantee_covers_250_keys(kiel_cluster, monkeypatch, kind):
    monkeypatch.setattr(buffer_usage, "MAX_BUSY_RUNS", 1000)
    tenants = Tenants(kiel_cluster, kind, 250)
    for count in 8000, 500:
        tenants.produce(count)
        async with tenants.serving(2**20, concurrency=300, circuit_breaker_threshold=None):
            await tenants.until_others_are_handled()
    async with tenants.serving(2**20):
        await tenants.recover()


@async_test
async def test_keys_that_turn_slow_one_after_another_do_not_fill_the_buffer(kiel_cluster):
    tenants = Tenants(kiel_cluster, "slow")
    tenants.produce(keys=[each for number in range(10) for each in ["lag%d" % number] * 100 + ["ok"]])
    async with tenants.serving():
        await until(lambda: tenants.others().issubset(tenants.handled), 70, interval=0.25)
        await tenants.recover()


@async_test
async def test_partition_waits_for_too_many_busy_keys_and_warns_once(kiel_cluster, logbook):
    tenants = Tenants(kiel_cluster, "slow", 400)
    tenants.produce(keys=["lag%d" % (number % 300) for number in range(6000)] + ["ok"])
    async with tenants.serving(2**24, concurrency=400):
        await asyncio.sleep(30)
        assert not tenants.others().intersection(tenants.handled)
    async with tenants.serving(2**24):
        await tenants.recover()
    assert len(logbook.expect("for 300 busy keys, and so do its other keys")) == 1


@async_test
async def test_finished_records_beyond_the_metadata_are_repeated_with_a_warning(kiel_cluster, logbook):
    tenants = Tenants(kiel_cluster, "failing", 1000)
    tenants.produce(16000)
    for _ in range(2):
        async with tenants.serving(2**21, circuit_breaker_threshold=None, backoff_ms=60000, backoff_max_ms=60000):
            await tenants.until_others_are_handled()
            await asyncio.sleep(2)
    counts = collections.Counter(tenants.handled)
    assert [counts[min(counts)], counts[max(counts)]] == [1, 2]
    assert len(logbook.expect("do not fit in the commit metadata")) == 2


@pytest.mark.parametrize("limit", ["slots", "rate", "short waits"])
@async_test
async def test_ordinary_backlog_is_read_once(kiel_cluster, limit):
    tenants = Tenants(kiel_cluster, None)
    tenants.produce(300)

    async def handle(record):
        await asyncio.sleep(0.05 if limit == "short waits" else 0.3)
        tenants.handled.append(record.value)

    tenants.handle = handle
    options = {"slots": dict(concurrency=1), "rate": dict(max_records_per_second=3)}.get(limit, {})
    async with tenants.serving(**options) as consumer:
        await until(lambda: len(tenants.handled) == 300, 110, interval=1)
        assert consumer.metrics()["consumed"]["orders"][0]["records"] == 300


@pytest.mark.parametrize("is_interleaved", [False, True])
@async_test
async def test_few_runs_are_overtaken_without_commit_metadata(kiel_cluster, monkeypatch, logbook, is_interleaved):
    monkeypatch.setattr(GroupOffsets, "are_in_zookeeper", property(lambda _: True, lambda *_: None), raising=False)
    tenants = Tenants(kiel_cluster, "slow", 1)
    tenants.produce(keys=None if is_interleaved else ["lag"] * 500 + ["ok%d" % each for each in range(500)])
    async with tenants.serving():
        await asyncio.sleep(15)
        count = len(tenants.others().intersection(tenants.handled))
        assert count < 100 if is_interleaved else count == 500
        await tenants.recover()
    (logbook.expect if is_interleaved else logbook.allow)("only with offsets in Kafka")


@every_kind
@async_test
async def test_forward_seek_skips_a_lagging_key_too_but_keeps_its_backlog(kiel_cluster, kind):
    tenants = Tenants(kiel_cluster, kind)
    tenants.produce()
    async with tenants.serving() as consumer:
        await tenants.until_others_are_handled()
        await until(lambda: consumer.position("orders", 0) == RECORDS)
        consumer.pause("orders")
        tenants.produce(200)
        consumer.seek("orders", 0, RECORDS + 100)
        consumer.resume("orders")
        await until(lambda: max(tenants.others()) in tenants.handled)
        await tenants.recover([*range(RECORDS), *range(RECORDS + 100, RECORDS + 200)])


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("is_rereading", [False, True])
@async_test
async def test_rewind_repeats_later_records_and_keeps_the_backlog(kiel_cluster, is_rereading, is_restarted):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce()
    target = RECORDS - 100

    async def rewind(consumer):
        await tenants.until_others_are_handled()
        if is_rereading:
            tenants.kind = None
            while consumer.position("orders", 0) >= target:
                await asyncio.sleep(0)
        consumer.pause("orders")
        consumer.seek("orders", 0, target)
        await asyncio.sleep(1)
        tenants.handled = [each for each in tenants.handled if each < target]

    if is_restarted:
        async with tenants.serving() as consumer:
            await rewind(consumer)
    async with tenants.serving() as consumer:
        if not is_restarted:
            await rewind(consumer)
            consumer.resume("orders")
        await tenants.recover()


@async_test
async def test_pause_during_a_reread_loses_nothing(kiel_cluster):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce()
    async with tenants.serving() as consumer:
        await tenants.until_others_are_handled()
        tenants.kind = None
        await until(lambda: consumer.position("orders", 0) < RECORDS - 100, interval=0)
        consumer.pause("orders")
        count = len(tenants.handled)
        await asyncio.sleep(8)
        assert len(tenants.handled) == count < RECORDS
        consumer.resume("orders")
        await tenants.recover()


@pytest.mark.parametrize("is_inherited", [False, True])
@async_test
async def test_stop_at_waits_for_the_backlog_before_its_end(kiel_cluster, is_inherited):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce()
    end = RECORDS - 300
    if is_inherited:
        async with tenants.serving():
            await tenants.until_others_are_handled()
    async with tenants.serving() as consumer:
        done = consumer.stop_at("orders", {0: end})
        await asyncio.sleep(10)
        assert not done.done()
        tenants.kind = None
        await until(done.done)
        assert sorted(each for each in tenants.handled if each < end) == list(range(end))
        assert await total_committed(kiel_cluster.brokers) >= end
    async with tenants.serving():
        await tenants.recover()


@pytest.mark.parametrize("target", [0, RECORDS - 100])
@async_test
async def test_offset_reset_discards_the_backlog(kiel_cluster, target):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce()
    async with tenants.serving():
        await tenants.until_others_are_handled()
    async with kiel.Admin(kiel_cluster.brokers) as admin:
        await admin.set_offsets("billing", {"orders": {0: target}})
    tenants.handled.clear()
    async with tenants.serving():
        await tenants.recover(range(target, RECORDS))


@pytest.mark.parametrize("target", [None, RECORDS - 100])
@async_test
async def test_seek_between_two_calls_of_process_skips_the_backlog(kiel_cluster, target):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce()
    async with tenants.serving() as consumer:
        await tenants.until_others_are_handled()
        tenants.processing.cancel()
        await asyncio.wait([tenants.processing])
        if target is not None:
            consumer.seek("orders", 0, target)
            tenants.handled.clear()
        tenants.processing = consumer.process(tenants.handle, **tenants.options)
        await tenants.recover(range(target or 0, RECORDS))


@pytest.mark.parametrize("options", [{"ordering": "partition"}, {"ordering": "unordered"}, {"transactional_id": "t"}])
@async_test
async def test_other_ordering_repeats_records_but_loses_none(kiel_cluster, options):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce(400)
    async with tenants.serving():
        await tenants.until_others_are_handled()
    tenants.handled.clear()
    tenants.kind = None
    first = min(set(range(400)) - tenants.others())
    async with tenants.serving(**options):
        await until(lambda: len(tenants.handled) == 400 - first)
    assert sorted(tenants.handled) == list(range(first, 400))


@pytest.mark.parametrize("count", [20, RECORDS])
@async_test
async def test_metrics_and_metadata_tell_lagging_keys_from_the_others(kiel_cluster, count):
    tenants = Tenants(kiel_cluster, "failing")
    tenants.produce(count)
    async with tenants.serving() as consumer:
        await asyncio.sleep(7)
        gauges = consumer.metrics()["processing"]["partitions"]["orders"][0]
        assert (gauges["lagging_keys"], gauges["other_lag"]) == (2, 0)
    async with kiel.Admin(kiel_cluster.brokers) as admin:
        offset, text = (await admin.committed("billing", "orders", metadata=True))["orders"][0]
    metadata = commit_metadata.read(text, offset, count)
    assert (metadata.lagging_keys, metadata.others_offset) == (2, count)
    # Earlier releases can read the ranges of a short backlog.
    assert bool(metadata.backlogs) == (count == RECORDS)
