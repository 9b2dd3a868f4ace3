"""A record's key reaches on_event, and no log, metric or health check."""

import asyncio
import json
import logging
import shlex
import subprocess
import sys

import pytest

import kiel
from kiel.web import check_health
from tests.docs import blocks
from tests.support.metric_scrapes import scrape
from tests.support.processing_helpers import SHORT_BACKOFF, member
from tests.support.waiting import until


def test_event_has_the_raw_key_outside_its_tuple(orders, kiel_cluster):
    kiel_cluster.produce("orders", 0, key="alice", partition=0)
    kiel_cluster.produce("orders", 1, partition=1)
    events = []

    async def scenario():
        async with member(orders, key_deserializer=bytes.decode) as consumer:
            processing = consumer.process(lambda record: None, on_event=events.append)
            await until(lambda: len(events) == 2)
        await processing

    asyncio.run(scenario())
    keyed, keyless = sorted(events)
    assert (keyed.key, keyless.key) == (b"alice", None)
    assert keyed == kiel.ProcessingEvent("done", "orders", 0, 0, 0, keyed.seconds, None)
    assert repr(keyed).startswith("ProcessingEvent(kind='done', ")
    assert "alice" not in repr(keyed) + json.dumps(keyed._asdict())


def test_failures_are_reported_by_offset_and_never_by_key(orders, kiel_cluster, logbook, caplog):
    caplog.set_level(logging.DEBUG, "kiel")
    errors = {"failing": ValueError, "rejected": kiel.Reject, "down": ConnectionError}
    for value in 2 * [*errors, "hanging", "healthy"]:
        kiel_cluster.produce("orders", value, key="alice-" + value, partition=0)
    kiel_cluster.produce("orders", b"{", key="alice-undecodable", partition=0, serializer=bytes)
    events = []

    async def handle(record):
        if record.value in errors:
            raise errors[record.value]("no luck")
        if record.value == "hanging":
            await asyncio.Event().wait()

    async def scenario():
        options = dict(SHORT_BACKOFF, max_attempts=2, retry_later_ms=10, handler_timeout_ms=100)
        async with member(orders) as consumer:
            processing = consumer.process(handle, outage_errors=ConnectionError, on_event=events.append, **options)
            await until(lambda: sum(event.kind == "dead_lettered" for event in events) == 6)
            page = check_health([consumer], details=True)
            reports = [page, consumer.health(), consumer.metrics(), await scrape(clients=[consumer])]
        await processing
        return repr(reports)

    reports = asyncio.run(scenario())
    assert {event.key for event in events if event.kind == "put_off"} >= {b"alice-failing", b"alice-down"}
    assert "no luck" in reports and "orders[0] at offset 10" in caplog.text
    assert "alice" not in reports + caplog.text
    for text in "no luck", "handler_timeout_ms", "cannot be deserialized":
        logbook.expect(text)


@pytest.mark.slow
@pytest.mark.real_time
def test_command_in_the_guide_prints_the_record_at_an_offset(kiel_cluster):
    kiel_cluster.create_topic("orders", 3)
    kiel_cluster.produce_many("orders", range(1200), partition=2)
    for key in "alice", "bob":
        kiel_cluster.produce("orders", "paid", key=key, partition=2)
    command = shlex.split(blocks.shell("docs/processing.rst", "kiel consume"))
    record = json.loads(subprocess.check_output([sys.executable, "-m", *command, "-b", kiel_cluster.bootstrap]))
    assert (record["offset"], record["key"]) == (1200, "alice")
