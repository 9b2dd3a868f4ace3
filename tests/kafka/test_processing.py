"""process() against Apache Kafka, with ZooKeeper-based groups, recreated topics and repeatedly killed members."""

import asyncio
import collections
import os
import re
import time

import pytest

import kiel
from kiel.handlers.process import retry_consumer
from tests.support import earlier_version
from tests.support.processor import is_bad
from tests.support.processor_pool import (
    PARTITIONS,
    RECORDS,
    ProcessorPool,
    kill_until_done,
    out_of_order_values,
    produce_keyed_records,
)
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = pytest.mark.slow


async def committed(brokers, group, topic):
    """Return the sum of the group's committed offsets, which is the number of finished records."""
    async with kiel.Admin(brokers) as admin:
        return sum((await admin.committed(group)).get(topic, {}).values())


async def dead_letters(brokers, topic, count):
    """Return the values in `topic` once there are at least `count`, or after 60 seconds."""
    found = set()
    deadline = time.monotonic() + 60
    async with kiel.SingleConsumer(brokers) as consumer:
        while len(found) < count and time.monotonic() < deadline:
            found.update(await consumer.consume(topic, start=consumer.BEGINNING))
    return found


def test_zookeeper_group_processes_each_record_once_across_rebalance(kafka, zookeeper, logbook):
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

    def start_member():
        # The pattern also matches the group's dead-letter topic, which the group must not consume.
        options = dict(topics=re.compile(r"(dlq\.processed\.)?tickets$"), auto_offset_reset="earliest")
        options["zk_session_timeout_ms"] = LONG_SESSION_MS
        consumer = kiel.GroupedConsumer(kafka.bootstrap, "processed", [zookeeper.address], **options)
        return consumer, consumer.process(handle, concurrency=8)

    async def scenario():
        async with kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce("tickets", largest)
            await producer.produce_many("tickets", range(200))
            first, first_processing = start_member()
            await until(lambda: len(handled) >= 50, 120)
            second, second_processing = start_member()
            await until(lambda: second.allocation, 120)
            await producer.produce_many("tickets", range(200, 400))
        await asyncio.wait_for(all_done.wait(), 30)
        await until(lambda: dead_letters(kafka.bootstrap, "dlq.processed.tickets", 2), 120)
        await first.close()
        assert second.subscribed == ["tickets"]
        await second.close()
        await asyncio.gather(first_processing, second_processing)

    asyncio.run(scenario())
    logbook.expect("dead-letter topic: Reject: never")
    logbook.allow("commit failed; retrying")
    assert set(handled.values()) == {1}
    assert asyncio.run(committed(kafka.bootstrap, "processed", "tickets")) == 401


def test_process_continues_after_topic_is_recreated(kafka, logbook):
    kafka.create_topic("remade", 1)
    seen = []

    def handle(record):
        seen.append(record.value)
        if record.value == "old":
            raise kiel.Retry(after_ms=300)

    async def send(*values):
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce("remade", value) for value in values])

    async def scenario():
        await send("first", "old")
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "remaking", ["remade"], auto_offset_reset="earliest")
        processing = consumer.process(handle, max_attempts=1000, backoff_ms=10, backoff_max_ms=10)
        await until(lambda: "old" in seen)
        kafka.delete_topic("remade")
        kafka.create_topic("remade", 1)
        await send("new")
        await until(lambda: "new" in seen)
        await consumer.close()
        await processing
        assert seen.count("first") == seen.count("new") == 1

    asyncio.run(scenario())
    for text in "retry", "remade":
        logbook.allow(text)
    assert asyncio.run(committed(kafka.bootstrap, "remaking", "remade")) == 1


def test_retry_topic_gains_partitions_with_source_and_is_recreated_if_deleted(kafka, logbook, monkeypatch):
    monkeypatch.setattr(retry_consumer, "CHECK_SECONDS", 0.5)
    kafka.create_topic("widening", 1)
    seen = collections.Counter()
    retry = "retry.widening.widening.1s"

    def handle(record):
        seen[record.value] += 1
        if seen[record.value] == 1:
            raise ValueError("once")

    async def scenario():
        options = dict(auto_offset_reset="earliest", metadata_max_age_ms=1000)
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "widening", ["widening"], **options)
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=1000)
        async with kiel.Admin(kafka.bootstrap) as admin, kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce("widening", 0)
            await until(lambda: seen[0] == 2, interval=0.05, describe=lambda: seen)
            await admin.create_partitions({"widening": 3})
            await until(lambda: len(consumer.allocation.get("widening", ())) == 3, interval=0.05, describe=lambda: seen)
            await producer.produce("widening", 2, partition=2, key="two")
            await until(lambda: seen[2] == 2, interval=0.05, describe=lambda: seen)
            await admin.delete_topics(retry)
            await producer.produce("widening", 3, partition=2, key="two")
            await until(lambda: seen[3] == 2, interval=0.05, describe=lambda: seen)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    for text in "retry", retry, "failure handling", "look up the retry topics":
        logbook.allow(text)


class MixedMembers(ProcessorPool):
    """Every second member runs the kiel in the directory `earlier`."""

    def __init__(self, earlier, *arguments):
        super().__init__(*arguments)
        # `python -m` imports from the working directory first.
        self._next_command = ["sh", "-c", 'cd "$0" && exec "$@"', earlier, *self._command]

    def start_member(self):
        super().start_member()
        self._command, self._next_command = self._next_command, self._command

    def must_exit(self):
        # In 7f657d3, close() during process() occasionally hangs until its timeout.
        return [each for each in self.running if each.args[0] != "sh"]


@pytest.fixture(
    scope="module",
    params=[
        *earlier_version.COMMITS,
        pytest.param(earlier_version.FORMAT_6, marks=pytest.mark.release),
        pytest.param(earlier_version.PREVIOUS_RELEASE, marks=pytest.mark.release),
    ],
)
def earlier(request, tmp_path_factory):
    return earlier_version.export(str(tmp_path_factory.mktemp("earlier")), request.param)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("count, kills", [(RECORDS, 2), pytest.param(200000, 10, marks=pytest.mark.soak)])
def test_killed_members_of_two_kiel_versions_lose_no_records(kafka, earlier, tmp_path, record_property, count, kills):
    name = "trial-%d-%s" % (count, os.path.basename(earlier))
    kafka.create_topic(name, PARTITIONS)
    asyncio.run(produce_keyed_records(kafka.bootstrap, name, count))
    members = MixedMembers(earlier, tmp_path, ",".join(kafka.bootstrap), name, name)
    uncommitted, seconds = kill_until_done(members, kafka.bootstrap, name, 5, count, kills)
    handled = members.handled()
    bad = {value for value in range(count) if is_bad(value)}
    assert asyncio.run(dead_letters(kafka.bootstrap, "dlq.%s.%s" % (name, name), len(bad))) == bad
    good = set(range(count)) - bad
    assert sorted(set(handled) ^ good)[:9] == []
    assert out_of_order_values(dict.fromkeys(handled)) == []
    duplicates = len(handled) - len(good)
    record_property("figures", "%d records, %d kills, %d handled twice, %d s" % (count, kills, duplicates, seconds))
    # The margin covers dead letters, and a survivor whose last commit fails during the rebalance.
    assert duplicates < uncommitted + count / 10
