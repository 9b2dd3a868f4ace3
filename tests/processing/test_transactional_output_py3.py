"""What an Outbox sends counts once with the offsets of its records, whatever fails, ends or goes meanwhile."""

import asyncio
import collections
import contextlib
import random
from types import SimpleNamespace

import pytest

from kiel.exc import KielError, ProduceError, TransactionAbortedError, UnknownTopicError
from kiel.processing import transactional_output
from kiel.processing.committer import TransactionalCommitter
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.output_records import Message
from kiel.processing.record_scheduler import Schedule
from kiel.processing.transactional_output import Outbox
from kiel.protocol import errors
from tests.support.transactional_producer import Producer

TPS = ("t", 0), ("t", 1)
RECORDS = 50


class World:
    """What is committed: messages, and {tp: Commit}."""

    def __init__(self, seed, failing=()):
        self.chance = random.Random(seed)
        self.out = []
        self.offsets = {}
        self.producer = Producer(self.commit, self.chance, failing)
        self.stopped = []

    def commit(self, messages, offsets):
        self.out += messages
        self.offsets.update(offsets)


class Member:
    """Handles records by a OffsetTracker and an Outbox, and commits now and then."""

    def __init__(self, world, tps=TPS):
        self.world = world
        self.jobs = []
        self.tracker = OffsetTracker(8, 5, Schedule(lambda attempts: 0.001), is_exact=True)
        self.outbox = Outbox(
            world.producer,
            lambda transaction, made, _: transaction.send_offsets(made),
            self.tracker.source_of,
            lambda: None,
            world.stopped.append,
        )
        self.lock = asyncio.Lock()
        for tp in tps:
            stored = world.offsets.get(tp)
            offset, text = (0, "") if stored is None else stored
            self.tracker.begin(tp, offset, text, RECORDS)
            for number in range(offset, RECORDS):
                self.tracker.add(tp, number, number % 7, "%s-%d" % (tp[1], number))

    def start(self):
        for task in self.tracker.take(asyncio.get_running_loop().time()):
            self.jobs.append(asyncio.ensure_future(self.handle([task])))

    async def handle(self, tasks):
        await asyncio.sleep(self.world.chance.random() * 0.004)
        messages = [Message("out", task.record) for task in tasks]
        await self.outbox.send({task.partition for task in tasks}, messages)
        for task in tasks:
            self.tracker.done(task)
        self.start()

    async def commit(self):
        async with self.lock:
            with contextlib.suppress(KielError):
                for tp, made in (await self.outbox.commit(self.tracker.commits)).items():
                    self.tracker.confirm(tp, made)
        self.start()

    async def work(self, seconds):
        """Until all is done, or so long."""
        end = asyncio.get_running_loop().time() + seconds
        while any(offset < RECORDS for offset in self.tracker.confirmed().values()):
            await self.commit()
            await asyncio.sleep(self.world.chance.random() * 0.01)
            if asyncio.get_running_loop().time() > end:
                return

    async def end(self, is_graceful):
        tps = self.tracker.of(TPS)
        self.tracker.close(tps)
        for job in self.jobs:
            job.cancel()
        await asyncio.gather(*self.jobs, return_exceptions=True)
        if is_graceful:
            await self.commit()
        self.tracker.drop(tps)
        await self.outbox.close()


async def begun(world, tps=TPS):
    """A member whose records may start."""
    member = Member(world, tps)
    await member.outbox.commit(lambda: {})
    for tp, made in member.tracker.commits().items():
        member.tracker.confirm(tp, made)
    return member


def run(scene):
    asyncio.run(asyncio.wait_for(scene(), 20))


@pytest.mark.parametrize("seed", range(8))
def test_exactly_once_across_rebalances(seed):
    async def scene():
        failing = {"%d-%d" % (partition, random.Random(seed).randrange(RECORDS)) for partition in (0, 1)}
        world = World(seed, failing)
        is_done = False
        world.producer.is_slow = bool(seed % 3)
        while not is_done:
            member = Member(world)
            await member.work(world.chance.uniform(0.03, 0.1))
            await member.end(world.chance.random() < 0.5)
            is_done = all(tp in world.offsets and world.offsets[tp].offset == RECORDS for tp in TPS)
        assert not world.stopped
        counts = collections.Counter(world.out)
        assert set(counts.values()) == {1} and len(counts) == 2 * RECORDS

    run(scene)


