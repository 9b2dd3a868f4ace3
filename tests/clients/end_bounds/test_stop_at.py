"""stop_at() with consume(), records(), process() and transactions. The tests that sleep run on the virtual clock."""

import asyncio
import datetime
import time

import pytest
from tornado import gen

import kiel
from kiel.consuming.consume_call import CallArguments
from kiel.consuming.stop_at import PROGRESS_SECONDS
from kiel.consuming.stop_condition import StopCondition
from kiel.runtime import clock
from kiel.web import health
from tests.clients.consumers.test_consumer_py3 import run
from tests.support import ranges
from tests.support.loop import on_loop
from tests.support.ranges import (
    FOREVER_MS,
    drain,
    every_consumer,
    every_group,
    hours,
    produce_ages,
    single,
    transact,
    two_members,
)
from tests.support.waiting import until

connect = ranges.connect


class Utc(datetime.tzinfo):
    def utcoffset(self, when):
        return datetime.timedelta(0)

    dst = utcoffset


@gen.coroutine
def drain_and_close(consumer, done):
    values = yield drain(consumer, done)
    yield consumer.close()
    raise gen.Return(values)


@every_consumer
@on_loop()
def test_each_kind_of_end_bounds_delivery(cluster, connect):
    produce_ages(cluster, 0, 9, 5, 1)
    produce_ages(cluster, 1, 8, 7)
    consumer = yield connect()
    yield consumer.seek_to_beginning("parts")
    for end, expected in ({0: 1}, [9]), (hours(2), [5, 7, 8]), (None, [1]):
        done = consumer.stop_at("parts", end)
        assert (yield drain(consumer, done, timeout_ms=FOREVER_MS)) == expected
    cluster.produce("parts", 0)
    assert (yield consumer.consume("parts")) == []
    done.cancel()
    assert (yield until(lambda: consumer.consume("parts"))) == [0]
    yield consumer.close()


@every_consumer
@on_loop()
def test_empty_and_fully_trimmed_partitions_have_nothing_to_read(cluster, connect):
    cluster.produce_many("parts", [1, 2])
    cluster.delete_records("parts", 0, 2)
    consumer = yield connect()
    assert (yield drain(consumer, timeout_ms=FOREVER_MS)) == []
    yield consumer.close()


@every_consumer
@on_loop()
def test_range_ends_after_markers(cluster, connect):
    producer = yield transact(cluster, 0, "commit", "abort")
    consumer = yield connect()
    yield consumer.seek_to_beginning("parts")
    assert (yield drain(consumer, max_records=1, timeout_ms=FOREVER_MS)) == ["commit"]
    assert consumer.acknowledged["parts"][0] == 4
    yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("connect", ["single", "classic"], indirect=True)
@pytest.mark.parametrize("outcome, expected", [("commit", [4, 5]), ("abort", [4])])
@pytest.mark.parametrize("later_ages", [[], [1]])
@on_loop(90)
def test_time_bound_waits_for_an_open_transaction(cluster, connect, logbook, outcome, expected, later_ages):
    producer = yield transact(cluster, 0)
    transaction = yield producer.transaction().begin()
    yield transaction.produce("parts", 5, partition=0, timestamp=int((time.time() - 5 * 3600) * 1000))
    produce_ages(cluster, 0, 4, *later_ages)
    consumer = yield connect()
    yield consumer.seek_to_beginning("parts")
    draining = drain(consumer, consumer.stop_at("parts", hours(2)))
    yield until(lambda: logbook.lines() or draining.done(), interval=1)
    logbook.expect("an open transaction precedes the end offset")
    yield getattr(transaction, outcome)()
    assert (yield draining) == expected
    yield [consumer.close(), producer.close()]


@every_consumer
@pytest.mark.parametrize("end", [None, datetime.datetime(2100, 1, 1, tzinfo=Utc())], ids=["default", "future"])
@on_loop(90)
def test_current_end_includes_the_records_behind_an_open_transaction(cluster, connect, end):
    producer = yield transact(cluster, 0)
    transaction = yield producer.transaction().begin()
    yield transaction.produce("parts", 5, partition=0)
    cluster.produce("parts", 6, partition=0)
    consumer = yield connect()
    yield consumer.seek_to_beginning("parts")
    draining = drain(consumer, consumer.stop_at("parts", end))
    # The bound checks its ends again in this time.
    yield gen.sleep(2 * PROGRESS_SECONDS + 1)
    assert not draining.done()
    cluster.produce("parts", 7, partition=0)
    yield transaction.abort()
    assert (yield draining) == [6]
    yield [consumer.close(), producer.close()]


