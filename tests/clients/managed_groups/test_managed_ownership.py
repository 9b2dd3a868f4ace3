"""ManagedConsumer's partitions: what its callbacks may do, where it begins, and what holds when they come and go."""
import re
import time

import pytest
from tornado import gen

from kiel import CooperativeStickyProtocol, constants
from kiel.exc import CommitFailedError, NoOffsetsError, UsageError
from kiel.runtime import clock
from tests.support.clients import member_of
from tests.support.consuming import Writer
from tests.support.embedded import embedded_cluster
from tests.support.loop import on_loop
from tests.support.managing import App, die, tps
from tests.support.waiting import failure, until

pytestmark = pytest.mark.embedded

SHORT = dict(session_timeout_ms=2000)


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("events", 2)
        yield cluster


@pytest.fixture
def writer(cluster):
    with Writer(cluster) as writer:
        yield writer


@gen.coroutine
def handled(consumer, topic, number, seconds=10, **options):
    """The next `number` values, or a few more, which are still in the application's hands afterwards."""
    found, end = [], clock.now() + seconds
    while len(found) < number:
        assert clock.now() < end, "of %d values these came: %r" % (number, found)
        found += yield consumer.consume(topic, **options)
    raise gen.Return(found)


@gen.coroutine
def rebalanced(cluster, consumer, topic="events"):
    """Have the consumer take part in a rebalance; gives what it got meanwhile."""
    generation, found = consumer.health()["generation"], []
    cluster.push_errors("heartbeat", ["REBALANCE_IN_PROGRESS"])
    while consumer.health()["generation"] == generation or consumer.health()["state"] != "stable":
        found += yield consumer.consume(topic)
    raise gen.Return(found)


# Callbacks


@pytest.mark.parametrize("how", ["commit_offsets", "acknowledge"])
@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_what_close_gives_up_can_be_committed_by_the_callback(cluster, writer, how):
    seen = []

    @gen.coroutine
    def before(consumer, revoked):
        seen.append((revoked, consumer.position("events", 0)))
        if how == "acknowledge":
            consumer.acknowledge()
        else:
            yield consumer.commit_offsets({"events": {0: 3}})

    writer.write("events", [1, 2, 3])
    autocommit = how == "acknowledge"
    consumer = yield member_of(
        cluster, "group", ["events"], autocommit=autocommit, pre_rebalance_callback=before, **SHORT
    )
    yield handled(consumer, "events", 3)
    yield consumer.close()
    assert seen == [(tps("events", 2), 3)]
    another = yield member_of(cluster, "group", ["events"], **SHORT)
    yield until(lambda: another.coordinator_id is not None)
    assert (yield another.committed("events", [0])) == {0: 3}
    yield another.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_callback_may_seek_and_pause_before_anything_is_handed_out(cluster, writer):
    positions = []

    def after(consumer, old, new):
        positions.append(consumer.position("events", 0))
        consumer.seek("events", 0, 1)
        consumer.pause("events", [1])

    writer.write("events", [1, 2, 3])
    writer.write("events", [4], 1)
    consumer = yield member_of(cluster, "group", ["events"], post_rebalance_callback=after, **SHORT)
    assert (yield handled(consumer, "events", 2)) == [2, 3]
    assert positions == [None] and consumer.paused("events") == [1]
    assert (yield consumer.consume("events")) == []
    consumer.resume("events")
    assert (yield handled(consumer, "events", 1)) == [4]
    yield consumer.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_nothing_is_handed_out_before_the_callback_has_ended(cluster, writer):
    ended = []

    @gen.coroutine
    def after(consumer, old, new):
        consumer.seek("events", 0, 0)
        yield gen.sleep(1)
        ended.append(True)

    writer.write("events", [1])
    consumer = yield member_of(cluster, "group", ["events"], post_rebalance_callback=after, **SHORT)
    found = []
    while not ended:
        found += yield consumer.consume("events")
        assert ended or not found
    assert found or (yield handled(consumer, "events", 1)) == [1]
    yield consumer.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_callback_that_does_not_end_holds_up_nothing_for_ever(cluster, writer, logbook):
    delays = [0, 8]

    @gen.coroutine
    def after(consumer, old, new):
        yield gen.sleep(delays.pop())

    writer.write("events", [1, 2, 3])
    consumer = yield member_of(
        cluster, "group", ["events"], post_rebalance_callback=after, max_poll_interval_ms=1000, **SHORT
    )
    assert (yield handled(consumer, "events", 3)) == [1, 2, 3]
    logbook.expect("after is still running after 1 s")
    yield consumer.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_callback_that_outlasts_close_is_told_of(cluster, logbook):
    @gen.coroutine
    def before(consumer, revoked):
        yield gen.sleep(5)

    consumer = yield member_of(cluster, "group", ["events"], pre_rebalance_callback=before, **SHORT)
    yield until(lambda: consumer.allocation)
    yield failure(consumer.close(timeout_ms=300))
    yield until(lambda: logbook.records)
    logbook.expect("before is still running after the consumer was closed")


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_callback_can_not_wait_for_close(cluster, logbook):
    refused = []

    @gen.coroutine
    def after(consumer, old, new):
        refused.append((yield failure(consumer.close())))

    consumer = yield member_of(cluster, "group", ["events"], post_rebalance_callback=after, **SHORT)
    yield until(lambda: refused)
    assert isinstance(refused[0], UsageError)
    yield consumer.close()


