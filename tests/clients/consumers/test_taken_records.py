"""A consumer acknowledges only the records that the application has taken."""

import asyncio
import contextlib
import datetime
import gc
import itertools
import threading
import weakref

import msgspec
import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected, member_of
from tests.support.waiting import until

ALL = list(range(10))
LONG_MS = 20000
STOPPED_LOOP = "a loop over it stopped early"
DROPPED_LOOP = "records were acknowledged, but the loop over their batch never reached them"
CANCELLED_TASK = "the task that received it was cancelled"


class Group:
    def __init__(self, cluster, consumer):
        self.cluster = cluster
        self.consumer = consumer
        self._state = cluster._store.state

    def batch(self, topic="t"):
        return self.consumer.consume(topic, timeout_ms=LONG_MS)

    @gen.coroutine
    def wrapped(self):
        return (yield self.batch())

    @property
    def committed(self):
        return self._state.groups["g"].offsets.get(("t", 0), (0,))[0]


@contextlib.asynccontextmanager
async def member(**options):
    with EmbeddedCluster(threaded=False) as cluster:
        for topic in "t", "other":
            cluster.create_topic(topic)
            cluster.produce_many(topic, ALL)
        consumer = await member_of(cluster, topics=["t", "other"], **options)
        try:
            yield Group(cluster, consumer)
        finally:
            await consumer.close()


def take(iterable, count):
    return list(itertools.islice(iterable, count))


async def ended(coroutine):
    task = asyncio.create_task(coroutine)
    await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize("topic", ["t", None])
@async_test
async def test_next_call_delivers_rest_of_partial_pass(logbook, topic):
    async with member() as group:
        group.consumer.pause("other")
        passes = [take(await group.consumer.consume_records(topic, timeout_ms=LONG_MS), 4) for _ in range(3)]
        assert [[each.value for each in records] for records in passes] == [ALL[:4], ALL[4:8], ALL[8:]]
        assert await group.consumer.consume_records(topic) == []
        assert group.consumer.metrics()["consumed"]["t"][0]["fetches"] == 1
    assert group.committed == 10
    (warning,) = logbook.expect(STOPPED_LOOP)
    assert "last 6 records" in warning and "acknowledge(topic)" in warning


@pytest.mark.parametrize("depth", [1, 2, 3])
@pytest.mark.parametrize("timeout_ms", [0, LONG_MS])
@async_test
async def test_next_call_delivers_rest_after_break_out_of_asynchronous_generator(logbook, depth, timeout_ms):
    async def each_of(batch, depth):
        if depth == 1:
            for value in batch:
                yield value
        else:
            async for value in each_of(batch, depth - 1):
                yield value

    async with member() as group:
        async for value in each_of(await group.batch(), depth):
            if value == 3:
                break
        assert await group.consumer.consume("t", timeout_ms=timeout_ms) == ALL[4:]
    assert group.committed == 4
    logbook.expect(STOPPED_LOOP)


@async_test
async def test_rest_of_stopped_loop_does_not_wait_for_a_long_poll(logbook):
    async with member(max_wait_time=5000) as group:
        batch = await group.batch()
        await asyncio.sleep(1)
        began = clock.now()
        for value in ALL[:-1]:
            assert take(batch, 1) == [value]
            earlier, batch = batch, await group.batch()
            assert earlier == ALL[value:]
        assert batch == [9] and clock.now() - began < 1
    assert group.committed == 9
    logbook.expect(STOPPED_LOOP)


@pytest.mark.parametrize("change", ["cancel", "max_records", "form", "pause", "deserializer"])
@async_test
async def test_rest_is_fetched_again_if_next_call_cannot_deliver_it(logbook, change):
    async with member() as group:
        consumer = group.consumer
        take(await group.batch(), 4)
        match change:
            case "cancel":
                assert group.batch().cancel()
                assert await group.batch() == ALL[4:]
            case "max_records":
                assert await consumer.consume("t", max_records=2, timeout_ms=LONG_MS) == [4, 5]
            case "form":
                assert [each.offset for each in await consumer.consume_records("t", timeout_ms=LONG_MS)] == ALL[4:]
            case "pause":
                consumer.pause("t")
                assert await consumer.consume("t") == []
                consumer.resume("t")
                assert await group.batch() == ALL[4:]
            case "deserializer":
                consumer.deserializer = float
                assert repr((await group.batch())[0]) == "4.0"
    assert group.committed == 4
    logbook.expect(STOPPED_LOOP)


