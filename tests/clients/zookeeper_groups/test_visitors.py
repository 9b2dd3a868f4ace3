"""A client that joins a ZooKeeper group through Kafka without being the application skips none of its records."""

import contextlib
import json

import pytest

import kiel
from kiel.coordination.offsets.commits import Committed
from kiel.coordination.zookeeper_groups import kafka_members, saved_offsets
from kiel.exc import CommitFailedError, ZooKeeperError
from tests.support.asyncio_loop import async_test
from tests.support.clients import LONG_SESSION_MS
from tests.support.group_znodes import session
from tests.support.managing import App
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

OPTIONS = dict(max_wait_time=20, auto_commit_interval_ms=10, retry_backoff_ms=10)
SAVED = "/kiel/groups/g/saved-offsets"
SUPERSEDED = "the group has members in Kafka"
IGNORED = "which a client other than the application has committed"


class Group:
    """The group g, and the topic t with one partition, whose values equal their offsets."""

    def __init__(self, cluster, zookeeper, znodes):
        self.cluster = cluster
        self.hosts = zookeeper.hosts
        self.znodes = znodes
        self.end = 0

    def produce(self, count):
        for _ in range(count):
            self.cluster.produce("t", self.end)
            self.end += 1

    def member(self, **options):
        options = dict(OPTIONS, topics=["t"], zk_session_timeout_ms=LONG_SESSION_MS) | options
        return kiel.GroupedConsumer(self.cluster.brokers, "g", self.hosts, **options)

    async def app(self, **options):
        consumer = self.member(**options)
        await consumer.connect()
        return App(consumer, "t")

    @contextlib.asynccontextmanager
    async def visitor(self):
        async with kiel.ManagedConsumer(self.cluster.brokers, "g", ["t"], autocommit=False, **OPTIONS) as visitor:
            await visitor.wait_until_ready()
            yield visitor

    async def take(self, visitor, metadata=""):
        """The visitor commits three new records."""
        self.produce(3)
        await visitor.commit_offsets(offsets={"t": {0: self.end}}, metadata=metadata)

    async def superseded_app(self, stack, **options):
        """Return an application that has committed offset 2 and failed to commit offset 3, and its visitor."""
        app = await self.app(**options)
        self.produce(2)
        await self.cluster.caught_up("g", "t")
        visitor = await stack.enter_async_context(self.visitor())
        self.produce(1)
        await superseded(app.consumer)
        return app, visitor

    async def finish(self, app):
        """Return the application's values, once it has committed a new record."""
        self.produce(1)
        await until(lambda: self.end - 1 in app.values)
        await app.stop()
        return app.values

    def saved(self):
        names = self.znodes.get_children(SAVED) if self.znodes.exists(SAVED) else []
        return {name: json.loads(self.znodes.get(f"{SAVED}/{name}")[0])["offset"] for name in names}


def superseded(consumer):
    return until(lambda: consumer.health()["state"] == "superseded")


@pytest.fixture
def group(kiel_cluster, kiel_zookeeper, monkeypatch):
    monkeypatch.setattr(kafka_members, "CHECK_SECONDS", 0.02)
    kiel_cluster.create_topic("t", 1)
    with session(kiel_zookeeper.hosts) as znodes:
        yield Group(kiel_cluster, kiel_zookeeper, znodes)


@pytest.mark.parametrize("metadata", ["", "committed by kiel-consume/kiel@host:1", "a member id"])
@async_test
async def test_running_member_resumes_at_its_last_commit(group, logbook, metadata):
    async with contextlib.AsyncExitStack() as stack:
        app, visitor = await group.superseded_app(stack)
        await group.take(visitor, metadata)
    assert await group.finish(app) == [0, 1, 2, 2, 3, 4, 5, 6]
    assert group.saved() == {}
    logbook.expect(SUPERSEDED)
    (warning,) = logbook.expect(IGNORED)
    assert "offset 6 of t[0]" in warning and "resuming at offset 2" in warning


@pytest.mark.parametrize("restarts_during_visit", [False, True])
@async_test
async def test_restarted_member_resumes_at_the_last_commit(group, logbook, restarts_during_visit):
    async with contextlib.AsyncExitStack() as stack:
        app, visitor = await group.superseded_app(stack)
        await app.stop()
        assert group.saved() == {"t:0": 2}
        await group.take(visitor)
        if restarts_during_visit:
            app = await group.app()
            await superseded(app.consumer)
            await app.stop()
            await group.take(visitor)
    assert await group.finish(await group.app()) == list(range(2, group.end))
    assert group.saved() == {}
    logbook.expect(SUPERSEDED)
    logbook.expect(IGNORED)


@async_test
async def test_next_owner_resumes_at_the_last_commit(group, logbook):
    async with contextlib.AsyncExitStack() as stack:
        first, visitor = await group.superseded_app(stack, client_id="b")
        await group.take(visitor)
        # The allocator gives the partition to the member whose name sorts first.
        second = await group.app(client_id="a")
        await superseded(second.consumer)
        del second.handled[:]
    assert await group.finish(second) == [2, 3, 4, 5, 6]
    await first.stop()
    assert first.values == [0, 1, 2]
    logbook.expect(SUPERSEDED)
    logbook.expect(IGNORED)