@single
@on_loop(60)
def test_last_batch_must_be_acknowledged(cluster, connect, logbook):
    cluster.produce("parts", 1)
    consumer = yield connect()
    done = consumer.stop_at("parts")
    yield until(lambda: consumer.consume("parts", consumer.BEGINNING))
    yield until(logbook.lines, interval=1)
    logbook.expect("parts[0]: the last batch is not acknowledged")
    consumer.give_back()
    assert (yield drain(consumer, done)) == [1]
    yield consumer.close()


@on_loop()
def test_cancelling_removes_the_bound_and_another_replaces_it(cluster, connect):
    cluster.produce_many("parts", range(4))
    consumer = yield connect()
    first = consumer.stop_at("parts", {0: 1})
    second = consumer.stop_at("parts", {0: 2})
    assert first.cancelled()
    first.cancel()
    assert (yield until(lambda: consumer.consume("parts"))) == [0, 1]
    assert second.cancel()
    assert (yield until(lambda: consumer.consume("parts"))) == [2, 3]
    yield consumer.close()


@on_loop()
def test_bound_applies_to_a_call_that_has_taken_records(cluster, connect):
    cluster.produce_many("parts", range(4))
    consumer = yield connect()
    yield until(lambda: consumer.consume("parts", max_records=1))
    call = consumer.consume("parts")
    done = consumer.stop_at("parts", {0: 2})
    assert (yield call) + (yield drain(consumer, done)) == [1]
    yield consumer.close()


@every_group
@on_loop()
def test_old_commit_does_not_finish_a_replay(cluster, connect):
    cluster.produce_many("parts", range(3))
    consumer = yield connect(auto_commit_interval_ms=FOREVER_MS)
    for _ in range(2):
        consumer.seek_to_beginning("parts")
        assert (yield drain(consumer, max_records=1)) == [0, 1, 2]
        assert (yield consumer.committed("parts"))[0] == 3
    yield consumer.close()


@on_loop(60)
def test_replay_waits_for_its_manual_commit(cluster, connect, logbook):
    cluster.produce("parts", 1)
    consumer = yield connect(autocommit=False)
    yield consumer.seek_to_beginning("parts")
    yield consumer.commit_offsets({"parts": {0: 1}})
    draining = drain(consumer)
    yield until(logbook.lines, interval=1)
    logbook.expect("parts[0]: delivered records are not committed")
    yield consumer.commit_offsets()
    assert (yield draining) == [1]
    yield consumer.close()


@on_loop(90)
def test_member_without_partitions_waits_for_the_group_and_takes_over(cluster, connect, logbook):
    cluster.produce("parts", 1, partition=1)
    members = yield [connect() for _ in range(3)]
    yield until(lambda: sorted(each.allocation["parts"] for each in members) == [[], [0], [1]])
    consumer = min(members, key=lambda each: each.allocation["parts"])
    draining = drain(consumer)
    yield until(logbook.lines, interval=1)
    logbook.expect("parts[1]: another member has not committed")
    assert consumer.allocation["parts"] == []
    yield [each.close() for each in members if each is not consumer]
    assert (yield draining) == [1]
    yield consumer.close()


@every_group
@on_loop(60)
def test_members_with_different_ends_all_finish(cluster, connect):
    early, late = yield two_members(connect)
    produce_ages(cluster, 0, 4)
    produce_ages(cluster, 1, 3)
    done = early.stop_at("parts")
    assert (yield until(lambda: early.consume("parts"))) == [4]
    produce_ages(cluster, 0, 2)
    produce_ages(cluster, 1, 1)
    assert (yield [drain_and_close(early, done), drain_and_close(late, None)]) == [[], [1, 2, 3]]


@on_loop()
def test_members_whose_lookups_cross_both_finish(cluster, connect):
    members = yield two_members(connect)
    produce_ages(cluster, 0, 4, 2)
    produce_ages(cluster, 1, 3, 1)
    yield [each.wait_until_ready() for each in members]

    def answer_early(member, partition):
        """The leader of the member's own partition answers its first lookup before the last record arrives."""

        def handle(response):
            del member.handle_offset_response
            found = member.handle_offset_response(response)
            found["parts", partition] = found["parts", partition]._replace(offset=1)
            return found

        member.handle_offset_response = handle

    for partition, member in enumerate(members):
        answer_early(member, partition)
    assert (yield [drain_and_close(each, None) for each in members]) == [[2, 4], [1, 3]]


