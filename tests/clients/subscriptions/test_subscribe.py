"""subscribe() and unsubscribe() on every kind of consumer."""

import asyncio
import collections
import gc
import re

import pytest

import kiel
from kiel.web import check_health, health
from tests.clients.subscriptions.container_sizes import container_sizes
from tests.support import subscriptions
from tests.support.subscriptions import MANAGED, collect, subscribe
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

GROUPS = [*MANAGED, pytest.param("zookeeper", marks=[pytest.mark.kafka, pytest.mark.slow])]
KINDS = [*GROUPS, "single", "share"]


rooms = subscriptions.rooms


async def stays_empty(consumer):
    return not any([await consumer.consume_records() for _ in range(4)])


@pytest.mark.parametrize("kind", KINDS)
def test_topics_are_added_and_removed_without_loss_or_repetition(rooms, kind):
    async def scenario():
        rooms.say("a1", "b1", "c1")
        async with await rooms.consumer(kind) as consumer:
            assert consumer.subscribed == [] and await stays_empty(consumer) and health.problems(consumer) == []
            await subscribe(consumer, ["a", "b"])
            assert consumer.subscribed == ["a", "b"] and await collect(consumer, 2) == ["a1", "b1"]
            consumer.acknowledge()
            rooms.say("a2", "b2")
            await asyncio.sleep(0.5)
            await subscribe(consumer, ["b", "c"])
            assert await collect(consumer, 2) == ["b2", "c1"] and await stays_empty(consumer)
            assert "a" not in consumer.metrics()["consumed"] and "a" not in consumer.cluster.topics
            await consumer.unsubscribe()
            rooms.say("b3")
            assert await stays_empty(consumer) and health.problems(consumer) == []
            if kind not in ("single", "share"):
                assert await rooms.committed() == {"a": 1, "b": 2, "c": 1}
            await subscribe(consumer, ["a", "b"])
            expected = ["a1", "a2", "b1", "b2", "b3"] if kind == "single" else ["a2", "b3"]
            assert await collect(consumer, len(expected)) == expected and await stays_empty(consumer)

    rooms.run(scenario)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_immediate", [False, True])
