"""A rewind under process() repeats the records from its target on, and neither loses nor repeats an earlier one."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.handlers.process import context
from kiel.handlers.tracker.partition_state import MAX_STARTS
from kiel.testing.state.errors import codes
from tests.clients.consumers.test_consumer_py3 import run
from tests.support import ranges, seek_handlers
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.seek_handlers import Handler, either_committer, handled_by_successor
from tests.support.waiting import until

connect = ranges.connect
long_transactions = seek_handlers.long_transactions


class Copier(Handler):
    async def __call__(self, record):
        await super().__call__(record)
        return kiel.Message("events", record.value)

    async def batch(self, records):
        return [await self(record) for record in records]


class OffsetCommits:
    """A proxy hook for TxnOffsetCommit. ``held`` counts the requests that have had to wait."""

    def __init__(self):
        self.holds = False
        self.aborts = False
        self.held = 0

    async def __call__(self, request, forward):
        self.held += self.holds
        await until(lambda: not self.holds, 30)
        response = await forward()
        if self.aborts:
            response.topics[0].partitions[0].error_code = codes.TRANSACTION_ABORTABLE
        return response


@contextlib.asynccontextmanager
async def intercepted(cluster, connect, **settings):
    """Yield a consumer and its OffsetCommits."""
    commits = OffsetCommits()
    async with InterceptingProxy(cluster.brokers[0], ["txn_offset_commit"]) as proxy:
        proxy.hooks["txn_offset_commit"] = commits
        async with await connect(address_map=proxy.address_map, **settings) as consumer:
            yield consumer, commits


@contextlib.asynccontextmanager
async def copied_without_commit(connect, count, batch_size, **options):
    """Yield a consumer whose open transaction has the output of `count` records. Then finish the topic."""
    copier = Copier()
    async with await connect(auto_commit_interval_ms=4000, max_wait_time=200) as consumer:
        handler = copier.batch if batch_size else copier
        processing = consumer.process(handler, transactional_id="id", batch_size=batch_size, **options)
        await until(lambda: len(copier.started) == count, 30)
        await asyncio.sleep(0.1)
        yield consumer
        await consumer.stop_at("parts")
    await processing


async def rewind(consumer, offset, partition=0):
    """Return once process() has received the record at `offset` again."""
    consumer.seek("parts", partition, offset)
    await until(lambda: consumer.position("parts", partition) != offset)


def test_rewinds_of_two_partitions_lose_no_output(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(5), partition=0)
        cluster.produce_many("parts", range(5, 10), partition=1)
        async with copied_without_commit(connect, 10, None) as consumer:
            await rewind(consumer, 4)
            await asyncio.sleep(4.5)
            await rewind(consumer, 4, partition=1)
        assert sorted(cluster.values("events")) == list(range(10))

    run(main())
    logbook.expect("the transaction was aborted")


@pytest.mark.parametrize("target", [0, 3])
def test_rewind_of_all_partitions_of_a_batch_writes_no_output_twice(cluster, connect, logbook, target):
    async def main():
        cluster.produce_many("parts", range(5), partition=0)
        cluster.produce_many("parts", range(5, 10), partition=1)
        async with copied_without_commit(connect, 10, 10) as consumer:
            await asyncio.gather(rewind(consumer, target), rewind(consumer, target, partition=1))
        assert sorted(cluster.values("events")) == list(range(10))

    run(main())
    logbook.expect("the transaction was aborted")


def test_seek_ends_the_replay_of_output_that_was_being_committed(cluster, connect, monkeypatch):
    async def main():
        cluster.produce_many("parts", range(30), partition=0)
        copier = Copier()
        async with intercepted(cluster, connect, auto_commit_interval_ms=4000) as (consumer, commits):
            processing = consumer.process(copier, transactional_id="id", concurrency=1)
            await until(lambda: len(copier.started) == 30, 30)
            commits.holds = True
            await until(lambda: commits.held, 30)
            await rewind(consumer, 0)
            assert consumer.position("parts", 0) < 30
            consumer.seek("parts", 0, 30)
            assert consumer.position("parts", 0) == 30
            commits.holds = False
        await processing
        assert cluster.values("events")[:30] == list(range(30))

    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 8)
    run(main())


@pytest.mark.parametrize(
    "outcome, repeats", [("commits", [4]), ("aborts", [4]), ("aborts until process() has ended", [])]
)
def test_rewind_during_a_commit_loses_no_output(cluster, connect, logbook, outcome, repeats):
    async def main():
        cluster.produce_many("parts", range(5))
        copier = Copier(blocked=range(5))
        async with intercepted(cluster, connect) as (consumer, commits):
            options = dict(transactional_id="id", batch_size=5)
            processing = consumer.process(copier.batch, **options)
            await until(lambda: copier.started)
            await asyncio.sleep(2)
            commits.holds = True
            copier.blocked = ()
            await until(lambda: commits.held)
            await rewind(consumer, 4)
            commits.aborts = outcome != "commits"
            commits.holds = False
            await asyncio.sleep(1)
            if outcome == "aborts until process() has ended":
                processing.cancel()
                await asyncio.wait([processing])
                processing = consumer.process(copier.batch, **options)
            commits.aborts = False
            await consumer.stop_at("parts")
        await processing
        assert cluster.values("events") == [*range(5), *repeats]

    run(main())
    logbook.allow("transaction")


@pytest.mark.parametrize("rejects", [False, True])
def test_rewind_aborts_the_output_of_an_unfinished_record(cluster, connect, logbook, rejects):
    def handle(record):
        if record.value == 1:
            return None
        if rejects:
            raise kiel.Reject("invalid")
        return kiel.Message("events", record.value)

    async def main():
        async def hold(request, forward):
            await rewound.wait()
            return await forward()

        rewound = asyncio.Event()
        cluster.produce_many("parts", range(2))
        async with InterceptingProxy(cluster.brokers[0], ["produce"]) as proxy:
            proxy.hooks["produce"] = hold
            async with await connect(address_map=proxy.address_map) as consumer:
                processing = consumer.process(handle, transactional_id="id", dead_letter_topic="events")
                await until(lambda: proxy.seen["produce"])
                await rewind(consumer, 1)
                rewound.set()
                await consumer.stop_at("parts")
            await processing
        assert cluster.values("events") == [0]

    run(main())
    logbook.expect("the transaction was aborted")
    logbook.allow("dead-letter")


def test_rewinds_do_not_start_poison_pill_isolation(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(4))
        copier = Copier(blocked=[2, 3])
        async with await connect(auto_commit_interval_ms=3000) as consumer:
            processing = consumer.process(copier, transactional_id="id")
            for count in range(1, MAX_STARTS + 3):
                # Isolation would run only one of the blocked records.
                await until(lambda count=count: copier.started.count(3) == count, 20)
                await rewind(consumer, 1)
        await processing

    run(main())
    logbook.expect("a seek has rewound their partitions")
    logbook.expect("the transaction was aborted")


@either_committer
def test_second_rewind_skips_no_unfinished_record(cluster, connect, logbook, transactional_id):
    async def main():
        cluster.produce_many("parts", range(6))
        handler = Handler(blocked=[1])
        async with await connect() as consumer:
            processing = consumer.process(handler, transactional_id=transactional_id)
            await until(lambda: 5 in handler.started)
            consumer.seek("parts", 0, 5)
            while not logbook.lines():
                await asyncio.sleep(0)
            consumer.seek("parts", 0, 4)
            handler.blocked = ()
            await until(lambda: handler.started.count(4) == 2)
        await processing
        assert [each for each in handler.started if each < 4] == [0, 1, 2, 3, 1]

    run(main())
    logbook.expect("a seek has rewound their partitions")


def test_rewind_rereads_a_backlog_that_exceeds_the_buffer(cluster, connect, logbook, monkeypatch):
    async def main():
        cluster.produce_many("parts", range(30), key=lambda _: b"busy", partition=0)
        cluster.produce_many("parts", [30, 31], partition=0)
        copier = Copier(blocked=[0])
        async with await connect() as consumer:
            processing = consumer.process(copier, transactional_id="id", concurrency=2)
            await until(lambda: cluster.values("events") == [30, 31])
            await rewind(consumer, 31)
            await until(logbook.lines)
            copier.blocked = ()
            await consumer.stop_at("parts")
        await processing
        assert sorted(cluster.values("events")) == [*range(32), 31]

    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 8)
    run(main())
    logbook.expect("a seek has rewound their partitions")


@either_committer
def test_restart_does_not_repeat_a_finished_replay(cluster, connect, transactional_id):
    async def main():
        cluster.produce_many("parts", range(3))
        handler = Handler()
        async with await connect() as consumer:
            processing = consumer.process(handler, transactional_id=transactional_id)
            await until(lambda: len(handler.started) == 3)
            consumer.seek("parts", 0, 1)
            await until(lambda: len(handler.started) == 5)
        await processing
        assert await handled_by_successor(connect) == []

    run(main())


def test_stop_at_awaits_the_replay(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(3))
        handler = Handler()
        async with await connect(auto_commit_interval_ms=5000) as consumer:
            processing = consumer.process(handler)
            await cluster.caught_up("g", ["parts"])
            await rewind(consumer, 1)
            await consumer.stop_at("parts")
            assert handler.started == [0, 1, 2, 1, 2]
        await processing

    run(main())


@pytest.mark.parametrize("batch_size", [None, 3])
@pytest.mark.parametrize("target", [0, 3, 4])
def test_rewind_within_a_transaction_writes_no_output_twice(cluster, connect, logbook, batch_size, target):
    async def main():
        cluster.produce_many("parts", range(6))
        async with copied_without_commit(connect, 6, batch_size) as consumer:
            await rewind(consumer, target)
        assert sorted(cluster.values("events")) == list(range(6))

    run(main())
    logbook.expect("the transaction was aborted")


@pytest.mark.parametrize("batch_size", [None, 2])
@pytest.mark.parametrize("second_target", [3, 25, 30, "end"])
def test_second_seek_skips_no_aborted_output(cluster, connect, logbook, monkeypatch, batch_size, second_target):
    async def main():
        cluster.produce_many("parts", range(30), partition=0)
        async with copied_without_commit(connect, 30, batch_size, concurrency=1) as consumer:
            await rewind(consumer, 11)
            # The buffer is full, and no record starts before the next commit.
            assert consumer.position("parts", 0) < 25
            if second_target == "end":
                await consumer.seek_to_end("parts")
            else:
                consumer.seek("parts", 0, second_target)
        assert sorted(cluster.values("events")) == list(range(30))

    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 8)
    run(main())
    logbook.expect("the transaction was aborted")


def test_seek_after_two_rewinds_skips_no_aborted_output(cluster, connect, logbook, monkeypatch):
    async def main():
        cluster.produce_many("parts", range(30), partition=0)
        async with copied_without_commit(connect, 30, None, concurrency=1) as consumer:
            await rewind(consumer, 11)
            await rewind(consumer, 3)
            assert consumer.position("parts", 0) < 30
            await consumer.seek_to_end("parts")
        assert sorted(cluster.values("events")) == list(range(30))

    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 8)
    run(main())
    logbook.expect("the transaction was aborted")


def test_seek_beyond_the_rewound_position_warns_of_the_output_that_it_skips(cluster, connect, logbook, monkeypatch):
    async def main():
        cluster.produce_many("parts", range(30), partition=0)
        async with copied_without_commit(connect, 30, None, concurrency=1) as consumer:
            await rewind(consumer, 11)
            cluster.produce_many("parts", range(30, 40), partition=0)
            consumer.seek("parts", 0, 38)
        assert cluster.values("events") == [*range(10), 38, 39]

    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 8)
    run(main())
    logbook.expect("the transaction was aborted")
    logbook.expect("a seek skips offsets 10 to 29 of parts[0]")


def test_seek_warning_does_not_claim_that_filtered_records_had_output(cluster, connect, logbook, monkeypatch):
    copier = Copier()

    async def copy_first_five(record):
        output = await copier(record)
        return output if record.value < 5 else None

    async def main():
        cluster.produce_many("parts", range(30), partition=0)
        async with await connect(auto_commit_interval_ms=4000, max_wait_time=200) as consumer:
            processing = consumer.process(copy_first_five, transactional_id="id", concurrency=1)
            await until(lambda: len(copier.started) == 30, 30)
            copier.blocked = [0]
            await rewind(consumer, 29)
            await until(lambda: len(copier.started) > 30, 30)
            cluster.produce_many("parts", range(30, 40), partition=0)
            consumer.seek("parts", 0, 38)
            copier.blocked = []
            await consumer.stop_at("parts")
        await processing
        assert cluster.values("events") == list(range(5))

    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", 8)
    run(main())
    logbook.expect("the transaction was aborted")
    logbook.expect("to 28 of parts[0] after a rewind aborted a transaction; if they had uncommitted output")
