"""Fetch sessions (KIP-227): by themselves, and what whole consumers tell scripted brokers in them."""
import pytest
from tornado import gen

from kiel.consuming.fetching.fetch_requests import LAST_EPOCH, FetchSession
from kiel.protocol.fetch import FetchResponse
from kiel.protocol.primitives import NO_UUID
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import HangUp, ScriptedBroker
from tests.support.waiting import until

FETCH_SESSION_TOPIC_ID_ERROR = 106

A, B, C = ("t", 0), ("t", 1), ("u", 0)


def test_a_session_tells_all_and_then_what_changed():
    session = FetchSession()
    assert not session.is_open
    session.begin({A: 1, B: 2})
    assert (session.id, session.epoch) == (0, 0)
    session.answered(77)
    assert session.is_open
    assert session.go_on({A: 1, B: 3, C: 4}) == ({B: 3, C: 4}, {})
    assert (session.id, session.epoch) == (77, 1)
    session.answered(77)
    # What the broker never knew needn't be forgotten.
    assert session.go_on({B: None, ("v", 0): None}) == ({}, {B: 3})
    assert (session.epoch, session.wishes) == (2, {A: 1, C: 4})
    assert session.go_on({B: 3}) == ({B: 3}, {})


def test_a_session_begins_anew_and_ends_the_one_before():
    session = FetchSession()
    session.begin({A: 1})
    session.answered(77)
    session.renew()
    assert not session.is_open
    session.begin({B: 2})
    assert (session.id, session.epoch, session.wishes) == (77, 0, {B: 2})


def test_a_broker_that_keeps_no_session_is_told_all_each_time():
    session = FetchSession()
    session.begin({A: 1})
    session.answered(0)
    assert not session.is_open and (session.id, session.epoch) == (0, 0)


def test_epochs_begin_again_at_one():
    session = FetchSession()
    session.begin({A: 1})
    session.answered(77)
    session.epoch = LAST_EPOCH
    session.answered(77)
    assert session.epoch == 1


# Whole consumers


def told(call):
    """{partition of topic "t": offset} that a fetch tells."""
    return {part.partition: part.fetch_offset for topic in call.body.topics for part in topic.partitions}


def forgotten(call):
    return [partition for topic in call.body.forgotten_topics_data for partition in topic.partitions]


def numbers(*values):
    return batch([b"%d" % value for value in values])


@gen.coroutine
def in_session(broker, partitions=4, **options):
    """A consumer that has read [0] from partition 0 of "t", and waits for more in a session."""
    broker.topics = {"t": {number: 1 for number in range(partitions)}}
    broker.cluster.append("t", 0, numbers(0))
    consumer = yield consumer_of(broker, deserializer=int, **options)
    assert (yield gathered(consumer, "t", 1)) == [0]
    yield until(lambda: broker.seen("fetch")[-1].body.session_epoch > 1)
    raise gen.Return(consumer)


@on_loop()
def test_only_what_changed_is_told():
    with ScriptedBroker() as broker:
        consumer = yield in_session(broker)
        first, second = broker.seen("fetch")[:2]
        assert (first.body.session_id, first.body.session_epoch, len(told(first))) == (0, 0, 4)
        assert (second.body.session_epoch, told(second)) == (1, {0: 1})
        seen = len(broker.seen("fetch"))
        broker.cluster.append("t", 2, numbers(1, 2))
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        yield until(lambda: len(broker.seen("fetch")) > seen)
        assert [told(call) for call in broker.seen("fetch")[seen:] if told(call)] == [{2: 2}]
        yield consumer.close()


@on_loop()
def test_partitions_that_are_paused_are_forgotten_and_told_again():
    with ScriptedBroker() as broker:
        consumer = yield in_session(broker)
        seen = len(broker.seen("fetch"))
        consumer.pause("t", [1, 3])
        yield until(lambda: any(forgotten(call) for call in broker.seen("fetch")[seen:]))
        broker.cluster.append("t", 3, numbers(1))
        assert (yield consumer.consume("t")) == []
        consumer.resume("t", [3])
        assert (yield gathered(consumer, "t", 1)) == [1]
        calls = broker.seen("fetch")[seen:]
        assert [sorted(forgotten(call)) for call in calls if forgotten(call)] == [[1, 3]]
        assert {3: 0} in [told(call) for call in calls]
        assert all(call.body.session_epoch > 0 for call in calls)
        yield consumer.close()


@on_loop()
def test_a_position_that_was_set_is_told():
    with ScriptedBroker() as broker:
        consumer = yield in_session(broker)
        consumer.seek("t", 0, 0)
        assert (yield gathered(consumer, "t", 1)) == [0]
        assert all(call.body.session_epoch > 0 for call in broker.seen("fetch")[1:])
        yield consumer.close()


@on_loop()
def test_topics_go_by_ids_only_where_all_have_one():
    """In the middle of an upgrade a topic may have none yet; a session can't have both kinds."""
    with ScriptedBroker() as broker:
        consumer = yield in_session(broker)
        broker.topics["old"] = {0: 1}
        broker.cluster.topic_ids["old"] = NO_UUID
        broker.cluster.append("old", 0, numbers(7))
        assert (yield gathered(consumer, "old", 1)) == [7]
        broker.cluster.append("t", 0, numbers(1))
        assert (yield gathered(consumer, "t", 1)) == [1]
        del broker.cluster.topic_ids["old"]
        yield consumer.cluster.refresh()
        for topic in ("old", "t"):
            broker.cluster.append(topic, 0, numbers(8))
            assert (yield gathered(consumer, topic, 1)) == [8]
        yield consumer.close()
        calls = broker.seen("fetch")
        changed = [call for before, call in zip(calls, calls[1:]) if call.version != before.version]
        assert [(call.version, call.body.session_epoch) for call in changed] == [(12, 0), (16, 0)]


def lose(broker, kind):
    """Have the session end in one of the ways that there are."""
    if kind == "forgotten":
        broker.fetch_sessions.open.clear()
    elif kind == "disconnected":
        broker.disconnect()
    elif kind == "unanswered":
        broker.on("fetch", [HangUp()])
    elif kind == "epoch":
        for session in broker.fetch_sessions.open.values():
            session.epoch += 5
    else:
        broker.on("fetch", [FetchResponse(error_code=FETCH_SESSION_TOPIC_ID_ERROR, responses=[])])


@pytest.mark.parametrize("kind", ["forgotten", "epoch", "topic ids", "disconnected", "unanswered"])
@on_loop()
def test_a_session_that_is_lost_begins_anew_without_loss_or_pause(kind):
    with ScriptedBroker() as broker:
        # With such a back-off any wait would be seen.
        consumer = yield in_session(broker, retry_backoff_ms=20 if kind in ("disconnected", "unanswered") else 3000)
        lose(broker, kind)
        for value in range(1, 20):
            broker.cluster.append("t", value % 4, numbers(value))
            assert (yield gathered(consumer, "t", 1, seconds=1)) == [value]
        assert len([call for call in broker.seen("fetch") if call.body.session_epoch == 0]) == 2
        yield consumer.close()