def test_unacknowledged_batch_of_a_removed_topic_is_redelivered_when_it_returns(rooms, kind, is_immediate):
    async def scenario():
        rooms.say("a1")
        async with await rooms.consumer(kind) as consumer:
            await subscribe(consumer, ["a"])
            assert await collect(consumer, 1) == ["a1"]
            await subscribe(consumer, ["b"])
            if not is_immediate:
                rooms.say("b1")
                assert await collect(consumer, 1) == ["b1"]
            await subscribe(consumer, ["a"])
            assert await collect(consumer, 1) == ["a1"]

    rooms.run(scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_pending_call_for_a_removed_topic_ends_with_an_empty_batch(rooms, kind):
    async def scenario():
        async with await rooms.consumer(kind) as consumer:
            await subscribe(consumer, ["a"])
            assert await stays_empty(consumer)
            consumer.max_wait_time = 10**6
            pending = consumer.consume("a")
            await asyncio.sleep(0.1)
            await subscribe(consumer, ["b"])
            consumer.max_wait_time = 300
            assert await asyncio.wait_for(pending, 30) == []
            if kind != "single":
                with pytest.raises(kiel.UsageError, match="not subscribed"):
                    await consumer.consume("a")

    rooms.run(scenario)


@pytest.mark.parametrize("kind", [*GROUPS, "single"])
def test_kept_topic_stays_paused_and_removed_topic_does_not(rooms, kind):
    async def scenario():
        async with await rooms.consumer(kind) as consumer:
            await subscribe(consumer, ["a", "b"])
            consumer.pause("a")
            consumer.pause("b")
            rooms.say("a1", "b1")
            await subscribe(consumer, ["b"])
            await subscribe(consumer, ["a", "b"])
            assert await collect(consumer, 1) == ["a1"] and await stays_empty(consumer)

    rooms.run(scenario)


@pytest.mark.parametrize("kind", [*GROUPS, "single"])
def test_added_topic_starts_at_its_end_with_latest(rooms, kind):
    """Its recent records would be read if its partitions counted as new."""

    async def scenario():
        options = {} if kind == "single" else {"auto_offset_reset": "latest"}
        async with await rooms.consumer(kind, **options) as consumer:
            for topics, name in (["a"], "a"), (["a", "b"], "b"), (re.compile("[abc]$"), "c"):
                rooms.say(name + " before")
                await consumer.subscribe(topics)
                await consumer.wait_until_ready()
                rooms.say(name + " after")
                assert await collect(consumer, 1) == [name + " after"]
                consumer.acknowledge()

    rooms.run(scenario)


def test_wait_until_ready_raises_if_its_rebalance_waits_for_an_unacknowledged_batch(rooms, logbook):
    async def scenario():
        rooms.say("a1", "b1")
        async with await rooms.consumer("eager", topics=["a"], rebalance_drain_ms=1000) as consumer:
            assert await collect(consumer, 1) == ["a1"]
            await consumer.subscribe(["a", "b"])
            with pytest.raises(kiel.UsageError, match="has an unacknowledged batch; finish it"):
                await consumer.wait_until_ready()
            consumer.acknowledge()
            await consumer.wait_until_ready()
            assert await collect(consumer, 1) == ["b1"]

    rooms.run(scenario)
    logbook.expect("a rebalance has waited")


@pytest.mark.parametrize("kind", KINDS)
def test_consumer_is_ready_without_a_subscription_and_with_a_missing_topic(rooms, kind, logbook):
    async def scenario():
        async with await rooms.consumer(kind) as consumer:
            await consumer.wait_until_ready()
            await subscribe(consumer, ["missing"])
            await consumer.wait_until_ready()
            await subscribe(consumer, ["a"])
            await consumer.wait_until_ready()
            assert consumer.allocation == {"a": [0]}
            await consumer.unsubscribe()
            await consumer.wait_until_ready()
            assert check_health([consumer])["problems"] == []

    rooms.run(scenario)
    logbook.allow("topic missing does not exist")


@pytest.mark.parametrize("kind", GROUPS)
def test_same_or_invalid_subscription_changes_nothing(rooms, kind):
    async def scenario():
        async with await rooms.consumer(kind) as consumer:
            await consumer.subscribe(["a", "b"])
            await consumer.wait_until_ready()
            assert await stays_empty(consumer)
            rebalances = consumer.metrics()["group"]["rebalances"]
            for topics in "a", [], None, ["a", 7], re.compile(b"a"), ["^room.*"]:
                with pytest.raises(kiel.ConfigurationError, match="re.compile" if topics == ["^room.*"] else "topic"):
                    await consumer.subscribe(topics)
            for topics in ("b", "a", "b"), re.compile("[ab]$"), ["a", "b"]:
                await consumer.subscribe(topics)
                assert await stays_empty(consumer)
            assert consumer.subscribed == ["a", "b"] and consumer.metrics()["group"]["rebalances"] == rebalances
        with pytest.raises(kiel.ClosedError):
            await consumer.subscribe(["a"])

    rooms.run(scenario)


@pytest.mark.parametrize("kind", [*GROUPS, "share"])
@pytest.mark.parametrize("call", ["subscribe", "unsubscribe"])
def test_handler_removes_its_own_topic_and_its_record_is_committed(rooms, kind, call):
    handled = []

    async def scenario():
        rooms.say("a1", "a2", "b1")
        consumer = await rooms.consumer(kind)
        await consumer.subscribe(["a"])

        async def handle(record):
            if record.value == "a1":
                await (consumer.subscribe(["c"]) if call == "subscribe" else consumer.unsubscribe())
                await asyncio.sleep(0.2)
            handled.append(record.value)

        processing = consumer.process(handle, concurrency=1)
        await until(lambda: handled and "a" not in consumer.health()["processing"]["partitions"])
        await consumer.subscribe(["b"])
        await until(lambda: len(handled) == 2)
        async with kiel.Admin(rooms.cluster.brokers) as admin:
            await until(admin.list_topics, accept=lambda topics: "dlq.%s.b" % rooms.group in topics, interval=0.05)
        await consumer.subscribe(["a", "b"])
        await until(lambda: len(handled) == 3)
        await consumer.close()
        await processing

    rooms.run(scenario)
    assert handled == ["a1", "b1", "a2"]


@pytest.mark.parametrize("kind", ["eager", "share"])
def test_change_in_a_handler_does_not_fail_its_record_during_close(rooms, kind):
    handled = []

    async def scenario():
        rooms.say("a1")
        consumer = await rooms.consumer(kind, topics=["a"])

        async def handle(record):
            await consumer.close()
            await consumer.subscribe(["b"])
            await consumer.unsubscribe()
            handled.append(record.value)

        await consumer.process(handle, max_attempts=1, on_failure="raise")
        assert consumer.subscribed == ["a"] and consumer.cluster.stopped

    rooms.run(scenario)
    assert handled == ["a1"]


def test_pending_call_ends_if_its_topic_is_removed_before_the_pattern_has_matched_it(rooms):
    async def scenario():
        async with await rooms.consumer("single") as consumer:
            consumer.max_wait_time = 10**6
            consumer.subscribe(re.compile("a$"))
            pending = consumer.consume("a")
            await consumer.unsubscribe()
            assert await asyncio.wait_for(pending, 30) == []

    rooms.run(scenario)


def test_join_before_a_new_patterns_listing_omits_no_topic(rooms):
    async def scenario():
        rooms.say("b1")
        async with await rooms.consumer("cooperative", topics=["a"]) as consumer:
            await consumer.wait_until_ready()
            consumer.subscribe(["a", "b"])
            await consumer.subscribe(re.compile("[ab]$"))
            assert await collect(consumer, 1) == ["b1"]

    rooms.run(scenario)


@pytest.mark.parametrize("kind", GROUPS)
def test_rebalance_callback_can_unsubscribe(rooms, kind):
    async def scenario():
        async def assigned(consumer, old, new):
            if new:
                await consumer.unsubscribe()

        rooms.say("a1")
        async with await rooms.consumer(kind, post_rebalance_callback=assigned) as consumer:
            await consumer.subscribe(["a"])
            await until(lambda: not consumer.subscribed)
            assert await stays_empty(consumer) and not consumer.allocation

    rooms.run(scenario)


def test_subscription_that_would_consume_its_own_dead_letters_is_refused(rooms):
    async def scenario():
        consumer = await rooms.consumer("eager", topics=["a"])
        processing = consumer.process(print, dead_letter_topic="c")
        await consumer.wait_until_ready()
        with pytest.raises(kiel.ConfigurationError, match="its own dead letters"):
            await consumer.subscribe(["a", "c"])
        assert consumer.subscribed == ["a"]
        await consumer.close()
        await processing

    rooms.run(scenario)


@pytest.mark.parametrize("kind", ["eager", "KIP-848", "single"])
def test_pattern_without_a_match_warns_once(rooms, kind, logbook):
    async def scenario():
        async with await rooms.consumer(kind) as consumer:
            await consumer.subscribe(re.compile(r"room\."))
            await asyncio.sleep(5)

    rooms.run(scenario)
    assert len(logbook.expect("no topic matches the pattern")) == 1


@pytest.mark.parametrize("change", ["nothing", "added", "removed", "match", "partitions"])
@pytest.mark.parametrize("assignor", [kiel.RangeProtocol, kiel.CooperativeStickyProtocol])
@pytest.mark.parametrize("restarted", [0, 1], ids=["leader", "follower"])
def test_static_restart_causes_one_rebalance_only_if_its_assignment_is_outdated(rooms, change, assignor, restarted):
    rooms.cluster.create_topic("wide", 4)
    topics = re.compile("wide|a$|new") if change == "match" else ["wide", "a"]

    async def scenario():
        async def start(number, topics):
            settings = dict(group_instance_id="web-%d" % number, membership_protocol=assignor, topics=topics)
            consumer = await rooms.consumer("eager", **settings)
            rooms.processing.append(consumer.process(lambda record: None, on_failure="skip"))
            await until(lambda: consumer.health()["is_member"])
            return consumer

        def assigned():
            return collections.Counter(t for each in members for t in each.allocation for _ in each.allocation[t])

        members = [await start(0, topics), await start(1, topics)]
        await until(lambda: all(len(each.allocation["wide"]) >= 1 for each in members) and len(assigned()) == 2)
        await asyncio.sleep(2)
        generation = members[0].health()["generation"]
        await members[restarted].close()
        expected = {"wide": 4, "a": 1}
        if change == "match":
            rooms.cluster.create_topic("new", 1)
            expected["new"] = 1
        elif change == "partitions":
            async with kiel.Admin(rooms.cluster.brokers) as admin:
                await admin.create_partitions({"wide": 6})
            expected["wide"] = 6
        elif change == "added":
            expected["b"] = 1
        changed = {"added": ["wide", "a", "b"], "removed": ["wide"]}.get(change, topics)
        members[restarted] = await start(restarted, changed)
        await asyncio.sleep(3)
        await until(lambda: assigned() == expected and set(members[restarted].allocation) <= set(expected))
        rebalances = members[0].health()["generation"] - generation
        assert change != "removed" or "a" not in members[restarted].allocation
        # A cooperative rebalance that moves a partition has two rounds, and the other member may see the match late.
        limit = 1 + assignor.is_cooperative + (change == "match")
        assert rebalances == 0 if change == "nothing" else 1 <= rebalances <= limit
        await asyncio.gather(*(each.close() for each in members))

    rooms.run(scenario)


@pytest.mark.parametrize("kind", ["eager", "KIP-848"])
@pytest.mark.parametrize("way", ["automatic", "manual", "transaction", "process"])
def test_offset_of_a_removed_topic_does_not_apply_to_its_next_incarnation(rooms, kind, way):
    async def scenario():
        rooms.say("a1", "a2", "a3")
        consumer = await rooms.consumer(kind, topics=["a"], autocommit=way in ("automatic", "process"))
        seen = []
        async with consumer, kiel.Admin(rooms.cluster.brokers) as admin:

            async def read(count):
                if way == "process":
                    return await until(lambda: len(seen) == count)
                seen.extend(await collect(consumer, count - len(seen)))
                if way == "transaction":
                    async with kiel.Producer(rooms.cluster.brokers, transactional_id="t") as producer:
                        async with producer.transaction() as transaction:
                            await transaction.send_offsets(consumer)
                consumer.acknowledge()
                if way == "manual":
                    await consumer.commit_offsets()

            if way == "process":
                rooms.processing.append(consumer.process(lambda record: seen.append(record.value), on_failure="skip"))
            await read(3)
            await consumer.unsubscribe()
            assert await rooms.committed() == {"a": 3}
            await admin.delete_topics("a")
            await admin.create_topics("a", 1)
            if way == "manual":
                with pytest.raises(kiel.UsageError):
                    await consumer.commit_offsets({"a": {0: 3}})
            rooms.say("a4")
            await consumer.subscribe(["a"])
            await read(4)
            await consumer.unsubscribe()
            assert seen == ["a1", "a2", "a3", "a4"] and await rooms.committed() == {"a": 1}

    rooms.run(scenario)


@pytest.mark.parametrize(
    "kind, rounds, size",
    [(kind, 3, 3) for kind in ("eager", "KIP-848", "single", "share", "process")]
    + [pytest.param("single", 100, 100, marks=[pytest.mark.release, pytest.mark.timeout(600)])],
)
def test_removed_topics_leave_no_state(rooms, kind, rounds, size):
    async def scenario():
        consumer = await rooms.consumer("cooperative" if kind == "process" else kind)
        handled = []
        sizes = []
        async with consumer:
            if kind == "process":
                rooms.processing.append(consumer.process(handled.append, retry_later_ms=1000))
            for number in range(rounds):
                topics = ["room.%d.%d" % (number, each) for each in range(size)]
                for topic in topics:
                    rooms.cluster.create_topic(topic, 1)
                    rooms.cluster.produce(topic, 1)
                await subscribe(consumer, ["a", *topics])
                if kind == "process":
                    await until(lambda number=number: len(handled) == (number + 1) * size)
                else:
                    assert len(await collect(consumer, size)) == size
                await subscribe(consumer, ["a"])
                if number in (1, rounds - 1):
                    await (asyncio.sleep(3) if kind == "process" else stays_empty(consumer))
                    gc.collect()
                    sizes.append(container_sizes(consumer))
        grown = {path: count - sizes[0][path] for path, count in sizes[1].items() if count >= sizes[0][path] + size}
        assert {path: count for path, count in grown.items() if not re.search("Histogram|_refreshes", path)} == {}

    rooms.run(scenario)
