"""A paused ZooKeeper group keeps its members running, consumes nothing, and can be reset."""

import asyncio
import contextlib
import json

import pytest

import kiel
from kiel.clients.admin import OffsetAndMetadata, group_pauses, groups
from kiel.coordination.offsets import paused_offsets
from kiel.coordination.offsets.commits import Committed
from kiel.coordination.zookeeper_groups import unread_partitions
from kiel.coordination.zookeeper_groups.saved_offsets import SavedCommit
from kiel.exc import DeadlineError, NoOffsetsError, UsageError
from kiel.web import check_health, metric_collector
from tests.support.asyncio_loop import async_test
from tests.support.clients import LONG_SESSION_MS
from tests.support.group_znodes import add_group, session
from tests.support.own_group import OwnGroupConsumer
from tests.support.paused_group import OPTIONS, PAUSED, ROOT, Group, ImpatientAdmin
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def group(kiel_cluster, kiel_zookeeper, monkeypatch, logbook):
    monkeypatch.setattr(group_pauses, "POLL_SECONDS", 0.01)
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.track_requests()
    with session(kiel_zookeeper.hosts) as znodes:
        yield Group(kiel_cluster, kiel_zookeeper, znodes)
    logbook.allow(PAUSED)


def paused_gauge(consumer):
    *_, samples = metric_collector.gather({"c": consumer})
    ((_, value),) = samples[metric_collector.GROUP_PAUSED]
    return value


@async_test
async def test_reset_during_a_pause_replays_its_range(group, logbook):
    async with group.admin() as admin, group.caught_up_app() as app:
        assert paused_gauge(app.consumer) == 0
        with pytest.raises(UsageError, match="1 active member.*or pause the group"):
            await admin.reset_offsets("g", "t", 1)
        await admin.pause_group("g")
        await admin.pause_group("g")
        assert (app.consumer.health()["state"], app.consumer.allocation) == ("paused", {"t": []})
        assert paused_gauge(app.consumer) == 1
        assert check_health([app.consumer], stuck_ms=0)["problems"] == []
        assert await admin.list_groups() == {"g": ("g", "Paused", "zookeeper")}
        assert (await admin.describe_groups("g"))["g"].state == "Paused"
        group.produce(1)
        assert await admin.reset_offsets("g", "t", by=-2) == {"t": {0: 1}}
        assert [await admin.resume_group("g"), await admin.resume_group("g")] == [True, False]
        await until(lambda: 3 in app.values)
        assert (app.values, app.consumer.health()["state"]) == ([0, 1, 2, 1, 2, 3], "connected")
    assert len(logbook.expect(PAUSED)) == 1


@async_test
async def test_pause_waits_for_the_batch_and_its_commit(group):
    group.produce(3)
    async with group.admin() as admin, group.member() as member:
        assert await until(lambda: member.consume("t")) == [0, 1, 2]
        pausing = asyncio.ensure_future(admin.pause_group("g"))
        await until(lambda: b"pausing" in group.znodes.get(f"{ROOT}/members/{member.name}")[0])
        async with group.admin(ImpatientAdmin) as impatient:
            with pytest.raises(DeadlineError, match=f"{member.name} is waiting.*batch of t.*stays paused"):
                await impatient.pause_group("g")
        assert not pausing.done()
        member.acknowledge("t")
        await pausing
        assert await admin.committed("g") == {"t": {0: 3}}


@async_test
async def test_member_that_starts_during_a_pause_is_ready_and_idle(group, monkeypatch):
    monkeypatch.setattr(unread_partitions, "CHECK_SECONDS", 0.005)
    monkeypatch.setattr(unread_partitions, "claim_seconds", lambda _: 0)
    group.produce(1)
    group.znodes.ensure_path(ROOT)
    async with group.admin() as admin:
        await admin.pause_group("g")
        async with group.member(topics=None) as member:
            await member.wait_until_ready()
            assert [await member.consume("t") for _ in range(3)] == [[]] * 3
            assert (member.health()["unread"], check_health([member])["problems"]) == ({}, [])
            assert await admin.set_offsets("g", {"t": {0: 1}}) == {"t": {0: None}}


