"""out_of_range_reset="nearest" under process(), on a broker that cannot tell where its log was truncated."""

import asyncio
import contextlib

import pytest

from tests.support.clients import GROUP, member_of
from tests.support.group_scripts import append, code
from tests.support.scripted import KAFKA_4_4, Error
from tests.support.seek_handlers import Handler, either_committer
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until

WITHOUT_EPOCHS = {api: versions for api, versions in KAFKA_4_4.items() if api != "offset_for_leader_epoch"}
RETRY = "retry.%s.t.10ms" % GROUP
RETRY_ONCE = dict(max_attempts=1, retry_later_ms=10, on_failure="skip")


@contextlib.contextmanager
def cluster_with(count):
    with scripted_cluster(versions=WITHOUT_EPOCHS) as cluster:
        for topic in RETRY, "dlq.%s.t" % GROUP:
            cluster.topics[topic] = {0: 1}
        for value in range(count):
            append(cluster, 0, value)
        yield cluster


@contextlib.asynccontextmanager
async def processing(cluster, handler, **options):
    consumer = await member_of(cluster, out_of_range_reset="nearest")
    running = consumer.process(handler, **options)
    try:
        yield consumer
    finally:
        await consumer.close()
        await running


def committing(cluster, offset, topic="t"):
    return until(lambda: cluster.group(GROUP).offsets.get((topic, 0), [None])[0] == offset)


class FailingOnce(Handler):
    async def __call__(self, record):
        await super().__call__(record)
        if self.started.count(record.value) == 1:
            raise ValueError("once")


@either_committer
@pytest.mark.parametrize("is_running", [True, False])
def test_reset_to_the_end_is_committed_without_a_record(logbook, transactional_id, is_running):
    """The next owner would otherwise skip the records that are written before it starts."""
    handler = Handler()

    async def scenario():
        with cluster_with(5) as cluster:
            async with processing(cluster, handler, transactional_id=transactional_id):
                await committing(cluster, 5)
                if is_running:
                    cluster.log("t").cut(3)
                    await committing(cluster, 3)
            if not is_running:
                cluster.log("t").cut(3)
                async with processing(cluster, handler, transactional_id=transactional_id):
                    await committing(cluster, 3)
            append(cluster, 0, 13, 14, 15)
            async with processing(cluster, handler, transactional_id=transactional_id):
                await committing(cluster, 6)

    asyncio.run(scenario())
    assert sorted(handler.started) == [0, 1, 2, 3, 4, 13, 14, 15]
    assert len(logbook.expect("moves back 2 offsets")) == 1


def test_unfinished_record_that_survives_a_truncation_is_not_committed(logbook):
    handler = Handler([1])

    async def scenario():
        with cluster_with(5) as cluster:
            async with processing(cluster, handler, ordering="partition") as consumer:
                await committing(cluster, 1)
                cluster.log("t").cut(3)
                await until(lambda: handler.started.count(1) == 2)
                assert consumer.health()["processing"]["events"]["done"] == 1
                await committing(cluster, 1)
                handler.blocked = ()
                append(cluster, 0, 13)
                await committing(cluster, 4)

    asyncio.run(scenario())
    assert handler.started == [0, 1, 1, 2, 13]
    logbook.expect("moves back 2 offsets")
    logbook.expect("cancel")


def test_rewind_to_an_expired_offset_survives_a_restart(logbook):
    handler = Handler()

    async def scenario():
        with cluster_with(5) as cluster:
            async with processing(cluster, handler) as consumer:
                await committing(cluster, 5)
                cluster.log("t").truncate(3)
                consumer.pause("t")
                consumer.seek("t", 0, 1)
            async with processing(cluster, handler) as consumer:
                await until(lambda: len(handler.started) == 7)
                assert consumer.metrics()["expired"] == {"t": 2}

    asyncio.run(scenario())
    assert sorted(handler.started[5:]) == [3, 4]
    logbook.expect("2 offsets expired")


def test_record_that_is_sent_to_a_truncated_retry_topic_is_retried(logbook):
    """The end of that topic is already after the record when its reader looks it up."""
    handler = FailingOnce()

    async def scenario():
        with cluster_with(3) as cluster:
            async with processing(cluster, handler, **RETRY_ONCE):
                await committing(cluster, 3, RETRY)
                cluster.brokers[0].on("offset", Error(code("NOT_LEADER_OR_FOLLOWER")))
                cluster.log(RETRY).cut(0)
                append(cluster, 0, 3)
                await until(lambda: cluster.log(RETRY).end == 1)
                cluster.brokers[0].on("offset", None)
                await until(lambda: handler.started.count(3) == 2)

    asyncio.run(scenario())
    logbook.expect("%s[0]: offset 3 is out of range; resetting to the earliest offset" % RETRY)
    logbook.allow("retry")


@pytest.mark.parametrize("is_running", [True, False])
def test_expired_retries_are_counted_under_their_retry_topic(logbook, is_running):
    handler = FailingOnce()

    def expire_two_retries(cluster):
        append(cluster, 0, 8, 9, topic=RETRY)
        cluster.log(RETRY).truncate(cluster.log(RETRY).end)

    async def scenario():
        with cluster_with(1) as cluster:
            async with processing(cluster, handler, **RETRY_ONCE):
                await committing(cluster, 1, RETRY)
            if not is_running:
                expire_two_retries(cluster)
            async with processing(cluster, handler, **RETRY_ONCE) as consumer:
                if is_running:
                    append(cluster, 0, 1)
                    await committing(cluster, 2, RETRY)
                    expire_two_retries(cluster)
                await until(lambda: consumer.metrics()["expired"] == {"t": 0, RETRY: 2})

    asyncio.run(scenario())
    logbook.expect("2 offsets expired" if is_running else "up to 2 records in retry topic")
    logbook.allow("retry")
