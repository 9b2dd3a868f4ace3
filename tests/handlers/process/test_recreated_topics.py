"""After a topic is deleted and recreated, its old committed offsets do not make process() skip records."""

import asyncio

import pytest

import kiel
from kiel.handlers.failures.failure_topic_admin import FailureTopicAdmin
from kiel.handlers.process.retry_consumer import CHECK_SECONDS
from tests.support.batches import batch_of
from tests.support.clients import GROUP, member_of
from tests.support.group_scripts import append, committed
from tests.support.scripted import KAFKA_4_4
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until

# Before Kafka 4.1, offset commits identify topics by name. Transactional offset commits always do.
COMMITS_BY_TOPIC_NAME = [(dict(KAFKA_4_4, offset_commit=(2, 9)), None), (KAFKA_4_4, "id")]


@pytest.mark.parametrize("versions, transactional_id", COMMITS_BY_TOPIC_NAME, ids=["4.0", "in transactions"])
@pytest.mark.parametrize("refresh_metadata", [True, False])
def test_next_member_handles_all_records_of_a_recreated_topic(refresh_metadata, versions, transactional_id):
    """This holds even if the first member leaves before a metadata refresh shows that the topic was recreated."""
    handled = []

    async def process_until(cluster, count):
        consumer = await member_of(cluster)
        processing = consumer.process(lambda record: handled.append(record.value), transactional_id=transactional_id)
        await until(lambda: len(handled) >= count)
        return consumer, processing

    async def scenario():
        with scripted_cluster(versions=versions, partitions=2) as cluster:
            append(cluster, 0, 1, 2, 3)
            consumer, processing = await process_until(cluster, 3)
            await until(lambda: committed(cluster) == {0: 3, 1: 0})
            cluster.delete("t")
            cluster.topics = {"t": {0: 1}}
            append(cluster, 0, 4, 5, 6, 7)
            if refresh_metadata:
                await consumer.cluster.refresh()
            await consumer.close()
            await processing
            consumer, processing = await process_until(cluster, 7)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert handled == [1, 2, 3, 4, 5, 6, 7]


def test_recreated_retry_topic_ignores_old_offsets(logbook):
    """A commit that fails while the topic is missing is retried, and stores the old offset for the new topic."""
    retry = "retry.%s.t.10ms" % GROUP
    attempts = []

    def handle(record):
        attempts.append(record.value)
        if attempts.count(record.value) == 1:
            raise ValueError("once")

    async def scenario():
        with scripted_cluster() as cluster:
            cluster.topics[retry] = {0: 1}
            append(cluster, 0, 1)
            consumer = await member_of(cluster)
            processing = consumer.process(handle, max_attempts=1, retry_later_ms=10, on_failure="skip")
            offsets = cluster.group(GROUP).offsets
            await until(lambda: offsets.get((retry, 0), [0])[0] == 1)
            old = offsets[retry, 0]
            cluster.delete(retry)
            cluster.topics[retry] = {0: 1}
            offsets[retry, 0] = old
            append(cluster, 0, 2)
            await until(lambda: len(attempts) == 4)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert attempts == [1, 1, 2, 2]
    logbook.expect("retry topic %s was deleted" % retry)
    logbook.allow("retry")


def test_retry_topic_recreated_just_after_its_deletion_was_noticed_ignores_old_offsets(logbook, monkeypatch):
    retry = "retry.%s.t.10ms" % GROUP
    attempts = []

    def handle(record):
        attempts.append(record.value)
        if len(attempts) == 1:
            raise ValueError("once")

    async def scenario():
        with scripted_cluster() as cluster:
            append(cluster, 0, 1)
            consumer = await member_of(cluster)
            processing = consumer.process(handle, max_attempts=1, retry_later_ms=10, on_failure="skip")
            offsets = cluster.group(GROUP).offsets
            await until(lambda: offsets.get((retry, 0), [0])[0] == 1)
            old = offsets[retry, 0]
            cluster.delete(retry)

            def recreate_with_old_offset(admin, name):
                monkeypatch.undo()
                admin.forget(name)
                cluster.topics[retry] = {0: 1}
                cluster.append(retry, 0, batch_of([(1000, None, b"2", None)]))
                offsets[retry, 0] = old

            monkeypatch.setattr(FailureTopicAdmin, "forget", recreate_with_old_offset)
            await until(lambda: len(attempts) == 3)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert attempts == [1, 1, 2]
    logbook.expect("retry topic %s was deleted" % retry)
    logbook.allow("retry")


def test_key_order_holds_after_a_deleted_retry_topic_was_noticed(logbook):
    """A key's later records follow a failed one only to a retry topic that the member reads."""
    retry = "retry.%s.t.2s" % GROUP
    handled = []

    def handle(record):
        if record.value == 2 and kiel.current_attempt().number == 1:
            raise ValueError("once")
        handled.append(record.value)

    async def scenario():
        with scripted_cluster() as cluster:
            append(cluster, 0, 1)
            consumer = await member_of(cluster)
            processing = consumer.process(handle, max_attempts=1, retry_later_ms=2000)
            await until(lambda: handled)
            cluster.delete(retry)
            await asyncio.sleep(1.7 * CHECK_SECONDS)
            cluster.append("t", 0, batch_of([(1000, b"key", value, None) for value in (b"2", b"3")]))
            await until(lambda: len(handled) == 3)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert handled == [1, 2, 3]
    logbook.expect("retry topic %s was deleted" % retry)
    logbook.allow("retry")
