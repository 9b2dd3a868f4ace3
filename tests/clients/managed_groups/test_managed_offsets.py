"""ManagedConsumer on scripted brokers: what becomes of its commits and of its look-ups of offsets."""
import pytest
from tornado import gen

from kiel import CooperativeStickyProtocol
from kiel.exc import AuthorizationError, CommitFailedError
from kiel.protocol.sync_group import SyncGroupResponse
from tests.support.clients import member_of
from tests.support.group_scripts import (
    Bearing,
    Once,
    after,
    append,
    check_commits,
    check_rates,
    code,
    committed,
    scripted_group,
)
from tests.support.loop import on_loop
from tests.support.scripted import Error, HangUp, Late
from tests.support.waiting import failure, until


@gen.coroutine
def handled(consumer, count, topic="t"):
    """The next `count` values, which are still in the application's hands afterwards."""
    values = []
    while len(values) < count:
        values += yield consumer.consume(topic)
    raise gen.Return(values)


def offsets_of(call):
    """{partition: offset} of a commit."""
    return {part.partition_index: part.committed_offset for topic in call.body.topics for part in topic.partitions}


# Going


@on_loop()
def test_a_leader_that_is_closed_while_it_shares_out_commits_what_it_has_handled():
    with scripted_group(brokers=1) as cluster:
        group = cluster.group("g")
        consumer = yield member_of(cluster, membership_protocol=CooperativeStickyProtocol)
        yield handled(consumer, 5)
        group.others["other"] = CooperativeStickyProtocol().metadata(["t"])
        group.rebalance()
        while consumer.health()["state"] != "assigning":
            yield gen.moment
        began = consumer.loop.time()
        yield consumer.close(acknowledge=True)
        assert consumer.loop.time() - began < 1
        assert committed(cluster) == {0: 3, 1: 2} and group.state == "empty"


# What comes later counts


@on_loop()
def test_a_batch_from_before_a_reset_does_not_lead_the_group_back(logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster)
        yield handled(consumer, 5)
        consumer.acknowledge()
        append(cluster, 0, 6)
        assert (yield handled(consumer, 1)) == [6]
        consumer.seek("t", 1, 2)
        # Retention has passed the batch that is in hand by the time that more is fetched.
        cluster.log("t", 0).truncate(20)
        yield until(lambda: consumer.position("t", 0) == 20, 3)
        logbook.expect("out of range")
        consumer.acknowledge()
        yield consumer.close()
        assert committed(cluster) == {0: 20, 1: 2}


@pytest.mark.parametrize("count", [0, 1])
@on_loop()
def test_giving_back_an_expired_batch_does_not_reset_again(count, logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        yield consumer.wait_until_ready()
        append(cluster, 0, 6, 7)
        assert (yield handled(consumer, 2)) == [6, 7]
        cluster.log("t", 0).truncate(20)
        yield until(lambda: consumer.position("t", 0) == 20)
        append(cluster, 0, 8)
        consumer.give_back("t", count)
        assert consumer.position("t", 0) == 20
        assert (yield handled(consumer, 1)) == [8]
        yield consumer.close()
        assert committed(cluster)[0] == 20
    assert len(logbook.expect("out of range")) == 1


@on_loop()
def test_a_commit_that_is_tried_again_does_not_undo_a_later_one():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False, retry_backoff_ms=300, retry_backoff_max_ms=300)
        yield handled(consumer, 5)
        once = Once(cluster.brokers[0], "offset_commit", Error(code("COORDINATOR_LOAD_IN_PROGRESS")))
        first = consumer.commit_offsets({"t": {0: 1, 1: 1}})
        yield until(lambda: once.call)
        yield consumer.commit_offsets({"t": {0: 2}})
        yield first
        assert committed(cluster) == {0: 2, 1: 1}
        yield consumer.close()


# What is lost


@pytest.mark.parametrize("error", ["ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID", "FENCED_INSTANCE_ID"])
@on_loop()
def test_what_is_lost_with_a_commit_is_not_committed_any_more(logbook, error):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        consumer = yield member_of(cluster)
        yield handled(consumer, 5)
        yield consumer.wait_until_ready()
        once = Once(coordinator, "offset_commit", Error(code(error)))
        # It takes a while until it is a member again, and then others have it all.
        coordinator.on("join_group", Late(0.4))
        coordinator.on("sync_group", SyncGroupResponse(assignment=b""))
        consumer.acknowledge()
        yield until(lambda: once.call)
        yield gen.sleep(0.7)
        assert after(cluster, once.call, "offset_commit") == [] and committed(cluster) == {0: 0, 1: 0}
        logbook.allow("lost membership of generation")
        yield consumer.close()
        assert after(cluster, once.call, "offset_commit") == []


