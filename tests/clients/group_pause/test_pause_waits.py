"""A pause of a ZooKeeper group is complete only when the application has stopped handling records."""

import asyncio
import concurrent.futures
import contextlib
import json
import threading

import pytest
from tornado import gen

import kiel
from kiel.coordination import revocation_gate
from kiel.coordination.standalone import allocator_member
from kiel.exc import DeadlineError, NoOffsetsError, UsageError
from kiel.handlers.process import handler_calls, rebalance_listener
from kiel.zookeeper import allocator
from tests.support.asyncio_loop import async_test
from tests.support.group_znodes import session
from tests.support.own_group import OwnGroupConsumer
from tests.support.paused_group import PAUSED, ROOT, Group, ImpatientAdmin
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

DRAIN_MS = 10


class Sink:
    """Its first write waits for ``may_finish``."""

    def __init__(self):
        self.begun = []
        self.written = []
        self.may_finish = asyncio.Event()

    async def write(self, value):
        self.begun.append(getattr(value, "offset", value))
        await self.may_finish.wait()
        self.written.append(getattr(value, "offset", value))

    @gen.coroutine
    def write_uncancellably(self, value, error=None):
        yield self.write(value)


def reject(_):
    raise kiel.Reject("invalid")


async def own_loop(consumer, sink):
    while not consumer.closing:
        with contextlib.suppress(NoOffsetsError, kiel.ClosedError):
            for value in await consumer.consume("t"):
                await sink.write(value)


async def process_in_thread(consumer, sink):
    loop = asyncio.get_running_loop()

    def write(record):
        assert threading.current_thread() is not threading.main_thread()
        asyncio.run_coroutine_threadsafe(sink.write(record), loop).result(60)

    with concurrent.futures.ThreadPoolExecutor(1) as executor:
        await consumer.process(write, ordering="partition", executor=executor)


STYLES = {
    "own loop": own_loop,
    "loop": lambda consumer, sink: kiel.consume_until_closed(consumer, "t", sink.write),
    "loop's on_failure": lambda consumer, sink: kiel.consume_until_closed(
        consumer, "t", reject, on_failure=sink.write_uncancellably
    ),
    "process": lambda consumer, sink: consumer.process(sink.write, ordering="partition"),
    "process with a gen.coroutine": lambda consumer, sink: consumer.process(
        sink.write_uncancellably, ordering="partition"
    ),
    "process in a thread": process_in_thread,
    "process's on_failure": lambda consumer, sink: consumer.process(
        reject, ordering="partition", on_failure=sink.write_uncancellably
    ),
}
CASES = [("kiel", style) for style in STYLES] + [("subclass", "own loop"), ("subclass", "loop")]


@pytest.fixture
def group(kiel_cluster, kiel_zookeeper, monkeypatch, logbook):
    monkeypatch.setattr("kiel.clients.admin.group_pauses.POLL_SECONDS", 0.01)
    monkeypatch.setattr(allocator_member, "DRAIN_SECONDS", DRAIN_MS / 1000)
    monkeypatch.setattr(revocation_gate, "GRACE_SECONDS", 0.02)
    monkeypatch.setattr(allocator, "LOOK_AGAIN_SECONDS", 0.01)
    monkeypatch.setattr(handler_calls, "CANCELLED_SECONDS", 0.01)
    monkeypatch.setattr(rebalance_listener, "LAST_SECONDS", 0.05)
    kiel_cluster.create_topic("t", 1)
    with session(kiel_zookeeper.hosts) as znodes:
        yield Group(kiel_cluster, kiel_zookeeper, znodes)
    for warning in PAUSED, "the pause has waited", "skipped":
        logbook.allow(warning)


def new_member(group, kind):
    if kind == "subclass":
        return OwnGroupConsumer(group.cluster.brokers, "g", group.hosts, max_wait_time=20)
    return group.member(rebalance_drain_ms=DRAIN_MS)


def owns_partition(group):
    return group.znodes.exists(ROOT + "/owners/t/0") is not None


async def expect_incomplete_pause(group, member, awaited):
    """Pause the group. The member must still name what it is waiting for when several drains have passed."""
    async with group.admin(ImpatientAdmin) as admin:
        with pytest.raises(DeadlineError):
            await admin.pause_group("g")
        await until(lambda: "pausing" in json.loads(group.znodes.get(f"{ROOT}/members/{member.name}")[0]))
        await asyncio.sleep(10 * DRAIN_MS / 1000)
        with pytest.raises(DeadlineError, match=f"{member.name} is waiting for .*{awaited}"):
            await admin.pause_group("g")


def awaited_under(style):
    return {"own loop": "batch of t", "process's on_failure": "on_failure"}.get(style, "running handler")


