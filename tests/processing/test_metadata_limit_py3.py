"""process() with transactions where brokers take less text beside an offset than usual: nothing is sent twice."""

import asyncio
import collections
import random

import pytest

import kiel
from kiel.processing import committer, runner
from tests.support.clients import SCRIPTED
from tests.support.handling import until
from tests.support.scripted import Error
from tests.support.transactional import ended, scripted

RECORDS = 300
TOO_LARGE = 12

# These need a service that is down.
WAITING = set(random.Random(1).sample(range(RECORDS), RECORDS // 3))


class Limit:
    """What the brokers take."""

    def __init__(self, cluster, most):
        self.most = most
        self.refused = 0
        cluster.brokers[0].on("txn_offset_commit", self)

    def __call__(self, call):
        texts = [each.committed_metadata or "" for topic in call.body.topics for each in topic.partitions]
        if max(map(len, texts)) <= self.most:
            return None
        self.refused += 1
        return Error(TOO_LARGE)


def counted(cluster):
    """How often each record counts that was sent."""
    return collections.Counter(value for state, values in ended(cluster) if state == "committed" for value in values)


def started(cluster, handle):
    consumer = kiel.ManagedConsumer(cluster.addresses, "g", ["in"], **dict(SCRIPTED, auto_offset_reset="earliest"))
    options = dict(on_failure="skip", concurrency=8, max_attempts=10**6, backoff_ms=1, backoff_max_ms=1)
    return consumer, consumer.process(handle, transactional_id="id", circuit_breaker_threshold=None, **options)


def some_wait(record):
    if record.value in WAITING:
        raise kiel.Retry(after_ms=500)
    return kiel.Message("t", record.value)


def run(scene):
    async def run_it():
        with scripted() as cluster:
            cluster.topics["in"] = {0: 1}
            log = cluster.log("in", 0)
            chance = random.Random(2)
            for number in range(RECORDS):
                # The gaps of a compacted topic need more metadata.
                log.end += chance.randrange(200000)
                cluster.put_messages("in", 0, [b"%d" % number])
            await scene(cluster)

    asyncio.run(run_it())


def test_full_metadata_is_logged_and_a_restart_repeats_nothing(logbook, monkeypatch):
    monkeypatch.setattr(runner, "BLOCKED_WARNING_SECONDS", 0.1)

    async def scene(cluster):
        limit = Limit(cluster, 300)
        consumer, processing = started(cluster, some_wait)
        await until(lambda: len(counted(cluster)) >= 10 and not consumer.health()["processing"]["running"])
        await until(lambda: any("other keys wait; set retry_later_ms" in line for line in logbook.lines()))
        await consumer.close()
        await processing
        assert limit.refused
        consumer, processing = started(cluster, lambda record: kiel.Message("t", record.value))
        await until(lambda: len(counted(cluster)) == RECORDS, 40)
        await consumer.close()
        await processing
        assert set(counted(cluster).values()) == {1}

    run(scene)
    logbook.allow("retry")


def test_lowered_metadata_limit_names_broker_setting(logbook, monkeypatch):
    monkeypatch.setattr(committer, "TOO_LONG_SECONDS", 0.5)
    monkeypatch.setattr(committer, "LAST_SECONDS", 0.2)

    async def scene(cluster):
        limit = Limit(cluster, 4096)
        consumer, processing = started(cluster, some_wait)
        await until(lambda: len(counted(cluster)) == RECORDS - len(WAITING))
        assert not limit.refused
        limit.most = 50
        cluster.put_messages("in", 0, [b"%d" % RECORDS])
        with pytest.raises(kiel.KielError, match="raise their offset.metadata.max.bytes"):
            await processing
        await consumer.close()

    run(scene)
    for text in "retry", "commit failed", "the final", "process() stopped":
        logbook.allow(text)