# What is given up or lost


@on_loop()
def test_a_commit_of_what_is_given_up_meanwhile_fails(cluster, writer, logbook):
    writer.write("events", [1, 2, 3])
    consumer = yield member_of(cluster, "group", ["events"], autocommit=False, **SHORT)
    yield handled(consumer, "events", 3)
    consumer.acknowledge()
    cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 3000)
    committing = failure(consumer.commit_offsets())
    yield rebalanced(cluster, consumer)
    error = yield committing
    assert isinstance(error, CommitFailedError) and error.partitions == {("events", 0)}
    assert "events[0]" in str(error)
    logbook.expect("before a manual offset commit has completed")
    yield consumer.close()


@on_loop()
def test_nothing_is_passed_over_when_the_loop_was_held_for_a_session(cluster, writer, logbook):
    writer.write("events", list(range(30)))
    consumer = yield member_of(cluster, "group", ["events"], **SHORT)
    assert (yield handled(consumer, "events", 1, max_records=10)) == list(range(10))
    yield until(lambda: consumer._fetcher.has_buffered("events"))
    time.sleep(2.5)
    found = []
    while not found:
        found = yield consumer.consume("events", max_records=10)
    # The coordinator looks only now and then whose session is over: it may have thrown the member out, or not.
    was_lost = any("lost membership of generation" in line for line in logbook.lines())
    first = 0 if was_lost else 10
    assert found == list(range(first, first + len(found)))
    logbook.allow("lost membership of generation")
    logbook.allow("no response from the coordinator")
    yield consumer.close()


@on_loop()
def test_what_is_given_up_no_more_is_handed_out_again(cluster, writer):
    cluster.create_topic("eventsb", 1)
    consumer = yield member_of(
        cluster, "group", re.compile("events"), membership_protocol=CooperativeStickyProtocol, **SHORT
    )
    yield until(lambda: len(consumer.allocation) == 2)
    writer.write("events", [1])
    yield handled(consumer, "events", 1)
    # With a batch in hand, a topic goes out of the subscription, and comes back before the rebalance.
    cluster.topic_error("eventsb", "UNKNOWN_TOPIC_OR_PARTITION")
    yield consumer.cluster.heal()
    assert consumer.health()["state"] == "rebalance announced"
    cluster.topic_error("eventsb", 0)
    yield consumer.cluster.heal()
    writer.write("eventsb", [7, 8])
    yield rebalanced(cluster, consumer)
    assert (yield handled(consumer, "eventsb", 2)) == [7, 8]
    yield consumer.close()


