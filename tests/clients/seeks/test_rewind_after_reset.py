"""A rewind does not repeat an offset reset, which would skip the records that were produced in between."""

import asyncio

import pytest

import kiel
from kiel.clients.internal import internal_api
from kiel.consuming.partitions.partition import PartitionReader
from kiel.protocol.list_offsets import EARLIEST
from tests.support.clients import addresses_of, member_of
from tests.support.group_scripts import append, scripted_group
from tests.support.waiting import until

RESET_TO = 20


async def next_batch(consumer):
    values = []
    while not values:
        values = await consumer.consume("t")
    return values


async def expire(cluster, consumer):
    cluster.log("t", 0).truncate(RESET_TO)
    await until(lambda: consumer.position("t", 0) == RESET_TO)


async def abort(cluster, consumer, producer):
    transaction = await producer.transaction(consumer).begin()
    await next_batch(consumer)
    await expire(cluster, consumer)
    await transaction.abort()


async def abort_after_send_offsets(cluster, consumer, producer):
    await next_batch(consumer)
    await expire(cluster, consumer)
    transaction = await producer.transaction().begin()
    await transaction.send_offsets(consumer)
    await transaction.abort()


async def lose_outcome(cluster, consumer, producer):
    transaction = await producer.transaction(consumer).begin()
    await next_batch(consumer)
    await expire(cluster, consumer)
    async with kiel.Producer(addresses_of(cluster), transactional_id=producer.transactional_id):
        with pytest.raises(kiel.FencedError):
            await transaction.commit()


async def cancel_process(cluster, consumer, producer):
    handling = asyncio.Event()

    async def handle(record):
        handling.set()
        await asyncio.Event().wait()

    running = consumer.process(handle, on_failure="skip")
    await handling.wait()
    await expire(cluster, consumer)
    running.cancel()
    await asyncio.wait([running])


@pytest.mark.parametrize("rewind", [abort, abort_after_send_offsets, lose_outcome, cancel_process])
def test_rewind_stops_at_the_reset_offset(rewind, logbook):
    async def scenario():
        with scripted_group(brokers=1) as cluster:
            consumer = await member_of(cluster, auto_offset_reset="latest", autocommit=False)
            async with consumer, kiel.Producer(addresses_of(cluster), transactional_id="t") as producer:
                await consumer.wait_until_ready()
                append(cluster, 0, 6, 7)
                await rewind(cluster, consumer, producer)
                append(cluster, 0, 8)
                assert await asyncio.wait_for(next_batch(consumer), 20) == [8]

    asyncio.run(scenario())
    assert len(logbook.expect("out of range")) == 1
    logbook.expect("not stored until its first commit")


@pytest.mark.parametrize("source", ["consume", "first record", "read-ahead"])
def test_cancelled_gather_rewinds_to_the_reset_offset(source, logbook, monkeypatch):
    # An iterator reads ahead only within its time slice.
    monkeypatch.setattr("kiel.constants.SLICE_SECONDS", 3600)

    async def scenario():
        with scripted_group(brokers=1) as cluster:
            async with await member_of(cluster, auto_offset_reset="latest", autocommit=False) as consumer:
                await consumer.wait_until_ready()
                earlier = [5, 6] if source == "read-ahead" else []
                append(cluster, 0, *earlier, 7)
                records = consumer.records("t")
                for _ in earlier:
                    await records.__anext__()
                call = consumer.consume("t", timeout_ms=20000) if source == "consume" else records.__anext__()
                gathering = asyncio.gather(call, asyncio.Future())
                await until(call.done)
                # A reset waits for the fetched data to be consumed, unless the consumer has had to discard it.
                cluster.log("t", 0).truncate(RESET_TO)
                internal_api.assignment(consumer).reader(("t", 0)).drop_buffer()
                await until(lambda: consumer.position("t", 0) == RESET_TO)
                gathering.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await gathering
                assert call.is_returned
                assert consumer.position("t", 0) == RESET_TO
                append(cluster, 0, 8)
                assert await asyncio.wait_for(next_batch(consumer), 20) == [8]

    asyncio.run(scenario())
    assert len(logbook.expect("out of range")) == 1
    logbook.expect("not stored until its first commit")


def test_only_offsets_that_a_reset_invalidated_are_replaced():
    reader = PartitionReader("t", 0)
    reader.progress.note_reset(10, 20)
    assert [reader.progress.rewind_offset(each) for each in (5, 10, 15, 25)] == [20, 20, 15, 25]
    reader.seek_by(EARLIEST)
    assert reader.progress.rewind_offset(5) == 5
    reader.progress.note_reset(20, 10)
    assert [reader.progress.rewind_offset(each) for each in (5, 15)] == [5, 10]
    reader.progress.taken_records += 6
    assert reader.progress.rewind_offset(15) == 15