@pytest.mark.parametrize("answer", [Error(code("COORDINATOR_LOAD_IN_PROGRESS")), HangUp()])
@on_loop()
def test_what_is_lost_while_a_commit_is_on_its_way_is_not_committed_any_more(logbook, answer):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        consumer = yield member_of(cluster)
        yield handled(consumer, 5)
        yield consumer.wait_until_ready()
        once = Once(coordinator, "offset_commit", Late(0.3, answer))
        coordinator.on("join_group", Late(0.8))
        coordinator.on("sync_group", SyncGroupResponse(assignment=b""))
        consumer.acknowledge()
        yield until(lambda: once.call)
        coordinator.on("heartbeat", [Error(code("UNKNOWN_MEMBER_ID"))])
        yield until(lambda: consumer.allocation == {"t": []})
        logbook.expect("lost membership of generation")
        yield gen.sleep(1.2)
        assert after(cluster, once.call, "offset_commit") == [] and committed(cluster) == {0: 0, 1: 0}
        yield consumer.close()


@on_loop()
def test_a_commit_that_is_asked_for_ends_when_the_partitions_are_lost(logbook):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        consumer = yield member_of(cluster, autocommit=False)
        yield handled(consumer, 5)
        consumer.acknowledge()
        coordinator.on("join_group", Late(0.5))
        once = Once(coordinator, "offset_commit", Error(code("UNKNOWN_MEMBER_ID")))
        error = yield failure(consumer.commit_offsets())
        assert isinstance(error, CommitFailedError) and error.partitions == {("t", 0), ("t", 1)}
        logbook.expect("lost membership of generation")
        assert after(cluster, once.call, "offset_commit") == [] and committed(cluster) == {}
        yield consumer.close()


@on_loop()
def test_what_is_revoked_in_order_can_be_committed_by_the_callback(logbook):
    calls = []

    @gen.coroutine
    def before(consumer, revoked):
        calls.append(revoked)
        yield consumer.commit_offsets(metadata="by hand")

    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False, pre_rebalance_callback=before)
        yield handled(consumer, 5)
        cluster.group("g").rebalance()
        yield until(lambda: consumer.health()["state"] == "rebalance announced")
        assert (yield consumer.consume("t")) == []
        yield until(lambda: cluster.group("g").offsets)
        assert calls == [{("t", 0), ("t", 1)}]
        assert cluster.group("g").offsets == {("t", 0): (3, "by hand"), ("t", 1): (2, "by hand")}
        yield until(lambda: consumer.allocation == {"t": [0, 1]})
        append(cluster, 0, 6)
        yield handled(consumer, 1)
        yield consumer.close(acknowledge=True)
        assert calls == [{("t", 0), ("t", 1)}] * 2 and committed(cluster) == {0: 4, 1: 2}


# What is refused


@pytest.mark.parametrize("error", ["TOPIC_AUTHORIZATION_FAILED", "INVALID_COMMIT_OFFSET_SIZE", "UNKNOWN_CODE"])
@on_loop()
def test_a_commit_where_one_partition_succeeds_and_one_fails_for_good(logbook, error):
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        refusal = Error(code(error), [("t", 1)])
        consumer = yield member_of(cluster)
        yield consumer.wait_until_ready()
        coordinator.on("offset_commit", refusal)
        app = Bearing(consumer)
        yield until(lambda: len(app.values) == 5 and committed(cluster) == {0: 3, 1: 0} and logbook.records)
        (text,) = logbook.expect(error)
        assert "group g: offset 2 of t[1]" in text
        yield gen.sleep(0.3)
        assert committed(cluster) == {0: 3, 1: 0} and len(cluster.seen("offset_commit")) == 2
        # Consumption goes on, and each commit that there is anyway tries it again.
        append(cluster, 0, 6)
        yield until(lambda: committed(cluster) == {0: 4, 1: 0})
        assert offsets_of(cluster.seen("offset_commit")[-1]) == {0: 4, 1: 2}
        coordinator.on("offset_commit", None)
        append(cluster, 0, 7)
        yield until(lambda: committed(cluster) == {0: 5, 1: 2})
        assert app.values[5:] == [6, 7] and app.told == [] and len(cluster.seen("join_group")) == 2
        yield app.stop()
        assert len(cluster.seen("offset_commit")) == 4


