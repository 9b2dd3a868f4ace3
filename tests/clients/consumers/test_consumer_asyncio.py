"""Consumers under asyncio.gather, and native coroutines as deserializer and on_error."""

import asyncio

import pytest

from kiel.exc import ClosedError
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.clients import member_of
from tests.support.group_scripts import append, committed, scripted_group
from tests.support.single_consumers import single_consumer, take
from tests.support.waiting import until

CALLS = {
    "topic": lambda consumer: consumer.consume_records("t", max_records=1),
    "any topic": lambda consumer: consumer.consume_records(max_records=1),
    "iterator": lambda consumer: consumer.records("t").__anext__(),
}


@pytest.mark.parametrize("return_exceptions", [False, True])
@pytest.mark.parametrize("call", sorted(CALLS))
def test_cancelled_gather_neither_loses_nor_repeats_records(call, return_exceptions):
    async def main():
        with scripted_group(1) as cluster:
            cluster.topics = {"t": {0: 1}}
            append(cluster, 0, *range(100))
            consumer = await member_of(cluster)
            seen = []

            async def other():
                for _ in range(3):
                    await asyncio.sleep(0)

            async def receive():
                result, _ = await asyncio.gather(CALLS[call](consumer), other(), return_exceptions=return_exceptions)
                seen.extend(record.offset for record in (result if isinstance(result, list) else [result]))

            for iterations in range(12):
                count = len(seen)
                while len(seen) == count:
                    await receive()
                task = asyncio.ensure_future(receive())
                for _ in range(iterations):
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])
            assert not task.cancelled(), "the last cancellation must come after the result"
            assert seen == list(range(len(seen)))
            await consumer.close()

    run(main())


def test_cancel_after_completion_leaves_the_result_with_the_caller():
    async def main():
        with scripted_group(1) as cluster:
            consumer = await single_consumer(cluster)
            seen = []
            while len(seen) < 5:
                call = consumer.consume("t", max_records=1)
                await asyncio.wait([call])
                assert not call.cancel()
                seen += call.result()
            assert sorted(seen) == [1, 2, 3, 4, 5]
            await consumer.close()

    run(main())


@pytest.mark.parametrize("call", sorted(CALLS))
def test_close_right_after_cancel_acknowledges_only_received_records(call):
    async def main(iterations):
        with scripted_group(1) as cluster:
            cluster.topics = {"t": {0: 1}}
            consumer = await member_of(cluster)
            received = []
            await consumer.wait_until_ready()
            await until(lambda: consumer._fetcher.has_buffered("t"))

            async def receive():
                result = await CALLS[call](consumer)
                received.extend(result if isinstance(result, list) else [result])

            task = asyncio.ensure_future(receive())
            for _ in range(iterations):
                await asyncio.sleep(0)
            task.cancel()
            await consumer.close(acknowledge=True)
            assert committed(cluster).get(0, 0) == len(received)

    for iterations in range(6):
        run(main(iterations))


def test_iterator_awaits_each_record_once_and_in_order():
    events = []

    async def deserialize(data):
        events.append(int(data))
        await asyncio.sleep(0)
        events.append(-int(data))
        return int(data)

    async def main():
        with scripted_group(1) as cluster:
            consumer = await single_consumer(cluster, partitions={"t": [0]}, deserializer=deserialize)
            iterator = consumer.records("t")
            assert [(await iterator.__anext__()).value for _ in range(3)] == [1, 2, 3]
            await consumer.close()

    run(main())
    assert events == [1, -1, 2, -2, 3, -3]


@pytest.mark.parametrize("action", ["cancel", "close"])
@pytest.mark.parametrize("callback", ["deserializer", "on_error"])
def test_interrupted_callback_keeps_record_undelivered_and_leaks_no_task(callback, action):
    async def main():
        started = asyncio.Event()
        release = asyncio.Event()
        before = asyncio.all_tasks()

        async def block(first, *_):
            started.set()
            await release.wait()
            return first

        with scripted_group(1) as cluster:
            options = {"deserializer": {b"2": b"2", b"3": b"3"}.__getitem__, callback: block}
            consumer = await single_consumer(cluster, partitions={"t": [0]}, max_wait_time=5000, **options)
            call = consumer.consume("t")
            await started.wait()
            if action == "cancel":
                call.cancel()
                assert consumer.position("t", 0) == 0
                release.set()
                expected = [b"1", b"2", b"3"] if callback == "deserializer" else [b"2", b"3"]
                assert await take(consumer, len(expected)) == expected
            await consumer.close()
            assert asyncio.all_tasks() == before
            if action == "close":
                with pytest.raises(ClosedError):
                    await call
                assert consumer.offsets == {"t": {0: 0}}

    run(main())


def test_cancelled_determine_offsets_does_not_seek():
    async def main():
        with scripted_group(1) as cluster:
            consumer = await single_consumer(cluster)
            assert consumer.determine_offsets("t", consumer.END).cancel()
            # Responses arrive in order, so the cancelled lookup has finished once these have.
            for _ in range(2):
                await consumer.offsets_for_times({"t": {0: 0}})
            assert consumer.offsets == {"t": {0: 0, 1: 0}}
            await consumer.close()

    run(main())