@on_loop()
def test_other_members_commit_before_trailing_markers_finishes_the_range(cluster, connect):
    producer = yield transact(cluster, 1, "commit", "abort")
    consumer, other = yield two_members(connect, isolation_level="read_committed")
    draining = drain(consumer)
    yield gen.sleep(3)
    assert not draining.done()
    yield other.commit_offsets({"parts": {1: 1}})
    assert (yield draining) == []
    yield [consumer.close(), other.close(), producer.close()]


@on_loop()
def test_other_members_partition_is_finished_by_retention_but_not_by_an_invalid_commit(cluster, connect):
    cluster.produce_many("parts", [1, 2], partition=1)
    consumer, other = yield two_members(connect)
    yield other.commit_offsets({"parts": {1: 100}})
    draining = drain(consumer)
    yield gen.sleep(3)
    assert not draining.done()
    cluster.delete_records("parts", 1, 2)
    assert (yield draining) == []
    yield [consumer.close(), other.close()]


@on_loop()
def test_new_members_with_manual_commits_finish_with_nothing_to_read(cluster, connect, logbook):
    produce_ages(cluster, 0, 2)
    produce_ages(cluster, 1, 1)

    @gen.coroutine
    def job(consumer):
        done = consumer.stop_at("parts")
        while not done.done():
            assert (yield consumer.consume("parts")) == []
            yield consumer.commit_offsets()
        yield done

    members = yield two_members(connect, autocommit=False, auto_offset_reset="latest")
    yield [job(each) for each in members]
    yield [each.close() for each in members]
    logbook.expect("not stored until its first commit")


@on_loop(90)
def test_members_that_await_each_others_first_commit_log_the_remedy(cluster, connect, logbook):
    produce_ages(cluster, 0, 2)
    produce_ages(cluster, 1, 1)
    members = yield two_members(connect, autocommit=False, auto_offset_reset="latest")
    draining = [drain(each) for each in members]
    yield until(lambda: any("has waited" in line for line in logbook.lines()), interval=1)
    yield [each.commit_offsets() for each in members]
    assert (yield draining) == [[], []]
    yield [each.close() for each in members]
    logbook.expect("call commit_offsets() after an empty batch")
    logbook.expect("not stored until its first commit")


@on_loop(90)
def test_member_that_awaits_an_earlier_end_logs_the_remedy(cluster, connect, logbook):
    early, late = yield two_members(connect)
    yield drain(early)
    produce_ages(cluster, 0, 2)
    late.stop_at("parts")
    yield until(logbook.lines, interval=1)
    (line,) = logbook.expect("pass the same end time to stop_at()")
    assert "autocommit" not in line
    assert (yield [drain(each, each.stop_at("parts", hours(1))) for each in (early, late)]) == [[2], []]
    yield [early.close(), late.close()]


@single
@on_loop(60)
def test_long_wait_names_paused_partitions_and_unwritten_offsets(cluster, connect, logbook):
    consumer = yield connect()
    yield consumer.consume("parts")
    consumer.pause("parts", [1])
    draining = drain(consumer, consumer.stop_at("parts", {0: 1, 1: 1}))
    yield until(logbook.lines, interval=1)
    logbook.expect("parts[0]: the end offset has not been written")
    logbook.expect("parts[1]: paused")
    consumer.resume("parts")
    produce_ages(cluster, 0, 4, 2)
    produce_ages(cluster, 1, 3, 1)
    assert (yield draining) == [3, 4]
    yield consumer.close()


@single
@on_loop()
def test_recreated_topic_lowers_the_ends(cluster, connect):
    cluster.produce_many("parts", range(5))
    consumer = yield connect()
    done = consumer.stop_at("parts")
    yield until(lambda: consumer.consume("parts", consumer.BEGINNING, max_records=1))
    cluster.delete_topic("parts")
    cluster.create_topic("parts")
    cluster.produce("parts", "new")
    yield consumer.end_offsets("parts")
    assert (yield drain(consumer, done)) == ["new"]
    yield consumer.close()


