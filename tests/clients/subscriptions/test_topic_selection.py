"""subscribe() and partitions= behave like the other ways of naming topics."""

import asyncio

import pytest

import kiel
from tests.support import subscriptions
from tests.support.subscriptions import collect, subscribe
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

rooms = subscriptions.rooms


@pytest.mark.parametrize("kind", ["eager", "single", "share"])
def test_illegal_topic_name_changes_nothing(rooms, kind):
    async def scenario():
        rooms.say("a1")
        async with await rooms.consumer(kind) as consumer:
            await subscribe(consumer, ["a"])
            for name in "a,b", "b ", "b\n", "b.*", "..", "bücher":
                with pytest.raises(kiel.ConfigurationError, match="not a valid topic name"):
                    await subscribe(consumer, ["b", name])
            assert consumer.subscribed == ["a"]
            assert await collect(consumer, 1) == ["a1"]

    rooms.run(scenario)


@pytest.mark.parametrize("kind", ["eager", "share"])
def test_failure_topics_are_checked_before_process_has_started(rooms, kind):
    async def scenario():
        async with await rooms.consumer(kind, topics=["a"]) as consumer:
            rooms.processing.append(consumer.process(print, dead_letter_topic="b"))
            with pytest.raises(kiel.ConfigurationError, match="its own dead letters"):
                await consumer.subscribe(["b"])
            assert consumer.subscribed == ["a"]

    rooms.run(scenario)


def test_subscribe_warns_of_a_topic_without_a_deserializer(rooms, logbook):
    async def scenario():
        async with await rooms.consumer("single", deserializer={"a": str}) as consumer:
            await consumer.subscribe(["a", "b"])

    rooms.run(scenario)
    assert len(logbook.expect("no entry for topic b")) == 1


@pytest.mark.parametrize("kind, setting", [("eager", "deserializer"), ("share", "key_deserializer")])
def test_process_refuses_a_topic_without_a_deserializer(rooms, kind, setting):
    async def scenario():
        handled, by_topic = [], {"a": None}
        rooms.say("a1", "b1")
        async with await rooms.consumer(kind, topics=["a"], **{setting: by_topic}) as consumer:
            rooms.processing.append(consumer.process(lambda record: handled.append(record.value)))
            with pytest.raises(kiel.ConfigurationError, match="no entry for topic b"):
                await consumer.subscribe(["a", "b"])
            await until(lambda: handled)
            setattr(consumer, setting, {"a": None, "b": None})
            with pytest.raises(kiel.ConfigurationError, match="the mapping that it started with"):
                await consumer.subscribe(["a", "b"])
            assert consumer.subscribed == ["a"]
            by_topic["b"] = None
            await consumer.subscribe(["a", "b"])
            await until(lambda: handled == ["a1", "b1"])

    rooms.run(scenario)


def test_ignored_start_warns_whichever_call_comes_second(rooms, logbook):
    async def scenario():
        async with await rooms.consumer("single") as consumer:
            await consumer.consume("a")
            await consumer.subscribe(["a"], start=consumer.BEGINNING)
            await consumer.subscribe(["a", "b"])
            await consumer.consume("b", start=consumer.BEGINNING)

    rooms.run(scenario)
    assert len(logbook.expect("start=BEGINNING is ignored")) == 2


def test_wait_and_calls_without_a_topic_cover_the_manual_assignment(rooms):
    async def scenario():
        rooms.say("a1")
        async with await rooms.consumer("single", partitions={"a": [0], "b": [0]}) as consumer:
            await consumer.wait_until_ready()
            assert consumer.position("a", 0) == 1
            rooms.say("a2", "b1", "c1")
            assert await collect(consumer, 2) == ["a2", "b1"]

    rooms.run(scenario)


@pytest.mark.parametrize("topic", ["d", None])
@pytest.mark.parametrize("is_ready", [False, True])
def test_first_start_and_seeks_apply_although_a_wait_came_first(rooms, topic, is_ready):
    async def scenario():
        rooms.cluster.create_topic("d", 3)
        for value in range(6):
            rooms.cluster.produce("d", value, partition=value // 2)
        async with await rooms.consumer("single", partitions={"d": [0, 1, 2]}) as consumer:
            consumer.seek("d", 1, 1)
            ready = consumer.wait_until_ready()
            if is_ready:
                await ready
            consumer.seek("d", 2, 1)
            values = [record.value for record in await consumer.consume_records(topic, start=consumer.BEGINNING)]
            assert sorted(values + await collect(consumer, 4 - len(values))) == [0, 1, 3, 5]
            await ready

    rooms.run(scenario)


def test_wrong_partition_is_raised_and_blocks_no_other_topic(rooms):
    async def scenario():
        async with await rooms.consumer("single", partitions={"a": [7], "b": [0]}) as consumer:
            with pytest.raises(kiel.UsageError, match=r"no partitions \[7\]"):
                await consumer.wait_until_ready()
            await until(lambda: consumer.offsets["b"][0] == 0)
            rooms.say("b1")
            outcomes = []
            while ["b1"] not in outcomes:
                outcomes += await asyncio.gather(collect(consumer, 1), return_exceptions=True)
            assert isinstance(outcomes[0], kiel.UsageError)

    rooms.run(scenario)


def test_missing_manual_topic_is_raised_once_and_read_when_it_exists(rooms):
    async def scenario():
        async with await rooms.consumer("single", partitions={"d": [0]}) as consumer:
            await consumer.wait_until_ready()
            with pytest.raises(kiel.UnknownTopicError):
                await collect(consumer, 1)
            rooms.cluster.create_topic("d", 1)
            rooms.say("d1")
            assert await collect(consumer, 1) == ["d1"]

    rooms.run(scenario)
