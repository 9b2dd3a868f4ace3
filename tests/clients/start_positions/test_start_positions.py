"""Once a consumer group is ready for a topic, "latest" skips none of its new records and replays no old ones."""

import asyncio
import logging
import re
import time

import pytest

import kiel
from kiel.coordination.starts import group_start, latest_policy
from kiel.handlers.tracker import commit_metadata
from tests.support.processing_helpers import CONSUMER_DEFAULTS
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

TOPIC = "orders"
NO_COMMIT = "not stored until its first commit"
WAYS = ["consume", "process", "transactional process"]


class Group:
    """Its topic has two partitions, each with one old record."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.name = cluster.unique_name("billing")
        self.kind = kiel.ManagedConsumer
        self.settings = dict(CONSUMER_DEFAULTS, auto_offset_reset="latest", auto_commit_interval_ms=30000)
        cluster.create_topic(TOPIC, 2)
        self.produce("old", 0, 1)

    def use_zookeeper(self, zookeeper):
        self.kind = kiel.GroupedConsumer
        self.settings = dict(
            zk_hosts="127.0.0.1:%d" % zookeeper.port, zk_session_timeout_ms=LONG_SESSION_MS, auto_offset_reset="latest"
        )

    def produce(self, value, *partitions):
        for partition in partitions:
            self.cluster.produce(TOPIC, value, partition=partition)

    def member(self, **settings):
        return self.kind(self.cluster.brokers, self.name, **{"topics": [TOPIC], **self.settings, **settings})

    async def run_until_ready(self, way, **settings):
        """Run a paused member, and return the offsets that were committed when it became ready."""
        async with self.member(**settings) as consumer:
            consumer.pause(TOPIC)
            running = []
            if way != "consume":
                running.append(consumer.process(print, transactional_id=None if way == "process" else self.name))
            await consumer.wait_until_ready()
            committed = await consumer.committed(TOPIC)
        await asyncio.gather(*running)
        return committed

    async def add_partition(self):
        async with kiel.Admin(self.cluster.brokers) as admin:
            await admin.create_partitions({TOPIC: 3})

    async def positions_of_next_member(self, **settings):
        async with self.member(**settings) as consumer:
            count = len(await consumer.committed(TOPIC))
            await until(lambda: len(consumer.allocation[TOPIC]) == count)
            await consumer.wait_until_ready()
            return consumer.offsets[TOPIC]


@pytest.fixture
def group(kiel_cluster):
    return Group(kiel_cluster)


def run(scenario):
    return asyncio.run(asyncio.wait_for(scenario, 60))


@pytest.mark.parametrize("in_background", [False, True])
@pytest.mark.parametrize("way", WAYS)
def test_start_is_committed_before_a_paused_member_is_ready(group, way, in_background):
    group.cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 2)
    assert run(group.run_until_ready(way, connect_in_background=in_background)) == {0: 1, 1: 1}


def test_process_commits_a_start_that_was_chosen_before_it_began(group, logbook):
    async def scenario():
        async with group.member(autocommit=False) as consumer:
            consumer.pause(TOPIC)
            await consumer.wait_until_ready()
            group.produce("new", 0)
            running = consumer.process(print)
            await consumer.wait_until_ready()
            assert await consumer.committed(TOPIC) == {0: 1, 1: 1}
        await running

    run(scenario())
    logbook.expect(NO_COMMIT)


def test_autocommit_stores_the_start_that_a_cancelled_process_has_left(group, logbook):
    group.cluster.push_errors("create_topics", ["NOT_CONTROLLER"] * 10000)

    async def scenario():
        consumer = group.member(connect_in_background=True)
        running = consumer.process(print)
        await until(lambda: consumer.offsets == {TOPIC: {0: 1, 1: 1}})
        assert await consumer.committed(TOPIC) == {0: None, 1: None}
        running.cancel()
        await consumer.wait_until_ready()
        assert await consumer.committed(TOPIC) == {0: 1, 1: 1}
        await consumer.close()

    run(scenario())
    logbook.allow("process() cannot start yet")


def test_denied_start_commit_is_raised_and_retried(group, logbook):
    group.cluster.push_errors("offset_commit", ["TOPIC_AUTHORIZATION_FAILED"] * 10000)

    async def scenario():
        async with group.member(retry_backoff_ms=100, retry_backoff_max_ms=100) as consumer:
            with pytest.raises(kiel.AuthorizationError):
                await consumer.wait_until_ready()
            group.cluster.clear_errors("offset_commit")
            await group.cluster.caught_up(group.name, [TOPIC], timeout_ms=20000)

    run(scenario())
    logbook.expect("was not committed")


def test_member_without_autocommit_keeps_its_start_until_it_unsubscribes(group, logbook):
    group.cluster.create_topic("refunds")

    async def scenario():
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            group.cluster.produce(TOPIC, "backfilled", partition=0, timestamp=1500000000000)
            await consumer.subscribe([TOPIC, "refunds"])
            await consumer.wait_until_ready()
            assert consumer.offsets[TOPIC] == {0: 1, 1: 1}
            await consumer.unsubscribe()
            group.produce("while unsubscribed", 1)
            await consumer.subscribe([TOPIC])
            await consumer.wait_until_ready()
            assert consumer.offsets[TOPIC] == {0: 2, 1: 2}
            assert await consumer.committed(TOPIC) == {0: None, 1: None}

    run(scenario())
    logbook.expect(NO_COMMIT)


def test_member_without_autocommit_warns_until_the_group_has_committed(group, logbook):
    async def scenario():
        await group.run_until_ready("consume", autocommit=False)
        group.produce("new", 0)
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            await consumer.commit_offsets({TOPIC: {0: 2}})
        await group.run_until_ready("consume", autocommit=False)

    run(scenario())
    first, second = logbook.expect(NO_COMMIT)
    assert "skips 2 records" in first
    assert "skips 3 records" in second


def test_warning_counts_unread_records_that_are_older_than_the_new_owner(group, logbook):
    async def scenario():
        async with group.member(autocommit=False) as first:
            await first.wait_until_ready()
            group.produce("unread", 0, 1)
            async with group.member(autocommit=False) as second:
                await second.wait_until_ready()
                logbook.expect(NO_COMMIT)
                await first.close()
                await until(lambda: second.offsets[TOPIC] == {0: 2, 1: 2})

    run(scenario())
    logbook.expect("skips 2 records in 1 partitions")


def test_eager_rebalance_does_not_repeat_an_uncommitted_reset(group, logbook):
    group.cluster.create_topic("refunds")

    async def scenario():
        await group.run_until_ready("consume")
        group.produce("expired", 0)
        group.cluster.delete_records(TOPIC, 0, 2)
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            while consumer.position(TOPIC, 0) != 2:
                await consumer.consume(TOPIC)
            group.produce("new", 0)
            for topics in [TOPIC, "refunds"], [TOPIC]:
                await consumer.subscribe(topics)
                await consumer.wait_until_ready()
                assert consumer.position(TOPIC, 0) == 2
            assert await consumer.consume(TOPIC, timeout_ms=20000) == ["new"]
            assert await consumer.committed(TOPIC) == {0: 1, 1: 1}

    run(scenario())
    assert len(logbook.expect("out of range")) == 1


async def check_added_partition(group, way):
    await group.run_until_ready(way)
    # A member that has only inherited the group's start passes it on.
    await group.run_until_ready(way)
    await group.add_partition()
    group.cluster.produce(TOPIC, "backfilled", partition=2, timestamp=1500000000000)
    group.produce("new", 2)
    assert await group.positions_of_next_member() == {0: 1, 1: 1, 2: 0}


@pytest.mark.parametrize("way", WAYS)
def test_added_partition_is_new_to_a_member_that_starts_later(group, way):
    run(check_added_partition(group, way))


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS[:2])
def test_added_partition_is_new_to_a_later_zookeeper_member(group, zookeeper, way):
    group.use_zookeeper(zookeeper)
    run(check_added_partition(group, way))


@pytest.mark.parametrize("is_transactional", [False, True])
def test_first_manual_commit_covers_the_other_partitions(group, is_transactional, logbook):
    async def scenario():
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            if is_transactional:
                async with kiel.Producer(group.cluster.brokers, transactional_id=group.name) as producer:
                    async with producer.transaction() as transaction:
                        await transaction.send_offsets(consumer, {TOPIC: {0: 1}})
            else:
                await consumer.commit_offsets({TOPIC: {0: 1}})
        await group.add_partition()
        group.produce("new", 1, 2)
        assert await group.positions_of_next_member(autocommit=False) == {0: 1, 1: 1, 2: 0}

    run(scenario())
    logbook.expect(NO_COMMIT)


@pytest.mark.parametrize("metadata", ["", "committed by an earlier version", "the application's own"])
def test_takeover_skips_old_records_with_a_warning(group, logbook, metadata):
    group.produce("old", 1, 1)
    group.cluster.delete_records(TOPIC, 1, 1)

    async def scenario():
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            await consumer.commit_offsets({TOPIC: {0: 1}}, metadata)
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            await consumer.commit_offsets({TOPIC: {0: 1}})
        # All commits are tagged now, but the group's real start remains unknown.
        group.produce("new", 1)
        assert await group.positions_of_next_member(autocommit=False) == {0: 1, 1: 3}

    run(scenario())
    logbook.expect(NO_COMMIT)
    assert len(logbook.expect("skips 2 records in 1 partitions: orders[1]")) == 2


@pytest.mark.parametrize("way", WAYS)
def test_future_timestamp_does_not_replay_old_records_in_a_new_group(group, logbook, way):
    async def scenario():
        await start_beside_a_future_timestamp(group)
        assert await group.run_until_ready(way) == {0: 1, 1: 3}

    run(scenario())
    logbook.expect(NO_COMMIT)
    assert len(logbook.expect("skips 2 records in 1 partitions: orders[1]")) == 1


def test_manual_commits_replay_from_a_future_timestamp_rather_than_skip(group, logbook):
    async def scenario():
        await start_beside_a_future_timestamp(group)
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            assert consumer.offsets[TOPIC] == {0: 1, 1: 1}

    run(scenario())
    logbook.expect(NO_COMMIT)


async def start_beside_a_future_timestamp(group):
    """Commit the start of partition 0 only, as the faster of a new group's two members does."""
    group.cluster.produce(TOPIC, "wrong clock", partition=1, timestamp=int(time.time() + 1800) * 1000)
    group.produce("old", 1)
    async with group.member(autocommit=False) as consumer:
        await consumer.wait_until_ready()
        await consumer.commit_offsets({TOPIC: {0: 1}})