@on_loop()
def test_failure_reaches_the_future_and_the_waiting_call(cluster, connect, logbook):
    cluster.produce("parts", 1)
    consumer = yield connect()
    done = consumer.stop_at("parts", {7: 1})
    for future in consumer.consume("parts", timeout_ms=FOREVER_MS), done:
        with pytest.raises(kiel.UsageError, match=r"partitions \[7\]"):
            yield future
    cluster.push_errors("offset_commit", ["INVALID_COMMIT_OFFSET_SIZE"])
    with pytest.raises(kiel.BrokerError, match="INVALID_COMMIT_OFFSET_SIZE"):
        yield drain(consumer)
    yield consumer.close()
    logbook.expect("was not committed")


@every_group
@on_loop()
def test_denied_group_fails_the_future_until_access_is_granted(cluster, connect):
    cluster.produce("parts", 1)
    apis = "join_group", "consumer_group_heartbeat", "offset_fetch"
    for api in apis:
        cluster.push_errors(api, ["GROUP_AUTHORIZATION_FAILED"] * 1000)
    consumer = yield connect()
    done = consumer.stop_at("parts")
    for future in consumer.consume("parts", timeout_ms=FOREVER_MS), done:
        with pytest.raises(kiel.AuthorizationError):
            yield future
    for api in apis:
        cluster.clear_errors(api)
    if isinstance(consumer, kiel.ManagedConsumer):
        # A GroupedConsumer retries in real time, so it may have queued another error.
        assert (yield drain(consumer)) == [1]
    yield consumer.close()


@pytest.mark.parametrize("method, text", [("close", "closed"), ("unsubscribe", "unsubscribed")])
@on_loop()
def test_unfinished_range_and_seek_fail_when_the_topic_ends(connect, method, text):
    consumer = yield connect()
    yield consumer.wait_until_ready()
    calls = consumer.stop_at("parts", {0: 1}), consumer.seek_to_end("parts")
    yield getattr(consumer, method)()
    for call in calls:
        with pytest.raises(kiel.UsageError, match=text):
            yield call
    yield consumer.close()


@on_loop()
def test_invalid_arguments_raise_at_once(connect):
    consumer = yield connect()
    for end in 5, "end", {0: -1}, {"parts": {0: 1}}:
        with pytest.raises(kiel.ConfigurationError, match="end"):
            consumer.stop_at("parts", end)
    with pytest.raises(kiel.UsageError, match="events"):
        consumer.stop_at("events")
    yield consumer.close()


@single
@on_loop()
def test_timed_call_returns_when_its_stop_condition_ends_it(connect):
    class AtOnce(StopCondition):
        def ends_call(self, delivery):
            return True

    consumer = yield connect()
    began = clock.now()
    assert (yield consumer._start_call(CallArguments("parts", timeout_ms=500, until=AtOnce()))) == []
    assert clock.now() - began < 0.5
    yield consumer.close()


async def process_range(consumer, handler, end=None, **options):
    processing = consumer.process(handler, **options)
    done = consumer.stop_at("parts", end)
    await kiel.run_until_stopped(consumer, processing, done)
    await done


@every_consumer
def test_records_loop_ends_without_later_records_and_partitions(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(200))
        seen = []
        async with await connect() as consumer, kiel.Admin(cluster.brokers) as admin:
            await consumer.seek_to_beginning("parts")
            done = consumer.stop_at("parts")
            async for record in consumer.records("parts"):
                if not seen:
                    await admin.create_partitions({"parts": 3})
                    for partition in range(3):
                        cluster.produce("parts", "later", partition=partition)
                    await consumer.end_offsets("parts")
                seen.append(record.value)
            assert done.done() and seen == list(range(200))
            await until(lambda: 2 in consumer.allocation["parts"])
            assert await consumer.consume("parts") == []

    run(main())


def test_records_loop_without_a_topic_ends_with_the_last_bound(cluster):
    async def main():
        async with kiel.ManagedConsumer(cluster.brokers, "g", ["events", "parts"]) as consumer:
            consumer.stop_at("events", {0: 1})
            consumer.stop_at("parts").add_done_callback(
                lambda _: consumer.loop.call_later(3, cluster.produce_many, "events", [1, 2])
            )
            assert [each.value async for each in consumer.records()] == [1]

    run(main())


@single
def test_until_does_not_lift_a_bound(connect):
    async def main():
        async with await connect() as consumer:
            consumer.stop_at("parts")
            with pytest.raises(kiel.UsageError, match="stop_at"):
                await consumer.records("parts", until=consumer.END).__anext__()

    run(main())


