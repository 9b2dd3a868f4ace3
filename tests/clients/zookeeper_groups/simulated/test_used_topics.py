"""A GroupedConsumer without `topics` fetches, commits and monitors only the topics that its application uses."""

import asyncio
import re

import pytest

import kiel
from kiel.testing.state.errors import codes
from kiel.web import check_health
from tests.programs import servers
from tests.support.shared_cluster import ALL_TOPICS, run
from tests.support.waiting import until


def test_unused_topic_is_assigned_but_not_fetched_committed_or_monitored():
    async def scenario(shared):
        consumer = await shared.member("orders")
        shared.produce("clicks", 1)
        for _ in range(3):
            assert check_health([consumer], stuck_ms=1000)["problems"] == []
            await asyncio.sleep(2)
        assert set(consumer.allocation) == ALL_TOPICS
        assert set(consumer.metrics()["consumed"]) == set(consumer.committable_offsets) == {"orders"}
        # An application may ask for the lag before it decides to consume.
        await until(lambda: consumer.lag("clicks") == {0: 2, 1: 2})
        await consumer.close()
        assert shared.fetched == shared.committed == {"orders"}

    run(scenario)


FIRST_CALLS = {
    "consume": lambda consumer: consumer.consume("views"),
    "seek": lambda consumer: consumer.seek("views", 0, 1),
    "commit": lambda consumer: consumer.commit_offsets({"views": {0: 1}}),
    "subscribe": lambda consumer: consumer.subscribe(["views"]),
    "any topic": lambda consumer: consumer.consume_records(),
}


@pytest.mark.parametrize("call", FIRST_CALLS)
def test_first_call_starts_a_topic(call):
    async def scenario(shared):
        consumer = await shared.member()
        assert shared.fetched == shared.committed == set()
        result = FIRST_CALLS[call](consumer)
        if result is not None:
            await result
        await asyncio.sleep(3)
        expected = ALL_TOPICS if call == "any topic" else {"views"}
        assert shared.fetched == shared.committed == expected

    run(scenario)


def test_process_does_not_use_its_own_dead_letter_topic():
    async def scenario(shared):
        dead_letters = "dlq.billing.orders"
        shared.cluster.create_topic(dead_letters, 2)
        # This member lists the topic in ZooKeeper, because it connects before process() excludes it.
        first = await shared.member()
        first.subscribe(sorted(ALL_TOPICS))
        second = kiel.GroupedConsumer(servers.BROKERS, servers.GROUP, servers.ZK_HOSTS, topics=re.compile(".*"))
        running = [each.process(shared.received.append) for each in (first, second)]
        await asyncio.wait_for(second.wait_until_ready(), 30)
        shared.produce(dead_letters, 1)
        await asyncio.sleep(40)
        assert check_health([first, second])["problems"] == []
        await asyncio.gather(first.close(), second.close(), *running)
        assert {record.topic for record in shared.received} == ALL_TOPICS
        assert shared.fetched == shared.committed == ALL_TOPICS

    run(scenario)


def test_record_between_readiness_and_the_first_call_is_delivered():
    async def scenario(shared):
        consumer = await shared.member("orders", auto_offset_reset="latest")
        shared.produce("views", 1)
        await asyncio.sleep(10)
        assert await consumer.consume("views") == [1]

    run(scenario)


def test_explicit_wait_before_any_call_stores_every_permitted_start():
    async def scenario(shared):
        shared.deny("clicks", "fetch", "offset_commit")
        first = await shared.member(auto_offset_reset="latest")
        await first.wait_until_ready()
        assert shared.committed == ALL_TOPICS - {"clicks"}
        assert shared.fetched == set()
        shared.produce("views", 1)
        await first.close()
        second = await shared.member(auto_offset_reset="latest")
        assert await second.consume("views") == [1]

    run(scenario)


def test_missing_offsets_are_raised_only_until_a_topic_is_in_use():
    async def scenario(shared):
        consumer = await shared.member(auto_offset_reset="none")
        with pytest.raises(kiel.NoOffsetsError):
            await consumer.wait_until_ready()
        consumer.seek("views", 0, 0)
        await consumer.wait_until_ready()
        assert await consumer.consume("views") == [0]

    run(scenario)


@pytest.mark.parametrize("api", ["offset_fetch", "offset", "fetch"])
def test_forbidden_topic_raises_only_once_it_is_used(api):
    async def scenario(shared):
        shared.deny("clicks", api)
        consumer = await shared.member("orders")
        await consumer.wait_until_ready()
        await asyncio.sleep(40)
        assert check_health([consumer])["problems"] == []
        with pytest.raises(kiel.AuthorizationError):
            await consumer.consume("clicks", timeout_ms=5000)

    run(scenario)