@async_test
async def test_stopped_backward_loop_acknowledges_the_partitions_that_it_has_finished(logbook):
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t", partitions=2)
        for partition in 0, 1:
            cluster.produce_many("t", range(3), partition=partition)
        async with kiel.SingleConsumer(cluster.brokers, auto_offset_reset="earliest") as consumer:
            batch = await consumer.consume_records("t", timeout_ms=LONG_MS)
            assert len(batch) == 6
            take(reversed(batch), 4)
            assert await consumer.consume_records("t") == batch[:2]
            assert consumer.acknowledged == {"t": {batch[-1].partition: 3}}
            assert await consumer.consume_records("t") == []
            assert consumer.acknowledged == {"t": {0: 3, 1: 3}}
    logbook.expect(STOPPED_LOOP)


@async_test
async def test_passes_over_sorted_lists_repeat_nothing_and_commit_no_untaken_record(logbook):
    async with member() as group:
        taken = []
        while len(taken) < 10:
            batch = await group.batch()
            assert set(taken).issuperset(range(group.consumer.acknowledged.get("t", {}).get(0, 0)))
            batch.sort(key=lambda value: (value % 3, -value))
            taken += take(batch, 2)
        assert sorted(taken) == ALL and await group.consumer.consume("t") == []
        group.consumer.acknowledge("t")
    assert group.committed == 10
    logbook.expect(STOPPED_LOOP)


class CheckingConsumer(kiel.SingleConsumer):
    async def check_topic(self, topic):
        await asyncio.sleep(0)


@pytest.mark.parametrize("obstacle", ["check_topic", "pause", "cancel"])
@async_test
async def test_backward_loop_progresses_although_its_rest_is_fetched_again(logbook, obstacle):
    kind = CheckingConsumer if obstacle == "check_topic" else kiel.SingleConsumer
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", ALL)
        async with kind(cluster.brokers, auto_offset_reset="earliest", max_wait_time=20) as consumer:
            taken = []
            for _ in range(4):
                taken += take(reversed(await consumer.consume("t", timeout_ms=LONG_MS)), 3)
                if obstacle == "pause":
                    consumer.pause("t")
                    assert await consumer.consume("t", timeout_ms=0) == []
                    consumer.resume("t")
                elif obstacle == "cancel":
                    assert consumer.consume("t").cancel()
            assert taken == ALL[::-1]
            assert await consumer.consume("t") == []
            assert consumer.acknowledged == {"t": {0: 10}}
    logbook.expect(STOPPED_LOOP)


@async_test
async def test_seek_redelivers_records_that_were_taken_out_of_order(logbook):
    async with member() as group:
        take(reversed(await group.batch()), 2)
        assert await group.batch() == ALL[:8]
        group.consumer.seek("t", 0, 0)
        assert await group.batch() == ALL
    logbook.expect(STOPPED_LOOP)


@pytest.mark.parametrize("topic, committed", [("t", 10), (None, 4)])
@async_test
async def test_only_acknowledge_with_topic_covers_whole_batch(topic, committed):
    async with member() as group:
        running = iter(await group.batch())
        take(running, 4)
        group.consumer.acknowledge(topic)
        assert list(running) == ALL[4:]
    assert group.committed == committed


@async_test
async def test_acknowledging_close_commits_only_what_a_running_loop_has_reached():
    async with member() as group:
        running = iter(await group.batch())
        take(running, 4)
        await group.consumer.close(acknowledge=True)
        assert list(running) == ALL[4:] and group.committed == 4