# Where it begins


@on_loop()
def test_latest_is_kept_while_the_loop_is_held_for_a_session(cluster, writer, logbook):
    consumer = yield member_of(cluster, "group", ["events"], auto_offset_reset="latest", **SHORT)
    yield until(lambda: len(consumer.offsets.get("events", {})) == 2)
    writer.write("events", [1, 2, 3])
    time.sleep(2.5)
    writer.write("events", [4, 5])
    assert (yield handled(consumer, "events", 5)) == [1, 2, 3, 4, 5]
    logbook.allow("lost membership of generation")
    logbook.allow("no response from the coordinator")
    yield consumer.close()


@on_loop()
def test_latest_is_kept_when_a_member_dies_with_its_first_batch(cluster, writer):
    options = dict(SHORT, auto_offset_reset="latest")
    first = yield member_of(cluster, "group", ["events"], **options)
    yield until(lambda: len(first.offsets.get("events", {})) == 2)
    writer.write("events", [1, 2, 3])
    yield handled(first, "events", 3)
    yield die(first)
    second = yield member_of(cluster, "group", ["events"], **options)
    assert (yield handled(second, "events", 3)) == [1, 2, 3]
    yield second.close()


@on_loop()
def test_what_came_up_later_is_not_lost_when_its_first_member_dies(cluster, writer, logbook):
    """To the next member it isn't new any more."""
    options = dict(SHORT, auto_offset_reset="latest")
    first = yield member_of(cluster, "group", ["events", "late"], **options)
    logbook.allow("topic late does not exist")
    cluster.create_topic("late", 1)
    writer.write("late", [1, 2, 3])
    assert (yield handled(first, "late", 3)) == [1, 2, 3]
    while (yield first.committed("late")) != {0: 0}:
        yield gen.sleep(0.01)
    yield die(first)
    second = yield member_of(cluster, "group", ["events", "late"], **options)
    assert (yield handled(second, "late", 3)) == [1, 2, 3]
    logbook.allow("topic late does not exist")
    yield second.close()


@pytest.mark.parametrize("topics", [["events", "late"], re.compile("events|late")])
@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_what_comes_up_later_begins_with_its_first_record(cluster, writer, logbook, topics):
    writer.write("events", ["before"])
    consumer = yield member_of(cluster, "group", topics, auto_offset_reset="latest", **SHORT)
    app = App(consumer, None)
    yield until(lambda: len(consumer.offsets.get("events", {})) == 2)
    logbook.allow("topic late does not exist")
    cluster.create_topic("late", 1)
    writer.write("late", list(range(10)))
    yield consumer.cluster.heal()
    yield until(lambda: len(app.values) == 10, 10)
    assert app.values == list(range(10))
    logbook.allow("topic late does not exist")
    yield app.stop()