async def delete_offset(group, partition):
    async with kiel.Admin(group.cluster.brokers) as admin:
        await admin.delete_offsets(group.name, {TOPIC: [partition]})


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("count", [0, 3])
def test_lost_offset_starts_at_the_end_and_warns_if_that_skips_records(group, logbook, way, count):
    async def scenario():
        await group.run_until_ready(way)
        group.produce("history", *[1] * count)
        await delete_offset(group, 1)
        assert await group.run_until_ready(way) == {0: 1, 1: 1 + count}

    run(scenario())
    if count:
        (warning,) = logbook.expect("have expired, were deleted")
        assert "skips 3 records in 1 partitions: orders[1]" in warning


def test_manual_commits_log_how_far_back_a_partition_starts(group, caplog):
    caplog.set_level(logging.INFO, "kiel")

    async def scenario():
        await group.run_until_ready("consume")
        group.produce("history", 1)
        await delete_offset(group, 1)
        await asyncio.sleep(30)
        assert await group.positions_of_next_member(autocommit=False) == {0: 1, 1: 1}

    run(scenario())
    assert re.search(r"orders\[1\]; reading from the group's start, 3\d s ago", caplog.text)


def test_member_warns_when_it_skips_a_new_topic_of_its_pattern(group, logbook):
    def allocate(members, partitions):
        """The second member owns no partition with a commit."""
        assignment = {member: {} for member in members}
        assignment[members[0]][TOPIC] = [0, 1] if "orders:0" in partitions else []
        assignment[members[-1]]["orders-eu"] = [0] if "orders-eu:0" in partitions else []
        return assignment

    async def scenario():
        group.settings.update(topics=re.compile(TOPIC), allocator_fn=allocate)
        async with group.member(client_id="first") as first:
            await first.wait_until_ready()
            group.cluster.create_topic("orders-eu")
            group.cluster.produce("orders-eu", "new")
            await group.run_until_ready("consume", client_id="second")

    run(scenario())
    logbook.expect("skips 1 records in 1 partitions: orders-eu[0]")


