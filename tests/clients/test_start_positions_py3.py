"""Once a consumer group is ready for a topic, "latest" skips none of its new records and replays no old ones."""

import asyncio
import time

import pytest

import kiel
from kiel.coordination import group_start
from kiel.processing import commit_metadata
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
        self.settings = dict(zk_hosts="127.0.0.1:%d" % zookeeper.port, zk_session_timeout_ms=LONG_SESSION_MS)

    def produce(self, value, *partitions):
        for partition in partitions:
            self.cluster.produce(TOPIC, value, partition=partition)

    def member(self, **settings):
        return self.kind(self.cluster.brokers, self.name, topics=[TOPIC], **{**self.settings, **settings})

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

    async def positions_of_next_member(self):
        async with self.member() as consumer:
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
        assert await group.positions_of_next_member() == {0: 1, 1: 1, 2: 0}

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
        assert await group.positions_of_next_member() == {0: 1, 1: 3}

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
    assert len(logbook.expect("skips 3 records in 1 partitions: orders[1]")) == 1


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
    text = commit_metadata.padded(5, group_start.write(commit_metadata.write(metadata), start), 4096)
    assert (commit_metadata.read(text, 5, 10), group_start.read(text)) == (metadata, start)
