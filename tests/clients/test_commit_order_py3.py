"""The application's latest request decides the committed offset, and a revocation waits for a manual commit."""

import asyncio

import pytest

import kiel
from tests.support.clients import SCRIPTED, grouped_member_of, member_of
from tests.support.group_scripts import Bearing, Once, append, code, committed, scripted_group
from tests.support.schemas import async_test
from tests.support.scripted import Error, Late
from tests.support.waiting import until


async def take(records, count):
    for _ in range(count):
        await records.__anext__()


@pytest.mark.parametrize("offset", [5, 20, 50])
@async_test
async def test_pending_automatic_commit_does_not_replace_explicit_commit(offset):
    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        append(cluster, 0, *range(100))
        async with await member_of(cluster, auto_commit_interval_ms=5000) as consumer:
            await take(consumer.records("t"), 20)
            await consumer.commit_offsets({"t": {0: offset}}, "explicit")
        assert cluster.group("g").offsets["t", 0] == (offset, "explicit")


@async_test
async def test_acknowledgement_after_explicit_commit_is_committed():
    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        async with await member_of(cluster) as consumer:
            await take(consumer.records("t"), 3)
            committing = consumer.commit_offsets({"t": {0: 1}})
            consumer.acknowledge()
            await committing
        assert committed(cluster) == {0: 3}


@async_test
async def test_automatic_commit_during_backoff_does_not_cancel_explicit_commit():
    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        async with await member_of(cluster) as consumer:
            await take(consumer.records("t"), 2)
            Once(cluster.brokers[0], "offset_commit", Error(code("COORDINATOR_LOAD_IN_PROGRESS")))
            await consumer.commit_offsets({"t": {0: 2}})
            assert committed(cluster) == {0: 2}
        assert committed(cluster) == {0: 2}


@pytest.mark.parametrize("passes_offsets", [False, True])
@async_test
async def test_slow_override_does_not_replace_explicit_commit(passes_offsets):
    entered = asyncio.Event()
    release = asyncio.Event()

    class Slow(kiel.ManagedConsumer):
        async def commit_offsets(self, offsets=None, metadata=None):
            if offsets is None:
                offsets = {"t": dict(self.offsets["t"])} if passes_offsets else None
                entered.set()
                await release.wait()
            await super().commit_offsets(offsets, metadata)

    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        async with Slow(cluster.addresses, "g", ["t"], auto_offset_reset="earliest", **SCRIPTED) as slow:
            await take(slow.records("t"), 2)
            await entered.wait()
            await slow.commit_offsets({"t": {0: 2}})
            release.set()
        assert committed(cluster) == {0: 2}


@pytest.mark.parametrize("awaits_commit", [True, False])
@async_test
async def test_zookeeper_revocation_waits_for_manual_commit(zookeeper, awaits_commit):
    group = "manual-commit-%s" % awaits_commit
    at_revocation = []

    def join(**options):
        return grouped_member_of(cluster, zookeeper, group, autocommit=False, **options)

    def note_offsets(consumer, revoked):
        at_revocation.append(committed(cluster, group))

    with scripted_group(brokers=1) as cluster:
        async with await join(pre_rebalance_callback=note_offsets) as first:
            await until(lambda: list(first.lag("t").values()) == [3, 2])
            assert len(await first.consume("t")) == 5
            second = Bearing(await join())
            await until(lambda: first._group.member.awaits_application)
            first.acknowledge()
            if awaits_commit:
                await asyncio.sleep(0.1)
            commit = Once(cluster.brokers[0], "offset_commit", Late(0.2))
            committing = first.commit_offsets()
            if not awaits_commit:
                await first.consume("t")
            await committing
            await until(lambda: list(second.consumer.lag("t").values()) == [0])
            await second.stop()
            assert commit.call and at_revocation[0] == {0: 3, 1: 2} and second.values == []
