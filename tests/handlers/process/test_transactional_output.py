"""An Outbox commits its output exactly once with the input offsets, despite failures, shutdowns and rebalances."""

import asyncio
import collections
import contextlib
import random
from types import SimpleNamespace
from unittest import mock

import pytest

from kiel.exc import KielError, ProduceError, TransactionAbortedError, UnknownTopicError
from kiel.handlers.failures.output_records import Message
from kiel.handlers.process import transactional_output
from kiel.handlers.process.committer import TransactionalCommitter
from kiel.handlers.process.recurring_errors import RecurringErrors
from kiel.handlers.process.transactional_output import Outbox
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.record_tracker import RecordTracker
from kiel.protocol import errors
from tests.handlers.process.fake_transactional_producer import FakeTransactionalProducer
from tests.support.waiting import until

TPS = ("t", 0), ("t", 1)
RECORDS = 50


class Cluster:
    """The committed state that outlives a member: the output messages, and the offsets as {tp: Commit}."""

    def __init__(self, seed, failing=()):
        self.rng = random.Random(seed)
        self.output = []
        self.offsets = {}
        self.producer = FakeTransactionalProducer(self.commit, self.rng, failing)
        self.fatal_errors = []

    def commit(self, messages, offsets):
        self.output += messages
        self.offsets.update(offsets)


class Member:
    """A simulated group member that handles records with a RecordTracker and an Outbox, and commits periodically."""

    def __init__(self, cluster, tps=TPS):
        self.cluster = cluster
        self.jobs = []
        self.tracker = RecordTracker(8, 5, BackoffScheduler(lambda attempts: 0.001), is_exact=True)
        self.outbox = Outbox(
            cluster.producer,
            lambda transaction, commits, _: transaction.send_offsets(commits),
            self.tracker.source_of,
            lambda: None,
            cluster.fatal_errors.append,
            lambda step, error: None,
        )
        self.lock = asyncio.Lock()
        for tp in tps:
            stored = cluster.offsets.get(tp)
            offset, text = (0, "") if stored is None else stored
            self.tracker.begin(tp, offset, text, RECORDS)
            for number in range(offset, RECORDS):
                self.tracker.add(tp, number, number % 7, "%s-%d" % (tp[1], number))

    def start(self):
        for task in self.tracker.take(asyncio.get_running_loop().time()):
            self.jobs.append(asyncio.ensure_future(self.handle([task])))

    async def handle(self, tasks):
        await asyncio.sleep(self.cluster.rng.random() * 0.004)
        messages = [Message("out", task.record) for task in tasks]
        await self.outbox.send(tasks, messages)
        for task in tasks:
            self.tracker.done(task)
        self.start()

    async def commit(self):
        async with self.lock:
            with contextlib.suppress(KielError):
                for tp, commit in (await self.outbox.commit(self.tracker.commits)).items():
                    self.tracker.confirm(tp, commit)
        self.start()

    async def process(self, seconds):
        """Process and commit until all records are committed, or for at most `seconds`."""
        end = asyncio.get_running_loop().time() + seconds
        while any(offset < RECORDS for offset in self.tracker.confirmed().values()):
            await self.commit()
            await asyncio.sleep(self.cluster.rng.random() * 0.01)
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


async def new_member(cluster, tps=TPS):
    """Return a Member whose initial commits are confirmed, so that its records can start."""
    member = Member(cluster, tps)
    await member.outbox.commit(lambda: {})
    for tp, commit in member.tracker.commits().items():
        member.tracker.confirm(tp, commit)
    return member


def run(scenario):
    asyncio.run(asyncio.wait_for(scenario(), 20))


@pytest.mark.parametrize("seed", range(8))
def test_output_is_exactly_once_across_rebalances(seed):
    async def scenario():
        failing = {"%d-%d" % (partition, random.Random(seed).randrange(RECORDS)) for partition in (0, 1)}
        cluster = Cluster(seed, failing)
        is_done = False
        cluster.producer.is_slow = bool(seed % 3)
        while not is_done:
            member = Member(cluster)
            await member.process(cluster.rng.uniform(0.03, 0.1))
            await member.end(cluster.rng.random() < 0.5)
            is_done = all(tp in cluster.offsets and cluster.offsets[tp].offset == RECORDS for tp in TPS)
        assert not cluster.fatal_errors
        counts = collections.Counter(cluster.output)
        assert set(counts.values()) == {1} and len(counts) == 2 * RECORDS

    run(scenario)


def test_cancelled_commit_is_not_repeated():
    async def scenario():
        cluster = Cluster(1)
        member = await new_member(cluster, TPS[:1])
        consumer = SimpleNamespace(auto_commit_interval_ms=1)
        offsets = mock.Mock(metadata=mock.Mock(tagged=lambda tp, offset, metadata, limit: metadata))
        group = SimpleNamespace(name="g", offsets=offsets)
        errors = RecurringErrors("g", is_outage=lambda: False)
        context = SimpleNamespace(consumer=consumer, group=group, tracker=member.tracker, errors=errors)
        committer = TransactionalCommitter(context, member.outbox)
        # With Windows' coarse timers, the key's next record could finish before the commit.
        member.start = lambda: None
        await asyncio.ensure_future(member.handle(member.tracker.take(0.0)[:1]))
        committer.wake()
        running = asyncio.ensure_future(committer.run(lambda: None))
        while cluster.producer.current is None or cluster.producer.current.state != "ending":
            await asyncio.sleep(0)
        running.cancel()
        await asyncio.wait([running])
        await committer.commit_final()
        assert cluster.output == ["0-0"] and cluster.offsets[TPS[0]].offset == 1
        await member.end(is_graceful=True)

    run(scenario)