def test_cancelled_commit_is_not_repeated():
    async def scene():
        world = World(1)
        member = await begun(world, TPS[:1])
        consumer = SimpleNamespace(auto_commit_interval_ms=1)
        group = SimpleNamespace(name="g", offsets=SimpleNamespace(shortest_refused_text=None))
        committer = TransactionalCommitter(consumer, group, member.tracker, member.outbox)
        await asyncio.ensure_future(member.handle(member.tracker.take(0.0)[:1]))
        committer.wake()
        running = asyncio.ensure_future(committer.run(lambda: None))
        while world.producer.current is None or world.producer.current.state != "ending":
            await asyncio.sleep(0)
        running.cancel()
        await asyncio.wait([running])
        await committer.commit_last()
        assert world.out == ["0-0"] and world.offsets[TPS[0]].offset == 1
        await member.end(is_graceful=True)

    run(scene)


def test_partly_revoked_batch_stops_processing():
    async def scene():
        world = World(2)
        member = await begun(world)
        tasks = member.tracker.take(0.0)
        both = [next(task for task in tasks if task.tp == tp) for tp in TPS]
        await asyncio.ensure_future(member.handle(both))
        gone = member.tracker.of([TPS[0]])
        member.tracker.close(gone)
        member.tracker.drop(gone)
        await member.commit()
        assert len(world.stopped) == 1 and "partitions of a batch" in str(world.stopped[0])
        await member.commit()
        assert world.out == [] and world.offsets == {}
        await member.end(is_graceful=False)

    run(scene)


def test_revocation_cancels_pending_send():
    async def scene():
        world = World(3)
        member = await begun(world)
        member.start()
        while not member.outbox._sent:
            await asyncio.sleep(0.001)
        tps = member.tracker.of(TPS)
        member.tracker.close(tps)
        member.tracker.drop(tps)
        await member.commit()
        await asyncio.wait(member.jobs, timeout=5)
        assert all(job.done() for job in member.jobs) and world.out == []
        await member.end(is_graceful=False)

    run(scene)


def test_fencing_is_reported_once():
    async def scene():
        world = World(4)
        world.producer.is_fenced = True
        member = await begun(world)
        member.start()
        while not world.stopped:
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.05)
        assert len(world.stopped) == 1
        await member.end(is_graceful=True)
        assert world.out == []

    run(scene)


def test_missing_topic_blocks_no_other_output():
    async def scene():
        world = World(5)
        member = await begun(world)
        (task, other) = member.tracker.take(0.0)[:2]
        with pytest.raises(UnknownTopicError):
            await member.outbox.send([task.partition], [Message("missing", "x")])
        await asyncio.ensure_future(member.handle([other]))
        await member.commit()
        assert world.out == [other.record or "%d-%d" % (other.tp[1], other.offset)]
        await member.end(is_graceful=False)

    run(scene)


async def sent_again(name, times):
    """Have a message accepted, its transaction aborted, and refused so often when it is sent again; gives the World."""
    world = World(6)
    left = [None] + [errors.exception(errors.named(name).code)] * times
    member = await begun(world)
    produce = world.producer.produce

    def refuse(topic, message, *others):
        error = left.pop(0) if left else None
        if error is None:
            return produce(topic, message, *others)
        world.producer.current.sent.append(None)
        sending = asyncio.get_running_loop().create_future()
        sending.set_exception(ProduceError(topic, 0, error))
        return sending

    def abort():
        raise TransactionAbortedError("the group rebalances")

    world.producer.produce = refuse
    await asyncio.ensure_future(member.handle(member.tracker.take(0.0)[:1]))
    with pytest.raises(TransactionAbortedError):
        await member.outbox.commit(abort)
    while not (world.out or world.stopped):
        await member.commit()
        await asyncio.sleep(0.001)
    await member.end(is_graceful=False)
    return world


def test_broker_error_on_resend_is_retried():
    async def scene():
        world = await sent_again("UNKNOWN_SERVER_ERROR", 5)
        assert world.out == ["0-0"] and not world.stopped

    run(scene)


@pytest.mark.parametrize("name, seconds", [("UNKNOWN_SERVER_ERROR", 0.1), ("MESSAGE_TOO_LARGE", 1000)])
def test_permanent_error_on_resend_stops_processing(name, seconds, monkeypatch):
    monkeypatch.setattr(transactional_output, "REFUSED_SECONDS", seconds)

    async def scene():
        world = await sent_again(name, 10**5)
        assert world.out == [] and world.stopped[0].cause.name == name

    run(scene)