@on_loop()
def test_a_commit_that_is_asked_for_where_one_partition_fails_for_good():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False)
        yield handled(consumer, 5)
        consumer.acknowledge()
        cluster.brokers[0].on("offset_commit", [Error(code("TOPIC_AUTHORIZATION_FAILED"), [("t", 1)])])
        error = yield failure(consumer.commit_offsets())
        assert isinstance(error, AuthorizationError) and "t[1]" in str(error) and committed(cluster) == {0: 3}
        yield consumer.commit_offsets()
        assert committed(cluster) == {0: 3, 1: 2}
        yield consumer.close()


@on_loop()
def test_a_group_that_may_not_commit_is_told(logbook):
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("offset_commit", Error(code("GROUP_AUTHORIZATION_FAILED")))
        app = Bearing((yield member_of(cluster)))
        yield until(lambda: app.told, 1)
        assert app.names == ["GROUP_AUTHORIZATION_FAILED"] and "group g" in str(app.told[0])
        # Once; it goes on all the same, and commits when it may.
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values)
        yield gen.sleep(0.3)
        assert len(app.told) == 1 and len(cluster.seen("join_group")) == 2
        cluster.brokers[0].on("offset_commit", None)
        yield app.stop()
        assert committed(cluster) == {0: 4, 1: 2}
        check_rates(cluster)
    logbook.expect("GROUP_AUTHORIZATION_FAILED")


@on_loop()
def test_metadata_that_is_too_large_is_left_out():
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, client_id="x" * 5000)))
        yield until(lambda: committed(cluster) == {0: 3, 1: 2})
        assert set(cluster.group("g").offsets.values()) == {(3, ""), (2, "")}
        # The start positions and the batch each take two requests.
        assert len(cluster.seen("offset_commit")) == 4 and len(app.values) == 5
        yield app.stop()
        assert len(cluster.seen("offset_commit")) == 4


@pytest.mark.parametrize(
    "error, about", [("GROUP_AUTHORIZATION_FAILED", None), ("TOPIC_AUTHORIZATION_FAILED", [("t", 1)])]
)
@on_loop()
def test_offsets_that_may_not_be_read_are_told_and_asked_for_again(error, about):
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("offset_fetch", Error(code(error), about))
        app = Bearing((yield member_of(cluster)))
        yield until(lambda: len(app.told) == 2, 3)
        assert set(app.names) == {error} and "group g" in str(app.told[0])
        first, second = cluster.seen("offset_fetch")
        assert second.time - first.time >= 0.9 and len(cluster.seen("join_group")) == 2
        assert 1 not in {part.partition for call in cluster.seen("fetch") for part in parts_of(call)}
        cluster.brokers[0].on("offset_fetch", None)
        yield until(lambda: len(app.values) == 5, 3)
        assert set(app.names) == {error}
        yield app.stop()
        assert committed(cluster) == {0: 3, 1: 2}


def parts_of(call):
    return [part for topic in call.body.topics for part in topic.partitions]


@pytest.mark.parametrize("error", ["TOPIC_AUTHORIZATION_FAILED", "UNSTABLE_OFFSET_COMMIT"])
@on_loop()
def test_offsets_that_are_not_told_hold_up_no_other_topic(error):
    with scripted_group(brokers=1) as cluster:
        cluster.topics["u"] = {0: 1}
        append(cluster, 0, 9, topic="u")
        cluster.brokers[0].on("offset_fetch", Error(code(error), ["u"]))
        app = Bearing((yield member_of(cluster, topics=["t", "u"])))
        yield until(lambda: len(app.values) == 5, 1)
        # Nor a rebalance
        cluster.group("g").rebalance()
        yield until(lambda: app.is_member and cluster.group("g").generation == 2, 3)
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values, 1)
        cluster.brokers[0].on("offset_fetch", None)
        yield until(lambda: 9 in app.values, 3)
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5, 6, 9]
        check_rates(cluster)


# What is on its way


@on_loop()
def test_a_commit_that_is_on_its_way_holds_up_nothing():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, topics=["t"])
        yield handled(consumer, 5)
        yield consumer.wait_until_ready()
        once = Once(cluster.brokers[0], "offset_commit", Late(1))
        consumer.acknowledge()
        yield until(lambda: once.call)
        got = []
        for value in range(10, 30):
            append(cluster, 0, value)
            got += yield handled(consumer, 1)
        assert got == list(range(10, 30))
        # All that while there was but one commit, and what is acknowledged meanwhile goes with the next.
        assert len(cluster.seen("offset_commit")) == 2 and committed(cluster) == {0: 0, 1: 0}
        yield consumer.close(acknowledge=True)
        assert [offsets_of(call) for call in cluster.seen("offset_commit")[1:]] == [{0: 3, 1: 2}, {0: 23}]