def test_commit_during_close_does_not_store_the_offsets_of_aborted_output():
    async def scenario():
        cluster = Cluster(1)
        member = await new_member(cluster, TPS[:1])
        member.start = lambda: None
        await asyncio.ensure_future(member.handle(member.tracker.take(0.0)[:1]))
        transaction = cluster.producer.current
        closing = asyncio.ensure_future(member.outbox.close())
        while transaction.state == "open":
            await asyncio.sleep(0)
        await member.commit()
        await closing
        assert (cluster.output, cluster.offsets) == ([], {})

    run(scenario)


def test_partly_revoked_batch_is_a_fatal_error_and_commits_nothing():
    async def scenario():
        cluster = Cluster(2)
        member = await new_member(cluster)
        tasks = member.tracker.take(0.0)
        both = [next(task for task in tasks if task.tp == tp) for tp in TPS]
        await asyncio.ensure_future(member.handle(both))
        revoked = member.tracker.of([TPS[0]])
        member.tracker.close(revoked)
        member.tracker.drop(revoked)
        await member.commit()
        assert len(cluster.fatal_errors) == 1 and "partitions of a batch" in str(cluster.fatal_errors[0])
        await member.commit()
        assert cluster.output == [] and cluster.offsets == {}
        await member.end(is_graceful=False)

    run(scenario)


def test_revocation_cancels_pending_send():
    async def scenario():
        cluster = Cluster(3)
        member = await new_member(cluster)
        member.start()
        await until(lambda: member.outbox._sent, interval=0.001)
        tps = member.tracker.of(TPS)
        member.tracker.close(tps)
        member.tracker.drop(tps)
        await member.commit()
        await asyncio.wait(member.jobs, timeout=5)
        assert all(job.done() for job in member.jobs) and cluster.output == []
        await member.end(is_graceful=False)

    run(scenario)


def test_fencing_is_reported_once():
    async def scenario():
        cluster = Cluster(4)
        cluster.producer.is_fenced = True
        member = await new_member(cluster)
        member.start()
        await until(lambda: cluster.fatal_errors, interval=0.001)
        await asyncio.sleep(0.05)
        assert len(cluster.fatal_errors) == 1
        await member.end(is_graceful=True)
        assert cluster.output == []

    run(scenario)


def test_missing_output_topic_does_not_block_other_output():
    async def scenario():
        cluster = Cluster(5)
        member = await new_member(cluster)
        (task, other) = member.tracker.take(0.0)[:2]
        with pytest.raises(UnknownTopicError):
            await member.outbox.send([task], [Message("missing", "x")])
        await asyncio.ensure_future(member.handle([other]))
        await member.commit()
        assert cluster.output == [other.record or "%d-%d" % (other.tp[1], other.offset)]
        await member.end(is_graceful=False)

    run(scenario)


async def resend_with_errors(name, times):
    """Send a message, abort its transaction, and fail `times` resends with the error `name`. Return the Cluster."""
    cluster = Cluster(6)
    outcomes = [None] + [errors.exception(errors.named(name).code)] * times
    member = await new_member(cluster)
    produce = cluster.producer.produce

    def produce_or_fail(topic, message, *others):
        error = outcomes.pop(0) if outcomes else None
        if error is None:
            return produce(topic, message, *others)
        cluster.producer.current.sent.append(None)
        sending = asyncio.get_running_loop().create_future()
        sending.set_exception(ProduceError(topic, 0, error))
        return sending

    def abort():
        raise TransactionAbortedError("the group rebalances")

    cluster.producer.produce = produce_or_fail
    await asyncio.ensure_future(member.handle(member.tracker.take(0.0)[:1]))
    with pytest.raises(TransactionAbortedError):
        await member.outbox.commit(abort)
    while not (cluster.output or cluster.fatal_errors):
        await member.commit()
        await asyncio.sleep(0.001)
    await member.end(is_graceful=False)
    return cluster


def test_broker_error_on_resend_is_retried():
    async def scenario():
        cluster = await resend_with_errors("UNKNOWN_SERVER_ERROR", 5)
        assert cluster.output == ["0-0"] and not cluster.fatal_errors

    run(scenario)


@pytest.mark.parametrize("name, seconds", [("UNKNOWN_SERVER_ERROR", 0.1), ("MESSAGE_TOO_LARGE", 1000)])
def test_permanent_error_on_resend_stops_processing(name, seconds, monkeypatch):
    monkeypatch.setattr(transactional_output, "REFUSED_SECONDS", seconds)

    async def scenario():
        cluster = await resend_with_errors(name, 10**5)
        assert cluster.output == [] and cluster.fatal_errors[0].cause.name == name

    run(scenario)