def test_partition_at_its_bound_passes_the_liveness_probe(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(3))
        async with await connect() as consumer:
            await drain(consumer, consumer.stop_at("parts", {0: 1}))
            await until(lambda: consumer.lag("parts")[0] == 2)
            assert [health.problems(consumer, stuck_ms=-1) for _ in range(2)] == [[], []]

    run(main())


def test_transactions_commit_the_range(cluster, connect):
    async def main():
        cluster.produce_many("parts", range(5))
        producer = kiel.Producer(cluster.brokers, transactional_id="copy")
        async with producer, await connect(autocommit=False, isolation_level="read_committed") as consumer:
            done = consumer.stop_at("parts", {0: 3})
            while not done.done():
                async with producer.transaction(consumer) as transaction:
                    await transaction.produce_many("events", await consumer.consume("parts", max_records=2))
            assert (await consumer.committed("parts"))[0] == 3
        assert cluster.values("events") == [0, 1, 2]

    run(main())


@every_group
def test_process_replays_a_committed_range(cluster, connect):
    handled = []

    async def handle(record):
        await asyncio.sleep(0.05)
        handled.append(record.value)

    async def main():
        cluster.produce_many("parts", range(5))
        async with await connect() as consumer:
            await drain(consumer)
        consumer = await connect(autocommit=False)
        await consumer.subscribe(["parts"])
        await consumer.seek_to_beginning("parts")
        await process_range(consumer, handle, {0: 4}, concurrency=1)

    run(main())
    assert handled == [0, 1, 2, 3]


@pytest.mark.parametrize("ordering", ["key", "partition", "unordered"])
def test_process_connects_and_starts_its_last_partial_batch_at_once(cluster, ordering):
    batches = []

    async def main():
        cluster.produce_many("parts", range(9))
        options = dict(auto_offset_reset="earliest", auto_commit_interval_ms=FOREVER_MS)
        consumer = kiel.ManagedConsumer(cluster.brokers, "g", ["parts"], **options)
        await process_range(consumer, batches.append, {0: 7}, batch_size=5, batch_wait_ms=FOREVER_MS, ordering=ordering)

    run(main())
    assert [[each.value for each in batch] for batch in batches] == [[0, 1, 2, 3, 4], [5, 6]]


@pytest.mark.parametrize("transactional_id", [None, "job"])
def test_process_commits_trailing_markers_and_a_seek_to_the_end(cluster, connect, transactional_id):
    handled = []

    async def main():
        await (await transact(cluster, 0, "commit", "abort")).close()
        cluster.produce("parts", "skipped", partition=1)
        consumer = await connect(isolation_level="read_committed", autocommit=False)
        consumer.seek_to_end("parts", [1])
        await process_range(consumer, handled.append, transactional_id=transactional_id)
        async with kiel.Admin(cluster.brokers) as admin:
            assert await admin.committed("g") == {"parts": {0: 4, 1: 1}}

    run(main())
    assert [each.value for each in handled] == ["commit"]


def test_record_in_a_retry_topic_counts_as_finished(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", [0, 1])
        await process_range(await connect(), lambda record: 1 / record.value, max_attempts=1, retry_later_ms=[600000])

    run(main())
    assert cluster.values("retry.g.parts.600s") == [0]
    logbook.allow("ZeroDivisionError")


def test_open_circuit_breaker_keeps_the_range_unfinished(cluster, connect, logbook):
    handled = []

    def handle(record):
        if not any("stop_at()" in line for line in logbook.lines()):
            raise ValueError("the database is down")
        handled.append(record.value)

    async def main():
        cluster.produce_many("parts", range(3))
        await process_range(await connect(), handle, circuit_breaker_threshold=2, backoff_max_ms=2000)

    run(main(), 120)
    assert sorted(handled) == [0, 1, 2]
    logbook.expect("parts[0]: process() has not finished")
    logbook.expect("circuit breaker")
    logbook.allow("the database is down")


def test_process_handles_the_rest_of_a_range_that_a_reset_has_cut(cluster, connect, logbook):
    async def main():
        cluster.produce_many("parts", range(4), partition=0)
        cluster.produce("parts", "other", partition=1)
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.set_offsets("g", {"parts": {0: 0, 1: 0}})
        cluster.delete_records("parts", 0, 2)
        seen = []
        with pytest.raises(kiel.NoOffsetsError):
            await process_range(await connect(auto_offset_reset="latest"), lambda record: seen.append(record.value))
        assert seen == ["other"]

    run(main())
    logbook.expect("out of range")
    logbook.allow("did not read the whole range")