@async_test
async def test_loop_in_a_thread_keeps_its_batch():
    async with member() as group:
        has_begun = threading.Event()
        may_continue = threading.Event()

        def work(batch):
            return [value for value in batch if has_begun.set() or may_continue.wait()]

        running = asyncio.get_running_loop().run_in_executor(None, work, await group.batch())
        try:
            await until(has_begun.is_set)
            assert await group.consumer.consume("t") == []
        finally:
            may_continue.set()
        assert await running == ALL
    assert group.committed == 10


@async_test
async def test_rebalance_after_partial_pass_loses_and_repeats_nothing(logbook):
    async with member() as group:
        taken = take(await group.batch(), 4)
        other = await member_of(group.cluster, topics=["t", "other"])
        while not group.consumer._group.member.draining:
            await asyncio.sleep(0.05)
        began = clock.now()
        while len(taken) < 10:
            taken += itertools.chain(*await asyncio.gather(group.consumer.consume("t"), other.consume("t")))
        await other.close()
        assert taken == ALL and clock.now() - began < 20
    logbook.expect(STOPPED_LOOP)


@async_test
async def test_transaction_commits_only_taken_records(logbook):
    async with member(autocommit=False) as group:
        async with await connected(kiel.Producer(group.cluster.brokers, transactional_id="id")) as producer:
            for value in await group.batch():
                async with producer.transaction(group.consumer):
                    producer.produce("other", value)
                assert group.committed == value + 1
                if value == 3:
                    break
            async with producer.transaction(group.consumer):
                assert msgspec.json.decode(msgspec.json.encode(await group.batch())) == ALL[4:]
            assert group.committed == 10
    logbook.expect(STOPPED_LOOP)


@pytest.mark.parametrize("count", [4, 10])
@async_test
async def test_cancelled_task_does_not_repeat_records_committed_with_explicit_offsets(logbook, count):
    async with member(autocommit=False) as group:
        async with await connected(kiel.Producer(group.cluster.brokers, transactional_id="id")) as producer:

            async def transform():
                batch = await group.batch()
                async with producer.transaction() as transaction:
                    for value in itertools.islice(batch, count):
                        transaction.produce("other", value)
                    await transaction.send_offsets(group.consumer, {"t": {0: count}})
                raise asyncio.CancelledError()

            await asyncio.wait([asyncio.create_task(transform())])
            assert group.committed == count
            assert await group.consumer.consume("t", timeout_ms=LONG_MS if ALL[count:] else 200) == ALL[count:]
            assert group.consumer.acknowledged["t"] == {0: count}
    if ALL[count:]:
        logbook.expect(CANCELLED_TASK)


@async_test
async def test_batch_of_abandoned_wrapper_is_delivered_again():
    async with member() as group:
        call = group.wrapped()
        with pytest.raises(TimeoutError):
            await gen.with_timeout(datetime.timedelta(0), call)
        await asyncio.wait([call])
        group.consumer.acknowledge("t")
        assert await group.batch() == ALL and call.result() == []


@async_test
async def test_batch_of_cancelled_caller_is_delivered_again_although_a_callback_has_measured_it():
    async with member() as group:
        call = group.batch()

        async def work():
            await call

        task = asyncio.create_task(work())
        call.add_done_callback(lambda _: len(call.result()) and task.cancel())
        await asyncio.wait([task])
        assert task.cancelled() and await group.batch() == ALL


@async_test
async def test_batch_that_shield_has_copied_is_delivered_again():
    async with member() as group:
        await asyncio.wait([asyncio.shield(group.batch())])
        assert await group.batch() == ALL


@async_test
async def test_batch_that_failing_multi_reads_in_callers_context_is_delivered_again():
    async with member() as group:
        call = group.batch()
        await asyncio.wait([call])
        failed = asyncio.Future()
        failed.set_exception(OSError())
        with pytest.raises(OSError):
            await gen.multi([call, failed])
        assert await group.batch() == ALL


@async_test
async def test_coroutine_that_read_result_receives_batch_without_using_it():
    async with member() as group:
        await group.batch()
        await group.batch("other")
        assert await group.consumer.consume("t") == []
    assert group.committed == 10


@async_test
async def test_shutdown_waits_for_batch_in_compiled_code():
    async with member() as group:
        batch = await group.batch()
        stopping = kiel.shut_down(group.consumer)
        await asyncio.sleep(0.3)
        assert msgspec.json.decode(msgspec.json.encode(batch)) == ALL
        group.consumer.acknowledge("t")
        await stopping
    assert group.committed == 10