@pytest.mark.parametrize("holder", ["deserializer", "loop", "process"])
@async_test
async def test_failing_record_does_not_delay_a_pause(group, logbook, holder):
    attempts = []

    def fail(_):
        attempts.append(None)
        raise ValueError("invalid")

    async def handle(record):
        fail(record)

    group.produce(1)
    options = dict(deserializer=fail) if holder == "deserializer" else {}
    async with group.admin(api_timeout_ms=20000) as admin, group.member(**options) as member:
        if holder == "process":
            running = asyncio.ensure_future(member.process(handle, outage_errors=ValueError))
        else:
            running = kiel.consume_until_closed(member, "t", fail)
        await until(lambda: attempts)
        await admin.pause_group("g")
        assert (await admin.committed("g")).get("t", {0: 0}) == {0: 0}
    await running
    logbook.allow("")


@async_test
async def test_pause_applies_while_the_allocator_fails(group, logbook):
    failures = []

    def allocate(members, partitions):
        if failures:
            raise LookupError("no weight")
        return kiel.naive_allocator(members, partitions)

    allocator = kiel.PartitionAllocator(group.hosts, "g", "a", allocate, session_timeout_ms=LONG_SESSION_MS)
    await allocator.start({"t": [0]})
    failures.append(None)
    await allocator.add_partitions({"t": [1]})
    async with group.admin() as admin:
        await admin.pause_group("g")
    assert (allocator.is_paused, allocator.allocation) == (True, {})
    await allocator.stop()


@async_test
async def test_subclass_with_its_own_allocator_pauses_and_refreshes_its_offsets(group, monkeypatch):
    monkeypatch.setattr(paused_offsets, "STEPS", 360000)
    values = []

    async def run():
        while not member.closing:
            with contextlib.suppress(NoOffsetsError, kiel.ClosedError):
                values.extend(await member.consume("t"))

    group.produce(3)
    async with group.admin() as admin:
        await admin.set_offsets("g", {"t": {0: 0}})
        async with OwnGroupConsumer(group.cluster.brokers, "g", group.hosts, max_wait_time=20) as member:
            running = asyncio.ensure_future(run())
            await until(lambda: values == [0, 1, 2])
            await admin.pause_group("g")
            assert (member.health()["state"], paused_gauge(member)) == ("paused", 1)
            # A recommit creates and deletes its lock.
            await until(lambda: group.znodes.exists(ROOT + "/paused").cversion >= 2)
            assert await admin.set_offsets("g", {"t": {0: 2}}) == {"t": {0: (3, member.name)}}
            group.produce(1)
            await admin.resume_group("g")
            await until(lambda: 3 in values)
        await running
    assert values == [0, 1, 2, 2, 3]


@async_test
async def test_member_of_an_earlier_release_is_named_and_prevents_a_reset(group, monkeypatch):
    monkeypatch.setattr(groups, "CONFIRM_SECONDS", 0)
    add_group(group.znodes, ROOT)
    # Even without partitions, it would get some in the next rebalance.
    group.znodes.delete(ROOT + "/owners/orders/1")
    async with group.admin(ImpatientAdmin) as admin:
        with pytest.raises(DeadlineError, match="may still be consuming: m. Members of kiel 0.20"):
            await admin.pause_group("g")
    async with group.admin() as admin:
        for change in admin.reset_offsets("g", "t", 0), admin.delete_offsets("g", {"t": [0]}):
            with pytest.raises(UsageError, match="not completely paused.*: m"):
                await change
    assert group.commit_count() == 0


@async_test
async def test_confirmation_of_an_earlier_pause_does_not_count(group, monkeypatch):
    monkeypatch.setattr(groups, "CONFIRM_SECONDS", 0)
    group.znodes.create(ROOT + "/paused", makepath=True)
    fields = {"id": "1", "topics": None, "paused": group.znodes.exists(ROOT + "/paused").czxid}
    group.znodes.create(ROOT + "/members/m", json.dumps(fields).encode(), makepath=True)
    async with group.admin() as admin:
        await admin.reset_offsets("g", "t", 0)
        await admin.resume_group("g")
        group.znodes.create(ROOT + "/paused")
        with pytest.raises(UsageError, match="have not confirmed the pause"):
            await admin.reset_offsets("g", "t", 0)


