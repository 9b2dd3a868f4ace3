"""What process() logs for failures that repeat."""

import logging

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of


async def run(cluster, count, handle, **options):
    cluster.create_topic("t", 1)
    cluster.produce_many("t", list(range(count)))
    consumer = await member_of(cluster)
    processing = consumer.process(handle, backoff_ms=10, **options)
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await processing


@async_test
async def test_dead_letters_get_one_warning_per_error_type(kiel_cluster, logbook):
    def handle(record):
        raise KeyError("id") if record.value % 2 else kiel.Reject("invalid")

    await run(kiel_cluster, 50, handle, dont_retry=KeyError)
    assert len(kiel_cluster.values("dlq.g.t")) == 50
    assert len(logbook.expect("sent to the dead-letter topic")) == 2


@pytest.mark.parametrize("options", [{}, {"batch_size": 3}, {"outage_errors": KeyError}])
@async_test
async def test_repeated_failure_has_one_traceback(kiel_cluster, logbook, caplog, options):
    calls = []

    def handle(argument):
        calls.append(argument)
        if len(calls) <= 4:
            raise KeyError("id")

    await run(kiel_cluster, 3 if "batch_size" in options else 1, handle, **options)
    warnings = [each for each in caplog.records if each.levelno >= logging.WARNING]
    assert [type(each.exc_info[1]) for each in warnings if each.exc_info] == [KeyError]
    lines = logbook.expect("the handler failed for")
    if not options:
        assert len(lines) == 4
        assert all("at offset 0 (attempt %d)" % number in line for number, line in enumerate(lines, 1))
