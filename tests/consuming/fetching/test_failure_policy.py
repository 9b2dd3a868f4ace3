"""One table of deserializer failures, applied to every way of consuming."""

import asyncio

import pytest

import kiel
from kiel.consuming.fetching.deserializer_holds import BAD_RECORD, OUTAGE, UNUSABLE_SCHEMA, classify
from tests.support.asyncio_loop import async_test
from tests.support.schemas import share_member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

FAILURES = [
    (ValueError("not a number"), BAD_RECORD),
    (kiel.exc.SchemaMismatchError("wrong type"), BAD_RECORD),
    (ConnectionResetError(), OUTAGE),
    (kiel.Retry("busy"), OUTAGE),
    (kiel.SchemaError("cannot compile"), UNUSABLE_SCHEMA),
]


async def group_member(cluster, deserializer, **options):
    return kiel.ManagedConsumer(
        cluster.bootstrap, "billing", ["orders"], deserializer, auto_offset_reset="earliest", **options
    )


async def batches(consumer, handle):
    for record in await consumer.consume_records("orders"):
        handle(record)


async def share_batches(consumer, handle):
    for record in await consumer.consume_records():
        handle(record)


async def iterate(consumer, handle):
    async for record in consumer.records("orders"):
        handle(record)


async def process(consumer, handle):
    await consumer.process(handle, concurrency=1, on_failure="skip")


@pytest.mark.parametrize(
    "create, consume",
    [
        (group_member, batches),
        (group_member, iterate),
        (group_member, process),
        (share_member, share_batches),
        (share_member, process),
    ],
)
@pytest.mark.parametrize("error, kind", FAILURES, ids=[type(error).__name__ for error, _ in FAILURES])
@pytest.mark.parametrize("on_error", ["hold", "skip"])
@async_test
async def test_deserializer_error_skips_the_record_only_if_its_data_is_invalid(
    kiel_cluster, logbook, create, consume, error, kind, on_error
):
    attempts = []
    handled = []
    raised = []

    def deserializer(raw):
        if raw == b"2" and len(attempts) < 2:
            attempts.append(raw)
            raise error
        return int(raw)

    async def run():
        while not consumer.closing:
            try:
                await consume(consumer, lambda record: handled.append(record.value))
            except kiel.SchemaError:
                raised.append(list(handled))

    assert classify(error) == kind
    kiel_cluster.create_topic("orders")
    is_skipped = kind == BAD_RECORD and on_error == "skip"
    expected = [0, 1, 3] if is_skipped else [0, 1, 2, 3]
    async with await create(kiel_cluster, deserializer, retry_backoff_ms=10, on_error=on_error) as consumer:
        for number in range(4):
            kiel_cluster.produce("orders", number)
        running = asyncio.ensure_future(run())
        await until(lambda: set(handled) >= set(expected) or running.done())
    await asyncio.gather(running, return_exceptions=True)
    assert sorted(set(handled)) == expected
    assert len(attempts) == (1 if is_skipped else 2)
    # The preceding records are delivered before an unusable schema is reported.
    assert {tuple(each[:2]) for each in raised} == ({(0, 1)} if kind == UNUSABLE_SCHEMA else set())
    logbook.allow("orders[0]")
    logbook.allow("process() stopped")
