"""The exported metrics show the failures of consume_until_closed()."""

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.loop_handlers import failing_at
from tests.support.metric_scrapes import scrape, value
from tests.support.waiting import until


@pytest.mark.real_time
@pytest.mark.parametrize("by_partition", [False, True])
@async_test
async def test_failed_calls_and_the_age_of_a_retry_are_exported(cluster, logbook, by_partition):
    async def exported():
        found = await scrape(clients=[consumer], by_partition=by_partition)
        failed = value(found["kiel_process_records_total"], outcome="failed", messaging_destination_name="t")
        return failed, value(found["kiel_process_oldest_age_seconds"], messaging_destination_name="t")

    consumer = await member_of(cluster)
    handler = failing_at(500)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    await until(lambda: handler.calls.count(500) >= 3)
    assert min(await exported()) > 0
    consumer.seek("t", 0, 501)
    await cluster.caught_up(GROUP, "t")
    assert await exported() == (handler.calls.count(500), 0)
    await consumer.close()
    await loop
    logbook.expect("at offset 500")


@pytest.mark.real_time
@async_test
async def test_dead_letters_of_both_settings_are_exported(cluster, logbook):
    def handle(value):
        if value == 500:
            raise kiel.Reject("invalid")

    cluster.produce("t", b"{", serializer=bytes)
    consumer = await member_of(cluster, on_error="dead-letter")
    loop = kiel.consume_until_closed(consumer, "t", handle)
    await cluster.caught_up(GROUP, "t")
    found = await scrape(clients=[consumer])
    assert value(found["kiel_process_records_total"], outcome="dead_lettered", messaging_destination_name="t") == 2
    assert value(found["kiel_consumer_skipped_total"], messaging_destination_name="t") == 0
    await consumer.close()
    await loop
    logbook.expect("sent to the dead-letter topic")