@async_test
async def test_batch_that_only_compiled_code_sees_behind_wrapper_is_refused():
    async with member() as group:
        for _ in range(3):
            msgspec.json.encode(await group.wrapped())
        with pytest.raises(kiel.UsageError, match="`if batch:`"):
            await group.wrapped()
        assert await group.wrapped() == ALL


@async_test
async def test_kept_lists_that_only_compiled_code_sees_are_not_repeated_silently(logbook):
    async with member() as group:
        kept = []
        for _ in range(8):
            kept.append(await group.wrapped())
            msgspec.json.encode(kept[-1])
            await asyncio.sleep(1)
    assert len(logbook.expect("`if batch:`")) == 1


@async_test
async def test_lists_that_wait_in_a_queue_repeat_nothing_and_slow_the_loop():
    async with member() as group:
        waiting = [await group.wrapped() for _ in range(10)]
        began = clock.now()
        waiting.append(await group.wrapped())
        assert clock.now() - began > 0.04
        assert await asyncio.to_thread(lambda: list(itertools.chain(*waiting))) == ALL


@pytest.mark.parametrize("error", [OSError, asyncio.CancelledError])
@pytest.mark.parametrize("in_thread", [False, True])
@async_test
async def test_batch_of_dead_task_is_delivered_again(logbook, error, in_thread):
    async with member() as group:

        async def work():
            batch = await group.batch()
            assert (await asyncio.to_thread(list, batch) if in_thread else list(batch)) == ALL
            raise error

        await ended(work())
        assert await group.batch() == ALL
        (warning,) = logbook.expect("the task that received it has failed" if error is OSError else CANCELLED_TASK)
        assert "acknowledge(topic)" in warning


@pytest.mark.parametrize("is_prefetched", [False, True])
@async_test
async def test_batch_of_failed_task_is_delivered_again_although_a_wrapper_task_read_it(logbook, is_prefetched):
    async with member() as group:

        async def wrapper():
            batch = await group.batch()
            assert batch
            return batch

        async def work():
            call = asyncio.create_task(wrapper())
            while is_prefetched and not call.done():
                await asyncio.sleep(0.1)
            assert list(await call) == ALL
            raise OSError

        await ended(work())
        assert await group.batch() == ALL
        logbook.expect("the task that received it has failed")


@async_test
async def test_gen_coroutine_decides_about_failure_of_its_worker():
    async with member() as group:
        batches = asyncio.Queue()

        async def work():
            assert list(await batches.get()) == ALL
            raise OSError

        @gen.coroutine
        def loop():
            yield gen.moment
            batches.put_nowait((yield group.batch()))
            yield worker
            return (yield group.consumer.consume("t"))

        worker = asyncio.gather(work(), return_exceptions=True)
        assert await loop() == []
    assert group.committed == 10


@pytest.mark.parametrize("stop", [0, 1, 6])
@async_test
async def test_record_of_cancelled_async_for_is_delivered_again(logbook, monkeypatch, stop):
    # An iterator then takes most records from a cursor.
    monkeypatch.setattr(kiel.constants, "SLICE_SECONDS", 2.0)
    async with member() as group:
        records = group.consumer.records("t")

        async def work():
            async for record in records:
                if record.value == stop:
                    raise asyncio.CancelledError

        await ended(work())
        async for record in records:
            assert record.value == stop
            break
    logbook.expect(CANCELLED_TASK)


@async_test
async def test_failed_task_is_still_reported_as_never_retrieved(logbook):
    async with member() as group:
        reports = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reports.append(context["message"]))

        async def work():
            list(await group.batch())
            raise OSError

        await asyncio.wait([asyncio.create_task(work())])
        await asyncio.sleep(0)
        gc.collect()
        assert reports == ["Task exception was never retrieved"]
        assert await group.batch() == ALL
        logbook.expect("the task that received it has failed")