@async_test
async def test_rejected_final_commit_saves_the_last_commit(group, logbook):
    group.produce(2)
    async with group.member(auto_commit_interval_ms=3600000) as member:
        assert await until(lambda: member.consume("t")) == [0, 1]
        member.acknowledge("t")
        await member.commit_offsets()
        async with group.visitor() as visitor:
            await group.take(visitor)
            await until(lambda: member.consume("t"))
            await member.close(acknowledge=True)
    assert await group.finish(await group.app()) == [2, 3, 4, 5]
    logbook.expect(SUPERSEDED)
    logbook.expect(IGNORED)


@async_test
async def test_start_position_stands_in_for_a_first_commit(group, logbook):
    async with group.visitor() as visitor:
        app = await group.app()
        await superseded(app.consumer)
        await group.take(visitor)
    assert await group.finish(app) == [0, 1, 2, 3]
    logbook.expect(SUPERSEDED)
    logbook.expect(IGNORED)


@async_test
async def test_process_resumes_at_its_last_commit(group, logbook):
    values = []
    async with group.member() as member:
        processing = member.process(lambda record: values.append(record.value))
        group.produce(2)
        await group.cluster.caught_up("g", "t")
        async with group.visitor() as visitor:
            group.produce(1)
            await superseded(member)
            await group.take(visitor)
        await until(lambda: 5 in values)
    await processing
    assert values == [0, 1, 2, 2, 3, 4, 5]
    assert group.saved() == {}
    logbook.expect(SUPERSEDED)
    logbook.expect(IGNORED)


@async_test
async def test_recommit_restores_the_last_commit_of_an_idle_member(group, logbook):
    group.produce(2)
    async with group.member(autocommit=False, offset_refresh_ms=1000) as member:
        await until(lambda: member.consume("t"))
        await member.commit_offsets(offsets={"t": {0: 1}})
        async with group.visitor() as visitor:
            await group.take(visitor)
            await superseded(member)
            await until(lambda: group.saved() == {"t:0": 1})
        await until(lambda: group.saved() == {})
        assert await member.committed("t") == {0: 1}
    logbook.expect(SUPERSEDED)
    logbook.expect(IGNORED)


@async_test
async def test_rolling_move_with_custom_metadata_repeats_nothing(group, logbook):
    group.produce(2)
    async with group.member(autocommit=False) as member, group.visitor() as successor:
        await until(lambda: member.consume("t"))
        with pytest.raises(CommitFailedError):
            await member.commit_offsets(offsets={"t": {0: 2}}, metadata="checkpoint 1")
        await group.take(successor, "checkpoint 2")
    assert group.saved() == {"t:0": 0}
    assert await group.finish(await group.app()) == [5]
    assert group.saved() == {}
    logbook.expect(SUPERSEDED)


@pytest.mark.parametrize("offset", [0, 5, 6])
@async_test
async def test_reset_of_the_stopped_group_is_honoured(group, logbook, offset):
    async with contextlib.AsyncExitStack() as stack:
        app, visitor = await group.superseded_app(stack)
        await group.take(visitor)
        await app.stop()
    async with kiel.Admin(group.cluster.brokers, group.hosts) as admin:
        await admin.reset_offsets("g", "t", offset)
    assert await group.finish(await group.app()) == list(range(offset, 7))
    logbook.expect(SUPERSEDED)


@async_test
async def test_reset_by_another_tool_is_honoured_after_the_group_has_recovered(group, logbook):
    async with contextlib.AsyncExitStack() as stack:
        app, _ = await group.superseded_app(stack)
    await group.finish(app)
    group.produce(2)
    async with kiel.Admin(group.cluster.brokers, group.hosts) as admin:
        await admin.set_offsets("g", {"t": {0: (6, "")}})
    assert await group.finish(await group.app()) == [6]
    logbook.expect(SUPERSEDED)


@async_test
async def test_failed_save_is_reported_and_retried(group, logbook, monkeypatch):
    monkeypatch.setattr(saved_offsets, "RETRY_SECONDS", 0.02)
    async with group.visitor(), group.member(autocommit=False) as member:
        await member.wait_until_ready()
        # An ephemeral znode cannot have children.
        group.znodes.create(SAVED, ephemeral=True)
        with pytest.raises(CommitFailedError):
            await member.commit_offsets(offsets={"t": {0: 0}})
        with pytest.raises(ZooKeeperError):
            await until(lambda: member.consume("t"))
        group.znodes.delete(SAVED)
        await until(lambda: group.saved() == {"t:0": 0})
    logbook.expect(SUPERSEDED)


@async_test
async def test_healthy_group_saves_nothing(group):
    assert await group.finish(await group.app()) == [0]
    assert group.znodes.exists(SAVED) is None


@pytest.mark.parametrize("data", [b"\xff", b"[]", b'{"offset": "2"}'])
@async_test
async def test_malformed_znode_is_reported(group, logbook, data):
    group.znodes.create(SAVED + "/t:0", data, makepath=True)
    assert await group.finish(await group.app()) == [0]
    logbook.expect("ignoring the malformed znode " + SAVED)


def test_stored_format():
    data = b'{"offset": 7, "leader_epoch": 2, "metadata": "kiel1:AA==", "custom_metadata": false}'
    saved = saved_offsets.SavedCommit(Committed(7, 2, "kiel1:AA=="), False)
    assert saved.encode() == data
    assert saved_offsets.decode(data[:-1] + b', "later": 1}') == saved


def test_visitors_earlier_offset_is_kept():
    saved = saved_offsets.SavedCommit(Committed(7, -1, ""), False)
    assert [saved.replaces(Committed(offset, -1, None)) for offset in (6, 7, 8)] == [False, True, True]