@on_loop()
def test_commits_go_on_while_a_cooperative_join_is_parked():
    with scripted_group(brokers=1) as cluster:
        coordinator, group = cluster.brokers[0], cluster.group("g")
        app = Bearing((yield member_of(cluster, membership_protocol=CooperativeStickyProtocol)))
        yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
        parked = Once(coordinator, "join_group", Late(2))
        group.rebalance()
        yield until(lambda: parked.call)
        for number in range(8):
            append(cluster, 0, 100 + number)
            yield until(lambda: committed(cluster)[0] == 4 + number, 1)
        assert group.generation == 1 and app.consumer.health()["state"] == "joining"
        assert app.values[5:] == list(range(100, 108))
        yield until(lambda: group.generation == 2 and app.is_member, 4)
        append(cluster, 0, 200)
        yield until(lambda: committed(cluster)[0] == 12)
        yield app.stop()
        assert app.values[5:] == list(range(100, 108)) + [200] and app.told == []
        check_commits(cluster)
        check_rates(cluster)


@on_loop()
def test_a_commit_that_met_a_rebalance_which_is_over_starts_no_other():
    with scripted_group(brokers=1) as cluster:
        coordinator = cluster.brokers[0]
        app = Bearing((yield member_of(cluster, membership_protocol=CooperativeStickyProtocol)))
        yield until(lambda: app.is_member and committed(cluster) == {0: 3, 1: 2})
        syncing = Once(coordinator, "sync_group", Late(0.3))
        cluster.group("g").rebalance()
        yield until(lambda: syncing.call)
        met = Once(coordinator, "offset_commit", Late(0.6, Error(code("REBALANCE_IN_PROGRESS"))))
        append(cluster, 0, 6)
        yield until(lambda: met.call)
        assert met.call.body.generation_id_or_member_epoch == 2 and app.consumer.health()["state"] == "syncing"
        yield until(lambda: app.is_member)
        yield until(lambda: committed(cluster) == {0: 4, 1: 2})
        yield gen.sleep(0.3)
        assert after(cluster, syncing.call, "join_group") == [] and app.is_member
        yield app.stop()
        check_commits(cluster)


@on_loop()
def test_what_waits_to_be_committed_of_a_topic_that_is_made_again_is_not_committed(logbook):
    with scripted_group(brokers=1) as cluster:
        coordinator, ids = cluster.brokers[0], cluster.topic_ids
        ids["t"] = b"1" * 16
        consumer = yield member_of(cluster)
        yield handled(consumer, 5)
        coordinator.on("offset_commit", Error(code("COORDINATOR_LOAD_IN_PROGRESS")))
        consumer.acknowledge()
        yield until(lambda: cluster.seen("offset_commit"))
        cluster.delete("t")
        cluster.topics["t"], ids["t"] = {0: 1, 1: 1}, b"2" * 16
        append(cluster, 0, 9)
        yield consumer.cluster.heal()
        coordinator.on("offset_commit", None)
        assert (yield handled(consumer, 1)) == [9]
        # (It may have been fetched from once more where it was before.)
        logbook.allow("is out of range")
        yield gen.sleep(0.3)
        assert committed(cluster) == {0: 0, 1: 0}
        consumer.acknowledge()
        yield until(lambda: committed(cluster) == {0: 1, 1: 0})
        yield consumer.close()


@pytest.mark.parametrize("is_committed", [True, False])
@on_loop()
def test_a_group_goes_back_with_a_new_leader_that_lacks_records(logbook, is_committed):
    """Else the member after this one would miss what came in place of the lost ones (KIP-320)."""
    with scripted_group() as cluster:
        consumer = yield member_of(cluster)
        yield handled(consumer, 5)
        if is_committed:
            consumer.acknowledge()
            yield until(lambda: committed(cluster).get(0) == 3, 8)
        cluster.log("t", 0).cut(1)
        cluster.move("t", 0, 2)
        yield consumer.cluster.refresh()
        yield until(lambda: consumer.position("t", 0) == 1, 3)
        logbook.expect("lacks records")
        consumer.acknowledge()
        yield consumer.close()
        assert committed(cluster) == {0: 1, 1: 2}
