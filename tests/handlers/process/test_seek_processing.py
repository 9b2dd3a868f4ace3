"""Seeks under process()."""

import asyncio
import contextlib
import random

import pytest

import kiel
from tests.clients.consumers.test_consumer_py3 import run
from tests.support import ranges, seek_handlers
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.seek_handlers import Handler, either_committer, handled_by_successor
from tests.support.waiting import until

connect = ranges.connect
long_transactions = seek_handlers.long_transactions


@either_committer
@pytest.mark.parametrize("ending", ["close", "pause", "cancel", "drain", "callback"])
def test_rewind_survives_a_restart(cluster, connect, transactional_id, ending):
    async def main():
        cluster.produce_many("parts", range(5))
        handler = Handler([4] if ending == "drain" else [])
        async with await connect(autocommit=False) as consumer:
            processing = consumer.process(handler, transactional_id=transactional_id)
            await until(lambda: 4 in handler.started)
            consumer.pause("parts")
            if ending in ("drain", "callback"):
                await seek_in_rebalance(consumer, handler)
            else:
                consumer.seek("parts", 0, 2)
            if ending == "pause":
                await asyncio.sleep(5)
            elif ending == "cancel":
                processing.cancel()
                await asyncio.wait([processing])
                assert consumer.position("parts", 0) == 2
        await asyncio.wait([processing])
        assert await handled_by_successor(connect) == [2, 3, 4]

    async def seek_in_rebalance(consumer, handler):
        if ending == "callback":
            consumer.pre_rebalance_callback = lambda *_: consumer.seek("parts", 0, 2)
        async with await connect(autocommit=False) as other:
            if ending == "drain":
                await asyncio.sleep(4)  # A heartbeat reports the rebalance.
                consumer.seek("parts", 0, 2)
                handler.blocked = ()
            await until(lambda: other.allocation["parts"])
            consumer.pre_rebalance_callback = None

    run(main())


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("seconds", [None, 0, 5])
def test_seek_of_a_partition_that_never_starts_is_committed(cluster, connect, seconds, autocommit):
    async def main():
        cluster.produce_many("parts", range(5))
        await handled_by_successor(connect)
        async with await connect(autocommit=autocommit) as consumer:
            consumer.pause("parts")
            await consumer.wait_until_ready()
            processing = consumer.process(Handler())
            consumer.seek("parts", 0, 3)
            if seconds is not None:
                await asyncio.sleep(seconds)
        await processing
        assert await handled_by_successor(connect) == [3, 4]

    run(main())


async def leave_first_record_unfinished(connect):
    def handle(record):
        started.append(record.value)
        if record.value == 0:
            raise kiel.Retry(after_ms=3000)

    started = []
    async with await connect() as consumer:
        consumer.stop_at("parts", {0: 3}).add_done_callback(lambda done: done.exception())
        processing = consumer.process(handle)
        await until(lambda: 2 in started)
    await processing


@pytest.mark.parametrize(
    "callback",
    [
        lambda consumer, old, new: consumer.seek_to_beginning("parts"),
        lambda consumer, old, new: dict.fromkeys(new, 0),
    ],
)
def test_restored_offset_repeats_no_finished_record(cluster, connect, logbook, callback):
    async def main():
        cluster.produce_many("parts", range(3))
        await leave_first_record_unfinished(connect)
        assert await handled_by_successor(connect, post_rebalance_callback=callback) == [0]

    run(main())
    logbook.allow("retrying")