def test_unavailable_unused_topics_neither_warn_nor_prevent_readiness():
    async def scenario(shared):
        shared.cluster.set_leader("views", 0, -1)
        shared.deny("clicks", "offset", code=codes.NOT_LEADER_OR_FOLLOWER)
        consumer = await shared.member("orders")
        await asyncio.sleep(90)
        assert check_health([consumer])["problems"] == []

    run(scenario)


def test_existing_offsets_of_an_unused_topic_are_refreshed():
    async def scenario(shared):
        await (await shared.member("views")).close()
        requests = []
        shared.cluster.on_request.append(lambda _, call: requests.append(call.api))
        await shared.member(offset_refresh_ms=1000)
        await until(lambda: requests.count("offset_commit") > 1)
        assert shared.committed == {"views"}
        # A refresh that is denied logs no warning.
        shared.deny("views", "offset_commit")
        await asyncio.sleep(3)

    run(scenario)


def test_recreated_unused_topic_is_read_from_its_beginning_once_it_is_used():
    async def scenario(shared):
        consumer = await shared.member("orders", metadata_max_age_ms=1000)
        shared.cluster.delete_topic("views")
        shared.cluster.create_topic("views")
        shared.produce("views", 1)
        await asyncio.sleep(5)
        assert shared.committed == {"orders"}
        assert await consumer.consume("views") == [1]

    run(scenario)


def test_deploy_that_adds_a_topic_skips_nothing_after_its_first_call():
    async def scenario(shared):
        old = await shared.member("orders", auto_offset_reset="latest")
        await shared.member("orders", "refunds", auto_offset_reset="latest")
        await asyncio.sleep(1)
        shared.produce("refunds", 1)
        await old.close()
        await until(lambda: shared.received == [1, 1, 1])

    run(scenario)


def test_new_group_loses_nothing_if_a_partition_moves_before_the_first_call():
    async def scenario(shared):
        first = await shared.member("orders", auto_offset_reset="latest")
        await asyncio.sleep(1)
        shared.produce("refunds", 1)
        second = await shared.member("orders", auto_offset_reset="latest")
        await first.close()
        shared.read(second, "refunds")
        await until(lambda: shared.received == [1, 1, 1])

    run(scenario)


def test_topic_that_an_older_group_adds_starts_at_the_end_with_a_warning(logbook):
    async def scenario(shared):
        first = await shared.member("orders", auto_offset_reset="latest")
        await asyncio.sleep(1)
        shared.produce("views", 1)
        await first.close()
        await asyncio.sleep(3600)
        second = await shared.member("orders", auto_offset_reset="latest")
        assert logbook.lines() == []
        assert await second.consume("views", timeout_ms=3000) == []

    run(scenario)
    logbook.expect("skips 1 records in 1 partitions: views[0]")


@pytest.mark.parametrize("topics", [None, ["refunds"]])
def test_topic_that_only_other_members_read_is_reported(logbook, topics):
    async def scenario(shared):
        consumer = await shared.member("orders")
        other = await shared.member("refunds", topics=topics)
        if topics is None:
            shared.read(other, "orders")
        await asyncio.sleep(31)
        assert list(consumer.health()["unread"]) == ["refunds"]
        shared.read(consumer, "refunds")
        await until(lambda: not consumer.health()["unread"])

    run(scenario)
    assert len(logbook.expect("has never requested the topic")) == 1


def test_topic_whose_loop_has_ended_is_reported_unless_it_is_paused(logbook):
    async def scenario(shared):
        consumer = await shared.member("orders")
        await consumer.consume("views")
        consumer.pause("views")
        await consumer.consume("refunds")
        await asyncio.sleep(290)
        assert consumer.health()["unread"] == {}
        await asyncio.sleep(20)
        assert list(consumer.health()["unread"]) == ["refunds"]

    run(scenario)
    assert len(logbook.expect("stopped calling consume() for this topic")) == 1


def test_consuming_a_missing_topic_warns_once(logbook):
    async def scenario(shared):
        await shared.member("orders", "odrers")
        await asyncio.sleep(30)

    run(scenario)
    assert len(logbook.expect("topic odrers was not found")) == 1