async def rebalance(consumer):
    """Revoke and return all partitions, as a polling application lets an eager member do."""
    await consumer.subscribe([TOPIC, "refunds"])
    await consumer.consume("refunds", timeout_ms=5000)
    await consumer.wait_until_ready()


def test_uncommitted_partition_resumes_after_its_last_acknowledged_record(group, logbook):
    group.cluster.create_topic("refunds")

    async def scenario():
        async with group.member(autocommit=False) as consumer:
            await consumer.wait_until_ready()
            for value in "handled", "given back":
                group.produce(value, 0)
                assert await consumer.consume(TOPIC, timeout_ms=5000) == [value]
            consumer.give_back()
            await rebalance(consumer)
            assert await consumer.consume(TOPIC, timeout_ms=5000) == ["given back"]

    run(scenario())
    logbook.expect(NO_COMMIT)


def test_aborted_first_transaction_redelivers_records_acknowledged_before_a_rebalance(group, logbook):
    group.cluster.create_topic("refunds")

    async def scenario():
        producer = kiel.Producer(group.cluster.brokers, transactional_id=group.name)
        async with producer, group.member(autocommit=False, rebalance_drain_ms=1000) as consumer:
            await consumer.wait_until_ready()
            group.produce("aborted", 0)
            with pytest.raises(kiel.KielError):
                async with producer.transaction(consumer):
                    assert await consumer.consume(TOPIC, timeout_ms=5000) == ["aborted"]
                    consumer.acknowledge()
                    await rebalance(consumer)
            assert await consumer.consume(TOPIC, timeout_ms=5000) == ["aborted"]

    run(scenario())
    logbook.expect(NO_COMMIT)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("leaving", [0, 1])
