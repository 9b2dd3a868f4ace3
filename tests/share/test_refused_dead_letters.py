"""A job that is too large for the dead-letter topic neither ends nor stalls a share group's process()."""

import os

import kiel
from tests.share.job_queue import ALL_BACKENDS, scenario
from tests.support.waiting import until

LIMIT = "max.message.bytes"


async def start(queue, handled):
    """Process a large job that the handler rejects. Return the consumer and its dead-letter topic."""

    def handle(record):
        if isinstance(record.value, str):
            raise kiel.Reject("not a number")
        handled.append(record.value)

    dead = "dlq.%s.%s" % (queue.group, queue.topic)
    await queue.admin.create_topics(dead, 1, 1, configs={LIMIT: 2000})
    await queue.put([os.urandom(5000).hex()])
    consumer = await queue.consumer()
    consumer.process(handle, concurrency=1, backoff_ms=200, backoff_max_ms=400)
    return consumer, dead


def dead_letters(consumer):
    return consumer.health()["processing"]["events"]["dead_lettered"]


@scenario(ALL_BACKENDS)
async def test_size_limit_is_raised_for_a_large_job(queue, logbook):
    consumer, _ = await start(queue, [])
    await until(lambda: dead_letters(consumer) == 1)
    await queue.until_lag(0)
    logbook.expect("failed and was sent")
    logbook.allow("MESSAGE_TOO_LARGE")


# With this limit, the first delivery already runs alone.
@scenario(delivery_count_limit=2, isolation_level="read_committed")
async def test_other_jobs_continue_if_the_size_limit_cannot_be_raised(queue, logbook):
    queue.cluster.push_errors("incremental_alter_configs", ["TOPIC_AUTHORIZATION_FAILED"] * 1000)
    handled = []
    consumer, dead = await start(queue, handled)
    await until(lambda: consumer.health()["processing"]["errors"])
    await queue.put([1, 2])
    await until(lambda: sorted(handled) == [1, 2])
    assert dead_letters(consumer) == 0

    queue.cluster.clear_errors("incremental_alter_configs")
    await queue.admin.alter_configs("topic", {dead: {LIMIT: 100000}})
    await until(lambda: dead_letters(consumer) == 1)
    await queue.until_lag(0)
    logbook.expect("raise the topic's max.message.bytes")
    logbook.expect("failed and was sent")
    logbook.allow("MESSAGE_TOO_LARGE")