def test_seek_to_the_current_position_repeats_no_finished_record(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(3))
        await leave_first_record_unfinished(connect)
        handler = Handler()
        async with await connect(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            consumer.seek("parts", 0, consumer.position("parts", 0))
            processing = consumer.process(handler)
            await consumer.stop_at("parts")
        await processing
        assert handler.started == [0]

    run(main())
    logbook.allow("retrying")


def test_reset_corrects_a_seek_beyond_the_end(cluster, connect, logbook):
    async def main():
        async with await connect(auto_offset_reset="latest") as consumer:
            processing = consumer.process(Handler())
            await consumer.wait_until_ready()
            consumer.seek("parts", 0, 1000)
            await until(lambda: consumer.position("parts", 0) == 0)
        await processing
        cluster.produce_many("parts", range(2))
        assert await handled_by_successor(connect, auto_offset_reset="latest") == [0, 1]

    run(main())
    logbook.expect("1000")


def test_cancelled_start_keeps_an_explicit_commit_that_followed_a_seek(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(5))
        async with await connect(autocommit=False) as consumer:
            await consumer.seek_to_beginning("parts")
            assert await consumer.consume("parts", max_records=3) == [0, 1, 2]
            await consumer.commit_offsets({"parts": {0: 3}})
            processing = consumer.process(Handler())
            await asyncio.sleep(0)
            processing.cancel()
            await asyncio.wait([processing])
        assert await handled_by_successor(connect) == [3, 4]

    run(main())


@either_committer
@pytest.mark.parametrize("moment", ["closing", "cancelled", "callback"])
@pytest.mark.parametrize(
    "targets, expected", [([3], range(3, 10)), ([3, 5], range(5, 10)), ([8, 3, 1], range(1, 10)), ([0], range(5, 10))]
)
def test_seek_neither_skips_nor_repeats_earlier_records(
    cluster, connect, logbook, transactional_id, moment, targets, expected
):
    def handle(record):
        if record.value == 0:
            raise kiel.Retry(after_ms=1000)
        finished.append(record.value)

    async def seek(consumer, *_):
        for target in targets:
            consumer.seek("parts", 0, target)

    async def main():
        cluster.produce_many("parts", range(5))
        async with await connect() as consumer:
            processing = consumer.process(handle, transactional_id=transactional_id, max_attempts=100)
            await until(lambda: len(finished) == 4)
            consumer.pause("parts")
            cluster.produce_many("parts", range(5, 10))
            finished.clear()
            if moment == "cancelled":
                processing.cancel()
                # The final commit is then in flight.
                for _ in range(8):
                    await asyncio.sleep(0)
                assert not processing.done()
            if moment == "callback":
                consumer.pre_rebalance_callback = seek
            else:
                await seek(consumer)
            if moment == "cancelled":
                await asyncio.wait([processing])
        await asyncio.wait([processing])
        assert sorted(finished + await handled_by_successor(connect)) == [0, *expected]

    finished = []
    run(main())
    logbook.allow("retrying")


def test_skipping_the_first_unfinished_record_repeats_no_finished_one(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(4))
        await leave_first_record_unfinished(connect)
        handler = Handler()
        async with await connect(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            consumer.seek("parts", 0, 1)
            processing = consumer.process(handler)
            await consumer.stop_at("parts")
        await processing
        assert handler.started == [3]

    run(main())
    logbook.allow("retrying")


def test_reset_corrects_a_seek_beyond_the_end_during_a_rewind(cluster, connect, logbook):
    def handle(record):
        if record.value == 0:
            raise kiel.Retry(after_ms=1000)
        finished.append(record.value)

    async def main():
        async with await connect(auto_offset_reset="latest") as consumer:
            processing = consumer.process(handle, max_attempts=100)
            await consumer.wait_until_ready()
            cluster.produce_many("parts", range(3))
            await until(lambda: len(finished) == 2)
            consumer.seek("parts", 0, 2)
            consumer.seek("parts", 0, 1000)
            await asyncio.sleep(5)
            cluster.produce_many("parts", [3])
            await until(lambda: 3 in finished)
        await processing
        assert finished == [1, 2, 3]

    finished = []
    run(main())
    logbook.expect("1000")
    logbook.allow("retrying")


@pytest.mark.parametrize("iterations", range(4))
@pytest.mark.parametrize("step", [-1, 0, 1])
@pytest.mark.parametrize("earlier", [0, 2])
def test_relative_seek_keeps_the_records_that_the_position_counts(cluster, connect, iterations, step, earlier):
    async def main():
        cluster.produce_many("parts", range(10))
        handler = Handler()
        async with await connect(max_poll_records=2) as consumer:
            await consumer.wait_until_ready()
            processing = consumer.process(handler)
            while consumer.position("parts", 0) <= earlier:
                await asyncio.sleep(0)
            for _ in range(iterations):
                await asyncio.sleep(0)
            position = consumer.position("parts", 0)
            consumer.seek("parts", 0, min(position + step, 10))
            await asyncio.sleep(3)
            await consumer.stop_at("parts")
        await processing
        assert set(handler.started) == set(range(10)) - set(range(position, position + step))

    run(main())


def test_handlers_that_repeat_a_seek_share_one_rewind(cluster, connect):
    async def main():
        def handle(record):
            if record.value < 100:
                consumer.seek("parts", 0, 100)

        cluster.produce_many("parts", range(120))
        async with await connect() as consumer:
            cluster.track_requests()
            processing = consumer.process(handle, ordering="partition")
            await consumer.stop_at("parts")
        await processing
        assert len(cluster.requests("offset_commit")) < 20

    run(main())


def test_invalid_seek_without_a_reset_policy_is_not_committed(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(3))
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.set_offsets("g", {"parts": {0: 0, 1: 0}})
        handler = Handler()
        async with await connect(auto_offset_reset="none", max_wait_time=5000) as consumer:
            processing = consumer.process(handler)
            await until(lambda: 2 in handler.started)
            consumer.seek("parts", 0, 1000)
            with pytest.raises(kiel.NoOffsetsError):
                await processing
            assert (await consumer.committed("parts"))[0] == 3

    run(main())
    logbook.expect("process() stopped with an error")


def test_seek_below_the_log_start_loses_no_buffered_record(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(6))
        cluster.delete_records("parts", 0, 2)
        handler = Handler([2])
        async with await connect(auto_offset_reset="latest") as consumer:
            await consumer.seek_to_beginning("parts")
            processing = consumer.process(handler, concurrency=1)
            await until(lambda: handler.started)
            consumer.seek("parts", 0, 0)
            await until(logbook.lines)
            handler.blocked = ()
            await until(lambda: 5 in handler.started)
        await processing
        assert handler.started == [2, 3, 4, 5]

    run(main())
    logbook.expect("is out of range")


@either_committer
@pytest.mark.parametrize("method", ["seek_to_beginning", "seek_to_end"])
def test_seek_and_return_disturbs_no_handler(cluster, connect, method, transactional_id):
    async def main():
        cluster.produce_many("parts", range(1500))
        handler = Handler([1])
        async with await connect() as consumer:
            processing = consumer.process(
                handler, ordering="partition", concurrency=1, transactional_id=transactional_id
            )
            await until(lambda: 1 in handler.started)
            await asyncio.sleep(2)
            position = consumer.position("parts", 0)
            assert position < 1500
            await getattr(consumer, method)("parts")
            consumer.seek("parts", 0, position)
            await asyncio.sleep(4)
            handler.blocked = ()
            await consumer.stop_at("parts")
        await processing
        assert handler.started == list(range(1500))

    run(main())


@either_committer
@pytest.mark.parametrize("sequel, start", [("return", 2), ("return and close", 2), ("reset", 2), ("reset", 4)])
def test_later_move_does_not_skip_what_a_rewind_has_unbuffered(
    cluster, connect, logbook, transactional_id, sequel, start
):
    def handle(record):
        if record.value in failing:
            raise kiel.Retry(after_ms=1000)
        finished.append(record.value)

    async def main():
        cluster.produce_many("parts", range(8))
        async with await connect(auto_offset_reset="latest") as consumer:
            await consumer.seek_to_beginning("parts")
            processing = consumer.process(handle, transactional_id=transactional_id, max_attempts=100)
            await until(lambda: len(finished) == 6)
            consumer.pause("parts")
            await asyncio.sleep(2)
            cluster.delete_records("parts", 0, start)
            consumer.seek("parts", 0, 0)
            await asyncio.sleep(2)
            failing.clear()
            if sequel != "reset":
                consumer.seek("parts", 0, 8)
            if sequel != "return and close":
                consumer.resume("parts")
                await until(lambda: 5 in finished)
        await processing
        assert sorted(finished + await handled_by_successor(connect)) == list(range(8))

    failing = {3, 5}
    finished = []
    run(main())
    logbook.allow("retrying")
    logbook.allow("is out of range")


@pytest.mark.parametrize("policy", ["latest", "none"])
def test_invalid_seek_during_a_reread_follows_the_reset_policy(cluster, connect, logbook, policy):
    def handle(record):
        if record.value == 3:
            raise kiel.Retry(after_ms=600000)
        finished.append(record.value)

    async def main():
        cluster.produce_many("parts", range(6))
        cluster.delete_records("parts", 0, 1)
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.set_offsets("g", {"parts": {0: 1, 1: 0}})
        async with await connect(auto_offset_reset=policy) as consumer:
            processing = consumer.process(handle)
            await until(lambda: len(finished) == 4)
            consumer.pause("parts")
            consumer.seek("parts", 0, 5)
            await asyncio.sleep(3)
            consumer.seek("parts", 0, 0)
            consumer.resume("parts")
            await asyncio.sleep(3)
        await asyncio.wait([processing])
        assert isinstance(processing.exception(), kiel.NoOffsetsError) == (policy == "none")
        assert finished == [1, 2, 4, 5]

    finished = []
    run(main())
    logbook.expect("is out of range")
    logbook.allow("retrying")


@pytest.mark.parametrize("policy", ["latest", "earliest"])
def test_close_commits_no_seek_beyond_the_end(cluster, connect, policy):
    async def main():
        cluster.produce_many("parts", range(3))
        handler = Handler()
        async with await connect(auto_offset_reset=policy) as consumer:
            await consumer.seek_to_beginning("parts")
            processing = consumer.process(handler)
            await until(lambda: 2 in handler.started)
            consumer.seek("parts", 0, 1000)
        await processing
        cluster.produce_many("parts", [3])
        assert await handled_by_successor(connect, auto_offset_reset=policy) == [3]

    run(main())


def test_rewind_gives_handlers_as_long_as_a_fetch_waits(cluster, connect):
    async def handle(record):
        started.append(record.value)
        await asyncio.sleep(2)

    async def main():
        cluster.produce_many("parts", range(2))
        async with await connect(max_wait_time=5000) as consumer:
            processing = consumer.process(handle)
            await until(lambda: len(started) == 2)
            consumer.seek("parts", 0, 1)
            await until(lambda: len(started) > 2)
        await processing
        assert started == [0, 1, 1]

    started = []
    run(main())


def test_seek_while_the_event_loop_is_stopped(cluster, connect):
    async def start():
        cluster.produce_many("parts", range(2))
        consumer = await connect()
        processing = consumer.process(handler)
        await until(lambda: len(handler.started) == 2)
        return consumer, processing

    async def finish():
        await until(lambda: len(handler.started) == 4)
        await consumer.close()
        await processing

    handler = Handler()
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        asyncio.set_event_loop(loop)
        consumer, processing = loop.run_until_complete(start())
        consumer.seek("parts", 0, 0)
        loop.run_until_complete(finish())
        asyncio.set_event_loop(None)
    assert handler.started == [0, 1, 0, 1]


@either_committer
@pytest.mark.parametrize("seed", range(5))
def test_successor_gets_exactly_the_unfinished_and_rewound_records(cluster, connect, logbook, transactional_id, seed):
    def handle(record):
        if record.value in failing:
            raise kiel.Retry(after_ms=1000)
        finished.append(record.value)

    async def main():
        cluster.produce_many("parts", range(20))
        async with await connect() as consumer:
            processing = consumer.process(handle, transactional_id=transactional_id, max_attempts=100)
            await until(lambda: len(finished) == 16)
            consumer.pause("parts")
            for target in targets:
                consumer.seek("parts", 0, target)
                await asyncio.sleep(2)
        await processing
        assert await handled_by_successor(connect) == sorted({*failing, *range(targets[-1], 20)})

    choices = random.Random(seed)
    failing = choices.sample(range(20), 4)
    targets = [choices.randrange(5, 20) for _ in range(2)]
    finished = []
    run(main())
    logbook.allow("retrying")


def test_rewind_cancels_handlers_and_names_the_seek(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(3))
        handler = Handler([2])
        async with await connect() as consumer:
            processing = consumer.process(handler, concurrency=1)
            await until(lambda: 2 in handler.started)
            await consumer.seek_to_beginning("parts")
            await until(lambda: len(handler.started) == 6)
            handler.blocked = ()
        await processing
        assert handler.started == [0, 1, 2] * 2

    run(main())
    logbook.expect("a seek has rewound their partitions")


@pytest.mark.parametrize(
    "log_start, name, first", [(0, "auto_offset_reset", 0), (2, "auto_offset_reset", 6), (2, "out_of_range_reset", 6)]
)
def test_rewind_with_a_full_buffer_survives_a_restart_if_it_is_valid(cluster, connect, logbook, log_start, name, first):
    async def main():
        cluster.produce_many("parts", range(1500))
        handler = Handler([5])
        async with await connect(**{name: "latest"}) as consumer:
            await consumer.seek_to_beginning("parts")
            processing = consumer.process(handler, concurrency=1)
            await until(lambda: 5 in handler.started)
            await asyncio.sleep(2)
            cluster.delete_records("parts", 0, log_start)
            consumer.seek("parts", 0, 0)
            handler.blocked = ()
        await processing
        assert await handled_by_successor(connect, **{name: "latest"}) == list(range(first, 1500))

    run(main())
    if log_start:
        logbook.expect("it is out of range")


def test_rewind_redoes_the_output_that_it_aborts(cluster, connect, logbook):
    async def main():
        async def copy(record):
            if record.value == 0 and 0 not in copied:
                await until(lambda: cluster.values("events") == [1, 2], 30)
            copied.append(record.value)
            return kiel.Message("events", record.value)

        copied = []
        cluster.produce_many("parts", range(3))
        async with await connect(auto_commit_interval_ms=5000) as consumer:
            processing = consumer.process(copy, transactional_id="id")
            await until(lambda: len(copied) == 3, 30)
            consumer.seek("parts", 0, 2)
            await until(lambda: copied.count(2) == 2, 30)
        await processing
        assert cluster.values("events") == [1, 2, 0, 2]

    run(main())
    logbook.expect("the transaction was aborted")


@pytest.mark.parametrize("rejects", [False, True])
def test_rewind_that_aborts_no_earlier_output_replays_no_skipped_record(cluster, connect, logbook, rejects):
    def handler(record):
        started.append(record.value)
        if rejects:
            raise kiel.Reject("invalid")
        return kiel.Message("events", record.value)

    async def main():
        async with await connect(auto_commit_interval_ms=5000) as consumer:
            processing = consumer.process(handler, transactional_id="id")
            await consumer.wait_until_ready()
            await asyncio.sleep(2)
            consumer.pause("parts")
            cluster.produce_many("parts", range(10))
            consumer.seek("parts", 0, 9)
            consumer.resume("parts")
            await asyncio.sleep(1.5)
            consumer.seek("parts", 0, 8)
            await until(lambda: started.count(9) == 2, 30)
        await processing
        assert started == [9, 8, 9]

    started = []
    run(main())
    logbook.expect("the transaction was aborted")
    logbook.allow("dead-letter")


def test_forward_seek_costs_close_no_offset_fetch(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(2))
        handler = Handler()
        async with await connect() as consumer:
            processing = consumer.process(handler)
            await until(lambda: 1 in handler.started)
            consumer.seek("parts", 0, 5)
            cluster.track_requests()
        await processing
        assert cluster.requests("offset_fetch") == []

    run(main())


def test_unanswered_commit_of_a_rewind_does_not_fail_close(cluster, connect, logbook):
    async def main():
        cluster.set_coordinator("group", "g", 1)
        cluster.produce_many("parts", range(2))
        handler = Handler()
        async with InterceptingProxy(cluster.brokers[0], ["offset_fetch"]) as proxy:
            consumer = await connect(address_map=proxy.address_map)
            processing = consumer.process(handler)
            await consumer.stop_at("parts")
            consumer.seek("parts", 0, 0)
            proxy.hooks["offset_fetch"] = lambda request, forward: asyncio.Future()
            await consumer.close(timeout_ms=10000)
            await processing

    run(main())
    logbook.expect("timed out, so the next owner may not apply it")


def test_commit_of_a_rewind_outwaits_a_long_fetch(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(2))
        handler = Handler()
        async with await connect(auto_offset_reset="latest", max_wait_time=10000) as consumer:
            await consumer.seek_to_beginning("parts")
            processing = consumer.process(handler)
            await until(lambda: 1 in handler.started, 30)
            consumer.pause("parts")
            consumer.seek("parts", 0, 0)
        await processing
        assert await handled_by_successor(connect) == [0, 1]

    run(main())


def test_seek_in_the_assignment_callback_is_no_rewind(cluster, connect, logbook):
    def restore(consumer, old, new):
        consumer.pause("parts")
        consumer.seek("parts", 0, 1)

    async def main():
        cluster.produce_many("parts", range(3))
        await leave_first_record_unfinished(connect)
        consumer = kiel.ManagedConsumer(cluster.brokers, "g", ["parts"], post_rebalance_callback=restore)
        processing = consumer.process(Handler())
        await asyncio.sleep(5)
        assert consumer.position("parts", 0) == 1
        await consumer.close()
        await processing
        assert await handled_by_successor(connect) == [0]

    run(main())
    logbook.allow("retrying")


def test_seek_to_the_current_position_keeps_prefetched_records(cluster, connect):
    async def main():
        handler = Handler()
        async with await connect() as consumer:
            await consumer.wait_until_ready()
            processing = consumer.process(handler)
            await asyncio.sleep(2)
            cluster.produce_many("parts", range(400))
            while consumer.position("parts", 0) == 0:
                await asyncio.sleep(0)
            position = consumer.position("parts", 0)
            assert position < 400
            # Only the consumer has the records now.
            cluster.delete_records("parts", 0, 400)
            consumer.seek("parts", 0, position)
            await until(lambda: 399 in handler.started)
        await processing
        assert handler.started == list(range(400))

    run(main())


def test_pending_rewind_is_committed_at_the_offset_of_its_reset(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(5))
        async with await connect() as consumer:
            processing = consumer.process(Handler())
            await cluster.caught_up("g", ["parts"])
            cluster.delete_records("parts", 0, 2)
            consumer.seek("parts", 0, 0)
            while consumer.position("parts", 0) in (0, None):
                await asyncio.sleep(0)
            consumer.pause("parts")
        await processing
        assert await handled_by_successor(connect, auto_offset_reset="none") == [2, 3, 4]

    run(main())
    logbook.expect("is out of range")


@either_committer
@pytest.mark.parametrize("autocommit", [True, False])
def test_forward_seek_between_two_calls_survives_a_restart(cluster, connect, transactional_id, autocommit):
    async def main():
        cluster.produce_many("parts", range(6))
        handler = Handler([1])
        options = dict(transactional_id=transactional_id, ordering="partition")
        async with await connect(autocommit=autocommit) as consumer:
            processing = consumer.process(handler, **options)
            await until(lambda: 1 in handler.started)
            processing.cancel()
            await asyncio.wait([processing])
            consumer.seek("parts", 0, 5)
            processing = consumer.process(handler, **options)
            await until(lambda: 5 in handler.started)
        await processing
        assert handler.started == [0, 1, 5]
        assert await handled_by_successor(connect) == []

    run(main())
