"""``health()["retrying"]`` has the same keys and meaning for process() and consume_until_closed()."""

import asyncio

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.waiting import until


@pytest.mark.parametrize("engine", ["loop", "process", "process with a hold"])
@async_test
async def test_retrying_describes_the_failing_record(kiel_cluster, logbook, engine):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", [0, 1])
    failing = {1}

    def handle(record):
        if record.value in failing:
            raise OSError("unavailable")

    consumer = await member_of(kiel_cluster)
    if engine == "loop":
        running = kiel.consume_until_closed(consumer, "t", handle, records=True)
    elif engine == "process with a hold":
        running = consumer.process(handle, max_attempts=1, on_failure="hold", backoff_ms=50, backoff_max_ms=50)
    else:
        running = consumer.process(handle, max_attempts=1000, backoff_ms=50, backoff_max_ms=50)
    await until(lambda: "retrying" in consumer.health())
    await asyncio.sleep(1)
    failure = consumer.health()["retrying"]["t"]
    assert failure.pop("retrying_ms") >= 999 and failure.pop("attempts") > 1
    assert failure == {"partition": 0, "offset": 1, "error": "OSError: unavailable"}
    failing.clear()
    await kiel_cluster.caught_up(GROUP, "t")
    assert "retrying" not in consumer.health()
    await consumer.close()
    await running
    logbook.expect("unavailable")