async def liveness_problems(consumers, seconds):
    """Probe every 10 s, and return all reported problems."""
    found = []
    for _ in range(seconds // 10):
        await asyncio.sleep(10)
        found += check_health(consumers, "alive", stuck_ms=30000)["problems"]
    return found


def test_member_that_reads_nothing_fails_liveness_once_records_are_waiting(logbook):
    async def scenario(shared):
        broken = await shared.member(auto_offset_reset="latest")
        working = await shared.member("orders", auto_offset_reset="latest")
        shared.produce("clicks", 1)
        assert await liveness_problems([working, broken], 60) == []
        shared.produce("orders", 1)
        assert await liveness_problems([working, broken], 30) == []
        found = await liveness_problems([broken], 20)
        assert found and all("orders[" in each for each in found)
        broken.pause("orders")
        assert await liveness_problems([working, broken], 10) == []
        assert shared.fetched == shared.committed == {"orders"}

    run(scenario)
    logbook.expect("has never requested the topic")


def test_slow_deploy_that_adds_a_topic_fails_no_liveness_probe(logbook):
    async def scenario(shared):
        old = await shared.member("orders")
        new = await shared.member("orders", "refunds")
        restarted = await shared.member("orders")
        await asyncio.sleep(5)
        shared.produce("refunds", 1)
        assert await liveness_problems([old, new, restarted], 80) == []

    run(scenario)
    logbook.expect("has never requested the topic")


def test_member_that_has_yet_to_read_an_occasional_topic_passes_liveness(logbook):
    async def scenario(shared):
        first = await shared.member("orders")
        second = await shared.member("orders")
        await asyncio.sleep(5)
        shared.produce("refunds", 1)
        assert await first.consume("refunds")
        assert await liveness_problems([second], 80) == []

    run(scenario)
    logbook.expect("has never requested the topic")


def test_callback_gets_a_plain_dict_of_the_topics_in_use():
    async def scenario(shared):
        def save(consumer, revoked):
            saved.append(consumer.committable_offsets)
            return consumer.commit_offsets(saved[0])

        saved = []
        consumer = await shared.member("orders", autocommit=False, auto_offset_reset="earliest")
        consumer.pre_rebalance_callback = save
        await consumer.close()
        (offsets,) = saved
        assert type(offsets) is dict
        assert list(offsets) == ["orders"]
        assert shared.fetched == shared.committed == {"orders"}

    run(scenario)


def test_infrequent_lag_calls_return_numbers_without_using_the_topics():
    async def scenario(shared):
        consumer = await shared.member("orders")
        for topic in consumer.allocation:
            consumer.lag(topic)
        for count in (1, 2):
            await asyncio.sleep(100)
            shared.produce("clicks", count)
            await asyncio.sleep(10)
            assert consumer.lag("clicks") == {0: 1 + count, 1: 1 + count}
        assert shared.fetched == shared.committed == {"orders"}

    run(scenario)


def test_manual_commit_stores_the_start_of_a_quiet_topic_in_use(logbook):
    async def scenario(shared):
        first = await shared.member("orders", "refunds", autocommit=False, auto_offset_reset="latest")
        await first.commit_offsets({"orders": {0: 0}})
        assert shared.committed == {"orders"}
        await asyncio.gather(first.commit_offsets({"orders": {1: 0}}), first.commit_offsets())
        assert await first.committed("orders") == {0: 0, 1: 0, 2: 1, 3: 1}
        assert shared.committed == {"orders", "refunds"}
        await first.close()
        shared.produce("refunds", 1)
        await shared.member("refunds", autocommit=False, auto_offset_reset="latest")
        await until(lambda: shared.received == [1, 1, 1])

    run(scenario)
    logbook.allow("not stored until its first commit")


def test_manual_commit_after_wait_until_ready_stores_no_start_of_unused_topics():
    async def scenario(shared):
        consumer = await shared.member(autocommit=False)
        await consumer.wait_until_ready()
        await consumer.consume("orders")
        consumer.acknowledge("orders")
        await consumer.commit_offsets()
        assert shared.committed == {"orders"}

    run(scenario)


def test_manual_commit_keeps_an_offset_that_another_client_has_set(logbook):
    async def scenario(shared):
        consumer = await shared.member("views", autocommit=False, auto_offset_reset="latest")
        async with kiel.Admin(servers.BROKERS) as admin:
            await admin.set_offsets(servers.GROUP, {"views": {0: 0}})
        await consumer.commit_offsets()
        assert await consumer.committed("views") == {0: 0}

    run(scenario)
    logbook.expect("skips 1 records")


def test_topic_that_an_older_group_adds_is_read_from_its_beginning():
    async def scenario(shared):
        first = await shared.member("orders")
        shared.produce("views", 1)
        await first.close()
        await asyncio.sleep(3600)
        second = await shared.member("orders")
        assert await second.consume("views") == [0, 1]

    run(scenario)


def test_denied_start_position_does_not_fail_a_manual_commit(logbook):
    async def scenario(shared):
        shared.deny("refunds", "offset_commit")
        consumer = await shared.member("orders", "refunds", autocommit=False, auto_offset_reset="latest")
        await consumer.commit_offsets()
        await consumer.commit_offsets()
        assert shared.committed == {"orders"}

    run(scenario)
    assert len(logbook.expect("could not commit the start position of 3 partitions: refunds")) == 1
    logbook.allow("not stored until its first commit")