def test_group_without_commits_repeats_nothing_that_another_member_has_read(
    group, logbook, monkeypatch, protocol, leaving
):
    monkeypatch.setattr(latest_policy, "SETTLING_MS", 5000)
    received = []

    async def read(consumer):
        async for record in consumer.records(TOPIC):
            received.append((record.partition, record.offset))

    async def feed(members, count):
        await until(lambda: all(each.allocation for each in members))
        await until(lambda: sum(len(each.offsets[TOPIC]) for each in members) == count)
        expected = len(set(received)) + count
        group.produce("new", *range(count))
        await until(lambda: len(set(received)) == expected)

    async def scenario():
        members = []
        loops = []
        for _ in range(2):
            members.append(group.member(autocommit=False, group_protocol=protocol, metadata_max_age_ms=1000))
            await members[-1].connect()
            loops.append(asyncio.ensure_future(read(members[-1])))
            await feed(members, 2)
        await group.add_partition()
        await feed(members, 3)
        await asyncio.sleep(10)
        await members.pop(leaving).close()
        await feed(members, 3)
        await members[0].close()
        await asyncio.gather(*loops)

    run(scenario())
    assert len(received) == len(set(received)) == 10
    logbook.expect(NO_COMMIT)


def test_response_handler_override_sees_only_the_starting_partitions(group, logbook):
    seen = set()

    class Subclass(kiel.ManagedConsumer):
        def handle_offset_fetch_response(self, response):
            offsets = super().handle_offset_fetch_response(response)
            seen.update(offsets)
            return offsets

    async def scenario():
        group.kind = Subclass
        async with group.member(post_rebalance_callback=lambda *_: {(TOPIC, 0): 0}, autocommit=False) as consumer:
            await consumer.wait_until_ready()

    run(scenario())
    logbook.expect(NO_COMMIT)
    assert seen == {(TOPIC, 1)}


def test_tag_and_padding_preserve_the_metadata_of_process():
    start = group_start.GroupStart(1700000000000, 2, False)
    metadata = commit_metadata.CommitMetadata(5, 1, [(7, 9)], {5: 2})
    text = commit_metadata.padded(group_start.write(commit_metadata.write(metadata), start), 4096)
    assert (commit_metadata.read(text, 5, 10), group_start.read(text)) == (metadata, start)


def test_member_is_not_ready_before_joining_when_its_pattern_gains_a_first_match(group, logbook):
    group.cluster.push_errors("group_coordinator", ["COORDINATOR_NOT_AVAILABLE"] * 10000)

    async def scenario():
        async with group.member(topics=re.compile("refunds"), metadata_max_age_ms=1000) as consumer:
            ready = consumer.wait_until_ready()
            group.cluster.create_topic("refunds")
            await until(lambda: consumer.subscribed)
            await asyncio.sleep(0.1)
            assert not ready.done()
            group.cluster.clear_errors("group_coordinator")
            await ready

    run(scenario())
    logbook.allow("no topic matches")