@async_test
async def test_second_task_cannot_acknowledge_batch_of_running_task():
    async with member() as group:
        has_batch = asyncio.Event()
        may_finish = asyncio.Event()

        async def work():
            assert list(await group.batch()) == ALL
            has_batch.set()
            await may_finish.wait()

        task = asyncio.create_task(work())
        await has_batch.wait()
        with pytest.raises(kiel.UsageError, match="another running task"):
            group.batch()
        assert await group.batch("other")
        group.consumer.acknowledge()
        assert group.consumer.acknowledged == {"other": {0: 10}}
        may_finish.set()
        await task
        assert await group.consumer.consume("t") == []
    assert group.committed == 10


@async_test
async def test_task_may_pass_its_batch_on_to_a_child():
    async with member() as group:
        assert await group.batch() == ALL

        async def work():
            return await group.consumer.consume("t")

        assert await asyncio.create_task(work()) == []


@async_test
async def test_unused_list_keeps_records_that_a_seek_has_skipped():
    async with member() as group:
        first = await group.wrapped()
        group.consumer.seek("t", 0, 8)
        second = await group.wrapped()
        assert (first, second) == (ALL, ALL[8:])


@pytest.mark.parametrize("gathers", [False, True])
@async_test
async def test_task_may_pass_a_wrappers_batch_on_to_a_child(gathers):
    async with member() as group:
        batch = (await asyncio.gather(group.batch()))[0] if gathers else await group.wrapped()
        assert list(batch) == ALL

        async def work():
            return await group.consumer.consume("t")

        assert await asyncio.create_task(work()) == []
    assert group.committed == 10


@async_test
async def test_iterator_that_is_kept_for_later_keeps_its_batch():
    async with member() as group:
        kept = [map(int, await group.batch()), map(int, await group.consumer.consume("t"))]
        assert list(itertools.chain(*kept)) == ALL
    assert group.committed == 10


@pytest.mark.parametrize("order", [iter, reversed])
@pytest.mark.parametrize("in_thread", [False, True])
@async_test
async def test_iterator_dropped_after_acknowledgement_is_reported(logbook, order, in_thread):
    async with member() as group:
        kept = [map(int, order(await group.batch()))]
        take(kept[0], 3)
        assert await group.consumer.consume("t") == []
        take(kept[0], 1)
        if in_thread:
            await asyncio.to_thread(kept.clear)
        else:
            kept.clear()
        assert await group.consumer.consume("t") == []
    assert group.committed == 10
    (warning,) = logbook.expect("topic t: 6 " + DROPPED_LOOP)
    assert "give_back(topic)" in warning


@async_test
async def test_dropped_iterator_is_not_reported_if_another_one_finishes():
    async with member() as group:
        batch = await group.batch()
        peek = iter(batch)
        values = iter(batch)
        await group.consumer.consume("t")
        del peek
        await group.consumer.consume("t")
        assert list(values) == ALL
        del values
        await group.consumer.consume("t")


@pytest.mark.parametrize("offset", [3, 5])
@async_test
async def test_dropped_iterator_reports_only_records_before_a_seek(logbook, offset):
    async with member() as group:
        batch = await group.batch()
        group.consumer.pause("t")
        for value in batch:
            await group.consumer.consume("t", timeout_ms=0)
            if value == 3:
                break
        group.consumer.seek("t", 0, offset)
        group.consumer.resume("t")
        assert await group.batch() == ALL[offset:]
    if offset == 5:
        logbook.expect("topic t: 1 " + DROPPED_LOOP)


@async_test
async def test_dropped_iterator_is_not_reported_after_a_seek_before_the_next_call():
    async with member() as group:
        values = iter(await group.batch())
        take(values, 3)
        group.consumer.seek("t", 0, 3)
        assert await group.batch() == ALL[3:]
        del values
        await group.consumer.consume("t")


@async_test
async def test_kept_iterator_does_not_keep_its_closed_consumer_alive():
    async with member() as group:
        values = iter(await group.batch())
        await group.consumer.consume("t")
    consumer = weakref.ref(group.consumer)
    del group
    await until(lambda: gc.collect() >= 0 and consumer() is None, interval=10, seconds=60)
    assert list(values) == ALL
