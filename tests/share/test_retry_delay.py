"""A worker keeps a record for the `after_ms` of ``kiel.Retry``, even beyond the lock's duration."""

import kiel
from kiel.runtime import clock
from tests.share.job_queue import scenario
from tests.support.waiting import until

SECONDS = 40


def throttled_once(calls):
    def call(argument):
        calls.append(clock.now())
        if len(calls) == 1:
            raise kiel.Retry("throttled", after_ms=1000 * SECONDS)

    return call


@scenario()
async def test_no_worker_retries_a_handler_early(queue, logbook):
    calls = []
    for _ in range(2):
        (await queue.consumer()).process(throttled_once(calls))
    await queue.put([0])
    await until(lambda: len(calls) == 2, seconds=2 * SECONDS)
    assert calls[1] - calls[0] >= SECONDS
    logbook.expect("throttled")


@scenario()
async def test_consume_does_not_retry_a_deserializer_early(queue, logbook):
    calls = []
    consumer = await queue.consumer(deserializer=throttled_once(calls))
    await queue.put([0])
    while not await consumer.consume_records():
        pass
    assert calls[1] - calls[0] >= SECONDS
    logbook.expect("throttled")