@pytest.mark.parametrize("how", ["sought", "lost"])
@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_partitions_that_change_while_the_others_find_no_offset(cluster, monkeypatch, how):
    """Of many it is looked at what the group has committed in slices; here each partition is one of its own."""
    monkeypatch.setattr(constants, "SLICE_SECONDS", 0)
    cluster.create_topic("many", 60)
    consumer, answers = (yield member_of(cluster, "group", ["many"], auto_offset_reset="none")), []
    read = consumer.handle_offset_fetch_response
    consumer.handle_offset_fetch_response = lambda response: answers.append(response) or read(response)
    while not answers:
        yield gen.moment
    for _ in range(30):
        yield gen.moment
    if how == "sought":
        for partition in range(60):
            consumer.seek("many", partition, 0)
        assert (yield consumer.consume("many")) == []
    else:
        consumer._group.ownership.lose(frozenset([("many", 3)]))
        error = yield failure(consumer.consume("many"))
        assert isinstance(error, NoOffsetsError)
    yield consumer.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_topic_that_is_made_again_while_it_is_given_up(cluster, monkeypatch):
    """Many partitions are given up in slices: here some at a time are one."""
    monkeypatch.setattr(constants, "SLICE_SECONDS", 0)
    cluster.create_topic("many", 300)
    consumer = yield member_of(cluster, "group", ["many"])
    yield consumer.wait_until_ready()
    consumer._group.ownership.give_up(frozenset(tps("many", 300)), lambda: None)
    # The partitions go within a few hundred iterations of the event loop, which a timer would miss.
    while len(consumer.allocation["many"]) == 300:
        yield gen.moment
    assert consumer.allocation["many"]
    consumer._assignment.topic_recreated("many")
    yield until(lambda: not consumer.allocation["many"])
    yield gen.moment
    error = yield failure(consumer.commit_offsets({"many": {0: 5}}))
    assert isinstance(error, UsageError)
    yield consumer.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_what_an_earlier_leader_took_is_committed_on_an_embedded_cluster(writer, cluster):
    writer.write("events", [1, 2, 3])
    consumer = yield member_of(cluster, "group", ["events"], api_timeout_ms=2000)
    yield handled(consumer, "events", 3)
    cluster.set_leader("events", 0, 1)
    consumer.acknowledge()
    yield consumer.commit_offsets()
    assert (yield consumer.committed("events", [0])) == {0: 3}
    yield consumer.close()


@on_loop()
def test_seek_counts_as_acknowledged(cluster, writer):
    writer.write("events", list(range(10)))
    consumer = yield member_of(cluster, "group", ["events"], **SHORT)
    yield handled(consumer, "events", 10)
    consumer.seek("events", 0, 4)
    found = yield rebalanced(cluster, consumer)
    assert found + (yield handled(consumer, "events", 6 - len(found))) == list(range(4, 10))
    yield consumer.close()


# Topics out of sight


@on_loop()
def test_a_topic_that_was_out_of_sight_goes_on(cluster, writer, logbook):
    """A member that isn't the leader may miss it for a while, without a rebalance."""
    first = yield member_of(cluster, "group", ["events"], **SHORT)
    second = yield member_of(cluster, "group", ["events"], **SHORT)
    apps = [App(first, "events"), App(second, "events")]
    yield until(lambda: [len(app.share) for app in apps] == [1, 1], 10)
    leader, follower = apps if first._group.member.machine.is_leader else reversed(apps)
    for partition in (0, 1):
        writer.write("events", [partition], partition)
    yield until(lambda: sorted(leader.values + follower.values) == [0, 1])
    cluster.topic_error("events", "UNKNOWN_TOPIC_OR_PARTITION")
    yield follower.consumer.cluster.heal()
    yield gen.sleep(1.1)
    yield follower.consumer.cluster.heal()
    cluster.topic_error("events", 0)
    error = yield failure(follower.ended)
    assert "events" in str(error)
    follower = App(follower.consumer, "events")
    yield follower.consumer.cluster.heal()
    for partition in (0, 1):
        writer.write("events", [partition + 10], partition)
    yield until(lambda: set(leader.values + follower.values) >= {10, 11}, 5)
    logbook.allow("topic events does not exist")
    yield [leader.stop(), follower.stop()]


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_topic_that_is_made_again_is_committed_from_its_beginning(cluster, writer):
    writer.write("events", [1, 2, 3])
    consumer = yield member_of(cluster, "group", ["events"], **SHORT)
    yield handled(consumer, "events", 3)
    cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 6)
    asked = consumer.consume("events")
    consumer._assignment.topic_recreated("events")
    yield asked
    yield consumer.close()
    another = yield member_of(cluster, "group", ["events"], **SHORT)
    yield until(lambda: another.coordinator_id is not None)
    assert (yield another.committed("events", [0])) == {0: 0}
    yield another.close()
