"""The application's latest request decides the committed offset, and a revocation waits for a manual commit."""

import asyncio
from unittest import mock

import pytest

import kiel
from kiel.coordination.offsets import LANE
from tests.support.asyncio_loop import async_test
from tests.support.clients import SCRIPTED, grouped_member_of, member_of
from tests.support.group_scripts import Bearing, Once, append, code, committed, scripted_group
from tests.support.scripted import Error, HangUp, Late
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS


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


@pytest.mark.slow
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


@pytest.mark.slow
@async_test
async def test_zookeeper_revocation_waits_for_commit_that_follows_the_awaited_one(zookeeper):
    group = "back-to-back-commits"
    with scripted_group(brokers=1) as cluster:
        async with await grouped_member_of(cluster, zookeeper, group, autocommit=False) as first:
            await until(lambda: list(first.lag("t").values()) == [3, 2])
            answer = asyncio.Future()
            held = Once(cluster.brokers[0], "offset_commit", answer)
            offsets = first._group.offsets
            offsets.final.await_manual_commits = mock.Mock(wraps=offsets.final.await_manual_commits)
            committing = first.commit_offsets({"t": {0: 1, 1: 1}})
            second = Bearing(await grouped_member_of(cluster, zookeeper, group, autocommit=False))
            await until(lambda: held.call and offsets.final.await_manual_commits.called)
            Once(cluster.brokers[0], "offset_commit", Late(0.2))
            answer.set_result(cluster.brokers[0].usual(held.call))
            await committing
            await first.commit_offsets({"t": {0: 3, 1: 2}})
            await until(lambda: list(second.consumer.lag("t").values()) == [0])
            await second.stop()
            assert second.values == []


def sent_offsets(cluster):
    return [call.body.topics[0].partitions[0].committed_offset for call in cluster.seen("offset_commit")]


@async_test
async def test_last_automatic_commit_does_not_replace_explicit_commit_whose_response_was_lost():
    def store_and_hang_up(call):
        cluster.brokers[0].usual(call)
        return HangUp()

    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        append(cluster, 0, *range(100))
        async with await member_of(cluster, auto_commit_interval_ms=60000) as consumer:
            records = consumer.records("t")
            await take(records, 2)
            await until(lambda: committed(cluster) == {0: 1})
            await take(records, 18)
            cluster.brokers[0].on("offset_commit", store_and_hang_up)
            with pytest.raises(kiel.DeadlineError):
                await consumer.commit_offsets({"t": {0: 20}}, "explicit")
            cluster.brokers[0].on("offset_commit", None)
        assert cluster.group("g").offsets["t", 0] == (20, "explicit") and 19 not in sent_offsets(cluster)


@async_test
async def test_retry_does_not_replace_newer_commit_whose_response_was_lost():
    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        async with await member_of(cluster, autocommit=False, api_timeout_ms=5000) as consumer:
            await take(consumer.records("t"), 3)
            # Whichever is retried first, the older commit is retried while the newer one is in doubt.
            loading = Error(code("COORDINATOR_LOAD_IN_PROGRESS"))
            cluster.brokers[0].on("offset_commit", [loading, HangUp(), loading, loading, loading])
            await asyncio.gather(consumer.commit_offsets({"t": {0: 1}}), consumer.commit_offsets({"t": {0: 3}}))
            assert sent_offsets(cluster)[0] == 1 and set(sent_offsets(cluster)[1:]) == {3}
            assert committed(cluster) == {0: 3}


@async_test
async def test_seek_to_the_committed_offset_replaces_explicit_commit_in_flight():
    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        async with await member_of(cluster) as consumer:
            await take(consumer.records("t"), 2)
            await consumer.commit_offsets({"t": {0: 1}})
            commit = Once(cluster.brokers[0], "offset_commit", Late(0.2))
            committing = consumer.commit_offsets({"t": {0: 3}})
            await until(lambda: commit.call)
            consumer.seek("t", 0, 1)
            await committing
        assert committed(cluster) == {0: 1}


@pytest.mark.slow
@async_test
async def test_commit_waiting_for_connection_is_not_sent_after_zookeeper_revocation(zookeeper, logbook):
    group = "revoked-while-connecting"
    with scripted_group(brokers=1) as cluster:
        options = dict(autocommit=False, rebalance_drain_ms=100, request_timeout_ms=30000)
        async with await grouped_member_of(cluster, zookeeper, group, **options) as consumer:
            await until(lambda: list(consumer.lag("t").values()) == [3, 2])
            accepted = asyncio.Future()
            cluster.brokers[0].on("connect", accepted)
            consumer.cluster.disconnect(consumer.coordinator_id, LANE)
            committing = consumer.commit_offsets({"t": {0: 1, 1: 1}})
            # The revocation would otherwise wait api_timeout_ms for the commit.
            consumer._group.ownership.commits_end = 0
            other = kiel.PartitionAllocator(zookeeper.address, group, "other", session_timeout_ms=LONG_SESSION_MS)
            await other.start({})
            await until(lambda: len(consumer.lag("t")) == 1)
            accepted.set_result(None)
            (result,) = await asyncio.gather(committing, return_exceptions=True)
            await other.stop()
            assert isinstance(result, kiel.CommitFailedError) and committed(cluster, group) == {}
            logbook.expect("before a manual offset commit has completed")


@pytest.mark.parametrize("autocommit", [False, True])
@async_test
async def test_revocation_waits_for_the_retry_of_a_manual_commit(cluster, autocommit):
    cluster.produce_many("events", [1, 2])
    cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 2)
    options = dict(autocommit=autocommit, auto_offset_reset="earliest", retry_backoff_ms=20)
    async with kiel.ManagedConsumer(cluster.brokers, "readers", ["events"], **options) as consumer:
        await consumer.wait_until_ready()
        committing = consumer.commit_offsets({"events": {0: 2}})
    await committing
    await cluster.caught_up("readers", ["events"])