@pytest.mark.parametrize("kind, style", CASES)
@async_test
async def test_member_keeps_its_partition_until_its_work_has_finished(group, kind, style):
    group.produce(50)
    sink = Sink()
    async with group.admin() as admin:
        await admin.set_offsets("g", {"t": {0: 0}})
        async with new_member(group, kind) as member:
            running = asyncio.ensure_future(STYLES[style](member, sink))
            await until(lambda: sink.begun)
            await expect_incomplete_pause(group, member, awaited_under(style))
            assert owns_partition(group)
            sink.may_finish.set()
            await admin.pause_group("g")
            count = 50 if style == "own loop" else 1
            assert sink.written == list(range(count))
            assert await admin.committed("g") == {"t": {0: count}}
            group.produce(1)
            await admin.resume_group("g")
            await until(lambda: 50 in sink.written)
        await running
    assert sink.written == list(range(51))


@pytest.mark.parametrize("kind", ["kiel", "subclass"])
@async_test
async def test_loop_stops_in_the_middle_of_a_batch(group, kind, monkeypatch):
    monkeypatch.setattr("kiel.handlers.loop.handler_runner.MAX_SECONDS", 600)
    monkeypatch.setattr("kiel.handlers.loop.batch_size.BatchSize.limit", lambda *_: None)
    group.produce(50)
    sink = Sink()
    async with group.admin() as admin:
        await admin.set_offsets("g", {"t": {0: 0}})
        async with new_member(group, kind) as member:
            running = STYLES["loop"](member, sink)
            await until(lambda: sink.begun)
            await expect_incomplete_pause(group, member, "running handler")
            sink.may_finish.set()
            await admin.pause_group("g")
            assert (sink.written, await admin.committed("g")) == ([0], {"t": {0: 1}})
        await running


@pytest.mark.parametrize("kind, style", [case for case in CASES if case[1] != "process"])
@async_test
async def test_pause_waits_for_work_that_has_outlasted_a_rebalance(group, kind, style, logbook, monkeypatch):
    monkeypatch.setattr("kiel.clients.admin.groups.CONFIRM_SECONDS", 0)
    group.produce(1)
    sink = Sink()
    async with group.admin() as admin:
        await admin.set_offsets("g", {"t": {0: 0}})
        async with new_member(group, kind) as member:
            running = asyncio.ensure_future(STYLES[style](member, sink))
            await until(lambda: sink.begun)
            # This name sorts first, so it is assigned the only partition.
            other = kiel.PartitionAllocator(group.hosts, "g", "0", topics=None if kind == "subclass" else ["t"])
            await other.start({"t": [0]})
            await until(lambda: not owns_partition(group))
            await expect_incomplete_pause(group, member, awaited_under(style))
            with pytest.raises(UsageError, match=f"{member.name} is waiting"):
                await admin.reset_offsets("g", "t", 0)
            sink.may_finish.set()
            await admin.pause_group("g")
            assert sink.written == [0]
            await other.stop()
        await running
    for warning in "unacknowledged records", "cancelling 1 running", "a rebalance has waited":
        logbook.allow(warning)


@pytest.mark.parametrize("style", ["loop's on_failure", "process with a gen.coroutine", "process's on_failure"])
@async_test
async def test_pause_waits_for_work_that_has_outlasted_its_cancelled_loop(group, style):
    group.produce(1)
    sink = Sink()
    async with group.admin() as admin, new_member(group, "kiel") as member:
        running = asyncio.ensure_future(STYLES[style](member, sink))
        await until(lambda: sink.begun)
        running.cancel()
        await asyncio.wait([running])
        await expect_incomplete_pause(group, member, awaited_under(style))
        sink.may_finish.set()
        await admin.pause_group("g")
        assert sink.written == [0]


@async_test
async def test_max_poll_interval_does_not_complete_a_pause(group, logbook):
    group.produce(1)
    async with group.admin() as admin, group.member(max_poll_interval_ms=300) as member:
        assert await until(lambda: member.consume("t")) == [0]
        await until(lambda: member.health()["state"] == "absent")
        await expect_incomplete_pause(group, member, "batch of t")
        member.acknowledge("t")
        await admin.pause_group("g")
    logbook.expect("left the group")
    logbook.allow("unacknowledged records")
    logbook.allow("a rebalance has waited")


@async_test
async def test_uncommitted_batch_of_an_unsubscribed_topic_does_not_delay_a_pause(group, logbook):
    group.produce(1)
    async with group.admin() as admin, group.member(autocommit=False) as member:
        assert await until(lambda: member.consume("t")) == [0]
        member.unsubscribe()
        await until(lambda: not owns_partition(group))
        await admin.pause_group("g")
        assert (await admin.describe_groups("g"))["g"].state == "Paused"


@pytest.mark.parametrize("kind", ["kiel", "subclass"])
@async_test
async def test_resume_during_the_wait_repeats_nothing(group, kind):
    group.produce(3)
    sink = Sink()
    async with group.admin() as admin:
        await admin.set_offsets("g", {"t": {0: 0}})
        async with new_member(group, kind) as member:
            running = asyncio.ensure_future(own_loop(member, sink))
            await until(lambda: sink.begun)
            await expect_incomplete_pause(group, member, "batch of t")
            await admin.resume_group("g")
            await until(lambda: member.allocator.places)
            sink.may_finish.set()
            group.produce(1)
            await until(lambda: 3 in sink.written)
        await running
    assert sink.written == [0, 1, 2, 3]
