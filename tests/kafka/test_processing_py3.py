"""process() against Apache Kafka: groups by way of ZooKeeper, and processes that are killed all the time."""

import asyncio
import collections
import os
import re
import time

import pytest

import kiel
from kiel.processing import retry_consumer
from tests.support import earlier_version
from tests.support.processor import is_bad
from tests.support.processors import PARTITIONS, RECORDS, Members, fill, kill_until_done, overtaken
from tests.support.zookeeper import LONG_SESSION_MS


async def committed(brokers, group, topic):
    """How many records are done, by what the group has committed."""
    async with kiel.Admin(brokers) as admin:
        return sum((await admin.committed(group)).get(topic, {}).values())


async def dead_letters(brokers, topic, count):
    """The values that are there: `count` or more, unless it takes long."""
    found = set()
    end = time.monotonic() + 60
    async with kiel.SingleConsumer(brokers) as consumer:
        while len(found) < count and time.monotonic() < end:
            found.update(await consumer.consume(topic, start=consumer.BEGINNING))
    return found


def test_zookeeper_group(kafka, zookeeper, logbook):
    kafka.create_topic("tickets", 4)
    handled = collections.Counter()
    all_done = asyncio.Event()
    largest = "x" * 1048500

    async def handle(record):
        await asyncio.sleep(0.002)
        handled[record.value] += 1
        if record.value in (3, largest):
            raise kiel.Reject("never")
        if len(handled) == 401:
            all_done.set()

    def begun():
        # The topic of the dead letters matches, too, and isn't for this group.
        options = dict(topics=re.compile(r"(dlq\.processed\.)?tickets$"), auto_offset_reset="earliest")
        options["zk_session_timeout_ms"] = LONG_SESSION_MS
        consumer = kiel.GroupedConsumer(kafka.bootstrap, "processed", [zookeeper.address], **options)
        return consumer, consumer.process(handle, concurrency=8)

    async def scene():
        async with kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce("tickets", largest)
            await producer.produce_many("tickets", range(200))
            first, one = begun()
            while len(handled) < 50:
                await asyncio.sleep(0.01)
            second, other = begun()
            while not second.allocation:
                await asyncio.sleep(0.01)
            await producer.produce_many("tickets", range(200, 400))
        await asyncio.wait_for(all_done.wait(), 30)
        while not await dead_letters(kafka.bootstrap, "dlq.processed.tickets", 2):
            await asyncio.sleep(0.01)
        await first.close()
        assert second.subscribed == ["tickets"]
        await second.close()
        await asyncio.gather(one, other)

    asyncio.run(scene())
    logbook.expect("dead-letter topic: Reject: never")
    logbook.allow("commit failed; retrying")
    assert set(handled.values()) == {1}
    assert asyncio.run(committed(kafka.bootstrap, "processed", "tickets")) == 401


def test_recreated_topic(kafka, logbook):
    kafka.create_topic("remade", 1)
    seen = []

    def handle(record):
        seen.append(record.value)
        if record.value == "old":
            raise kiel.Retry(after_ms=300)

    async def send(*values):
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce("remade", value) for value in values])

    async def until_seen(value):
        end = time.monotonic() + 30
        while value not in seen:
            assert time.monotonic() < end
            await asyncio.sleep(0.01)

    async def scene():
        await send("first", "old")
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "remaking", ["remade"], auto_offset_reset="earliest")
        processing = consumer.process(handle, max_attempts=1000, backoff_ms=10, backoff_max_ms=10)
        await until_seen("old")
        kafka.delete_topic("remade")
        kafka.create_topic("remade", 1)
        await send("new")
        await until_seen("new")
        await consumer.close()
        await processing
        assert seen.count("first") == seen.count("new") == 1

    asyncio.run(scene())
    for text in "retry", "remade":
        logbook.allow(text)
    assert asyncio.run(committed(kafka.bootstrap, "remaking", "remade")) == 1


@pytest.mark.slow
def test_retry_topics_grow_and_are_recreated(kafka, logbook, monkeypatch):
    monkeypatch.setattr(retry_consumer, "CHECK_SECONDS", 0.5)
    kafka.create_topic("widening", 1)
    seen = collections.Counter()
    retry = "retry.widening.widening.1s"

    def handle(record):
        seen[record.value] += 1
        if seen[record.value] == 1:
            raise ValueError("once")

    async def settled(condition):
        end = time.monotonic() + 40
        while not condition():
            assert time.monotonic() < end, seen
            await asyncio.sleep(0.05)

    async def scene():
        options = dict(auto_offset_reset="earliest", metadata_max_age_ms=1000, session_timeout_ms=6000)
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "widening", ["widening"], **options)
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=1000)
        async with kiel.Admin(kafka.bootstrap) as admin, kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce("widening", 0)
            await settled(lambda: seen[0] == 2)
            await admin.create_partitions({"widening": 3})
            await settled(lambda: len(consumer.allocation.get("widening", ())) == 3)
            await producer.produce("widening", 2, partition=2, key="two")
            await settled(lambda: seen[2] == 2)
            await admin.delete_topics(retry)
            await producer.produce("widening", 3, partition=2, key="two")
            await settled(lambda: seen[3] == 2)
        await consumer.close()
        await processing

    asyncio.run(scene())
    for text in "retry", retry, "failure handling", "look up the retry topics":
        logbook.allow(text)


class MixedMembers(Members):
    """Every second member runs the kiel in the directory `earlier`."""

    def __init__(self, earlier, *arguments):
        super().__init__(*arguments)
        # `python -m` imports from the working directory first.
        self._next_line = ["sh", "-c", 'cd "$0" && exec "$@"', earlier, *self._line]

    def begin(self):
        super().begin()
        self._line, self._next_line = self._next_line, self._line


@pytest.fixture(scope="module", params=earlier_version.COMMITS)
def earlier(request, tmp_path_factory):
    return earlier_version.export(str(tmp_path_factory.mktemp("earlier")), request.param)


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize("count, kills", [(RECORDS, 2), pytest.param(200000, 10, marks=pytest.mark.soak)])
def test_killed_members_of_two_versions_lose_nothing(kafka, earlier, tmp_path, record_property, count, kills):
    name = "trial-%d-%s" % (count, os.path.basename(earlier))
    kafka.create_topic(name, PARTITIONS)
    asyncio.run(fill(kafka.bootstrap, name, count))
    members = MixedMembers(earlier, tmp_path, ",".join(kafka.bootstrap), name, name)
    uncommitted, seconds = kill_until_done(members, kafka.bootstrap, name, 5, count, kills)
    handled = members.handled()
    bad = {value for value in range(count) if is_bad(value)}
    assert asyncio.run(dead_letters(kafka.bootstrap, "dlq.%s.%s" % (name, name), len(bad))) == bad
    good = set(range(count)) - bad
    assert sorted(set(handled) ^ good)[:9] == []
    assert overtaken(dict.fromkeys(handled)) == []
    twice = len(handled) - len(good)
    record_property("figures", "%d records, %d kills, %d handled twice, %d s" % (count, kills, twice, seconds))
    # The margin covers dead letters, and a survivor whose last commit fails during the rebalance.
    assert twice < uncommitted + count / 10