@pytest.mark.parametrize("fetch_version", [1, None], ids=["Kafka 0.9", "current"])
@async_test
async def test_paused_member_recommits_offsets_with_their_metadata(group, fetch_version):
    if fetch_version:
        group.cluster.set_api_versions("offset_fetch", 1, fetch_version)
    async with group.admin() as admin, group.caught_up_app(offset_refresh_ms=1000):
        await admin.pause_group("g")
        await admin.set_offsets("g", {"t": {0: OffsetAndMetadata(1, "mine")}})
        count = group.commit_count()
        await until(lambda: group.commit_count() > count)
        assert await admin.committed("g", "t", metadata=True) == {"t": {0: (1, "mine")}}


@async_test
async def test_reset_and_resume_wait_for_a_recommit(group):
    lock = group.znodes.create(ROOT + "/paused/m-1", makepath=True)
    async with group.admin(ImpatientAdmin) as admin:
        for call in admin.set_offsets("g", {"t": {0: 0}}), admin.resume_group("g"):
            with pytest.raises(DeadlineError, match="waiting for m-1"):
                await call
    assert (group.commit_count(), group.znodes.get_children(ROOT + "/paused")) == (0, ["m-1"])
    async with group.admin() as admin:
        resetting = asyncio.ensure_future(admin.set_offsets("g", {"t": {0: 0}}))
        group.znodes.delete(lock)
        await resetting
        assert await admin.resume_group("g")


@pytest.mark.parametrize("metadata, visitor_offset", [("", None), ("set by kiel", 6)])
@async_test
async def test_saved_offset_does_not_undo_a_reset(group, logbook, metadata, visitor_offset):
    group.produce(6)
    group.znodes.create(ROOT + "/saved-offsets/t:0", SavedCommit(Committed(2, -1, ""), False).encode(), makepath=True)
    async with group.admin() as admin:
        await admin.pause_group("g")
        await admin.set_offsets("g", {"t": {0: OffsetAndMetadata(4, metadata)}})
        if visitor_offset:
            async with kiel.Admin(group.cluster.brokers) as visitor:
                await visitor.set_offsets("g", {"t": {0: OffsetAndMetadata(visitor_offset, "")}}, workers_stopped=True)
        await admin.resume_group("g")
    async with group.member() as member:
        assert await until(lambda: member.consume("t")) == [4, 5]
    if visitor_offset:
        logbook.expect("ignoring offset 6")


@async_test
async def test_group_that_has_moved_to_kafka_is_paused_there(group, logbook):
    async with kiel.ManagedConsumer(group.cluster.brokers, "g", ["t"], **OPTIONS) as managed:
        await managed.wait_until_ready()
        group.znodes.ensure_path(ROOT)
        async with group.admin() as admin:
            await admin.pause_group("g")
            assert (managed.health()["state"], group.znodes.get_children(ROOT)) == ("paused", [])
            await admin.reset_offsets("g", "t", 0)
            # Without members, it may start as either kind.
            await admin.pause_group("g")
            assert group.znodes.get_children(ROOT) == ["paused"]
            assert [await admin.resume_group("g"), await admin.resume_group("g")] == [True, False]
            await until(lambda: managed.health()["state"] == "stable")
    logbook.expect("group g is paused")


@async_test
async def test_group_that_a_client_once_joined_in_kafka_needs_no_marker(group):
    async with kiel.ManagedConsumer(group.cluster.brokers, "g", ["t"], **OPTIONS) as visitor:
        await visitor.wait_until_ready()
    async with group.admin() as admin:
        async with group.caught_up_app():
            await admin.pause_group("g")
            assert await admin.resume_group("g")
        await admin.pause_group("g")
        assert await admin.committed("g.kiel-pause") == {}
