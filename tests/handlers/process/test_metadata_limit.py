"""Transactional process() produces no duplicates when brokers have a low offset.metadata.max.bytes."""

import asyncio
import collections
import random

import pytest

import kiel
from kiel.handlers.process import committer, consumer_group_runner
from tests.support.clients import SCRIPTED
from tests.support.scripted import Error
from tests.support.transaction_helpers import completed_transactions, scripted_cluster
from tests.support.waiting import until

RECORDS = 300
OFFSET_METADATA_TOO_LARGE = 12

# These records depend on a service that is down.
RETRYING = set(random.Random(1).sample(range(RECORDS), RECORDS // 3))


class MetadataLimit:
    """Makes the broker reject a TxnOffsetCommit whose metadata is longer than `max_length`."""

    def __init__(self, cluster, max_length):
        self.max_length = max_length
        self.rejected = 0
        cluster.brokers[0].on("txn_offset_commit", self)

    def __call__(self, call):
        texts = [each.committed_metadata or "" for topic in call.body.topics for each in topic.partitions]
        if max(map(len, texts)) <= self.max_length:
            return None
        self.rejected += 1
        return Error(OFFSET_METADATA_TOO_LARGE)


def committed_counts(cluster):
    """Count how often each output value appears in committed transactions."""
    return collections.Counter(
        value for state, values in completed_transactions(cluster) if state == "committed" for value in values
    )


def start_processing(cluster, handle):
    consumer = kiel.ManagedConsumer(cluster.addresses, "g", ["in"], **dict(SCRIPTED, auto_offset_reset="earliest"))
    options = dict(on_failure="skip", concurrency=8, max_attempts=10**6, backoff_ms=1, backoff_max_ms=1)
    return consumer, consumer.process(handle, transactional_id="id", circuit_breaker_threshold=None, **options)


def retry_some(record):
    if record.value in RETRYING:
        raise kiel.Retry(after_ms=500)
    return kiel.Message("t", record.value)


def run(scenario):
    async def main():
        with scripted_cluster() as cluster:
            cluster.topics["in"] = {0: 1}
            log = cluster.log("in", 0)
            rng = random.Random(2)
            for number in range(RECORDS):
                # The gaps of a compacted topic need more metadata.
                log.end += rng.randrange(200000)
                cluster.put_messages("in", 0, [b"%d" % number])
            await scenario(cluster)

    asyncio.run(main())


def test_full_metadata_is_logged_and_restart_produces_no_duplicates(logbook, monkeypatch):
    monkeypatch.setattr(consumer_group_runner, "BLOCKED_WARNING_SECONDS", 0.1)

    async def scenario(cluster):
        limit = MetadataLimit(cluster, 300)
        consumer, processing = start_processing(cluster, retry_some)
        await until(lambda: len(committed_counts(cluster)) >= 10 and not consumer.health()["processing"]["running"])
        await until(lambda: any("other keys wait; set retry_later_ms" in line for line in logbook.lines()))
        await consumer.close()
        await processing
        assert limit.rejected
        consumer, processing = start_processing(cluster, lambda record: kiel.Message("t", record.value))
        await until(lambda: len(committed_counts(cluster)) == RECORDS, 40)
        await consumer.close()
        await processing
        assert set(committed_counts(cluster).values()) == {1}

    run(scenario)
    logbook.allow("retry")


def test_lowered_metadata_limit_raises_error_that_names_broker_setting(logbook, monkeypatch):
    monkeypatch.setattr(committer, "TOO_LONG_SECONDS", 0.5)
    monkeypatch.setattr(committer, "LAST_SECONDS", 0.2)

    async def scenario(cluster):
        limit = MetadataLimit(cluster, 4096)
        consumer, processing = start_processing(cluster, retry_some)
        await until(lambda: len(committed_counts(cluster)) == RECORDS - len(RETRYING))
        assert not limit.rejected
        limit.max_length = 50
        cluster.put_messages("in", 0, [b"%d" % RECORDS])
        with pytest.raises(kiel.KielError, match="raise their offset.metadata.max.bytes"):
            await processing
        await consumer.close()

    run(scenario)
    for text in "retry", "commit failed", "the final", "process() stopped":
        logbook.allow(text)
