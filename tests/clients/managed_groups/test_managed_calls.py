"""ManagedConsumer on scripted brokers: what calls for the next batch, of a topic or of any, tell the application."""
import pytest
from tornado import gen

from kiel.exc import AuthorizationError, BrokerError, NoOffsetsError, UnknownTopicError
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, append, code, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import until


@gen.coroutine
def told(consumer, topic=None, seconds=3):
    """The error that calls end with, sooner or later."""
    end = consumer.loop.time() + seconds
    while consumer.loop.time() < end:
        try:
            yield gen.with_timeout(end, consumer.consume_records(topic))
        except gen.TimeoutError:
            break
        except Exception as error:
            raise gen.Return(error)
    raise AssertionError("nothing was told in %g s" % seconds)


# What callbacks raise


@pytest.mark.parametrize("topic", [None, "t"])
@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_whatever_a_callback_raises_is_told(logbook, topic):
    errors = [ValueError("mine")]

    def after(consumer, old, new):
        if errors:
            raise errors.pop()

    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, post_rebalance_callback=after)
        error = yield told(consumer, topic)
        assert isinstance(error, ValueError) and str(error) == "mine"
        logbook.expect("after failed")
        values = []
        while len(values) < 5:
            values += [record.value for record in (yield consumer.consume_records(topic))]
        assert sorted(values) == [1, 2, 3, 4, 5]
        yield consumer.close()


# Topics that are refused, or deleted


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_refused_topic_is_told_by_calls_for_any():
    with scripted_group(brokers=1) as cluster:
        cluster.topic_errors["secret"] = code("TOPIC_AUTHORIZATION_FAILED")
        consumer = yield member_of(cluster, topics=["secret"])
        times = []
        for _ in range(3):
            error = yield told(consumer)
            assert isinstance(error, AuthorizationError) and "secret" in str(error)
            times.append(consumer.loop.time())
        assert all(0.9 < later - time < 2 for time, later in zip(times, times[1:]))
        yield consumer.close()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_refused_topic_keeps_no_other_from_being_handed_out():
    with scripted_group(brokers=1) as cluster:
        cluster.topic_errors["secret"] = code("TOPIC_AUTHORIZATION_FAILED")
        app = Bearing((yield member_of(cluster, topics=["secret", "t"])))
        yield until(lambda: len(app.values) == 5)
        assert app.names == ["TOPIC_AUTHORIZATION_FAILED"]
        # It is told again only while nothing else comes, and no more once it isn't refused any longer.
        for value in range(40):
            append(cluster, 0, value)
            yield gen.sleep(0.03)
        yield until(lambda: len(app.values) == 45)
        assert len(app.told) <= 2
        del cluster.topic_errors["secret"]
        cluster.topics["secret"] = {0: 1}
        append(cluster, 0, 7, topic="secret")
        yield until(lambda: 7 in [record.value for record in app.records if record.topic == "secret"], 5)
        yield app.stop()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_deleted_topic_is_told_once_by_calls_for_any(logbook):
    with scripted_group(brokers=1) as cluster:
        cluster.topics["other"] = {0: 1}
        app = Bearing((yield member_of(cluster, topics=["other", "t"])))
        yield until(lambda: len(app.values) == 5 and "other" in app.consumer.allocation)
        cluster.delete("other")
        # A broker that has just started may not know all topics yet: so the topic has to stay away for a second.
        for _ in range(2):
            yield app.consumer.cluster.heal()
            yield gen.sleep(1.1)
        yield until(lambda: app.told)
        assert isinstance(app.told[0], UnknownTopicError) and "other" in str(app.told[0])
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values)
        yield gen.sleep(0.5)
        assert len(app.told) == 1
        logbook.expect("topic other does not exist")
        yield app.stop()


# The pace of errors


@pytest.mark.parametrize("topic", [None, "t"])
@on_loop()
def test_a_loop_that_goes_on_whatever_it_hears_does_not_spin(topic):
    calls, times = [], []
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, group_instance_id="one")
        yield until(lambda: consumer.health()["state"] == "stable")
        cluster.brokers[0].on("heartbeat", Error(code("FENCED_INSTANCE_ID")))
        yield until(lambda: consumer.health()["state"] == "fenced")
        begun = consumer.loop.time()
        while len(times) < 3:
            calls.append(consumer.loop.time())
            try:
                yield consumer.consume_records(topic)
            except BrokerError as error:
                assert error.name == "FENCED_INSTANCE_ID"
                times.append(consumer.loop.time())
        assert times[0] - begun < 0.5
        assert all(0.9 < later - time < 1.5 for time, later in zip(times, times[1:]))
        # (max_wait_time is 100 ms: a call that has nothing to tell yet ends with it.)
        assert len(calls) < 30
        yield consumer.close()


@on_loop()
def test_a_group_that_refuses_is_not_asked_all_the_time():
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("join_group", Error(code("GROUP_AUTHORIZATION_FAILED")))
        app = Bearing((yield member_of(cluster)))
        yield until(lambda: len(app.told) == 3, 5)
        times = [call.time for call in cluster.seen("join_group")]
        assert min(later - time for time, later in zip(times, times[1:])) >= 0.95
        cluster.brokers[0].on("join_group", None)
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()


@on_loop()
def test_each_of_several_calls_hears_of_an_error_that_stays():
    with scripted_group(brokers=1) as cluster:
        cluster.topics["u"] = {0: 1}
        consumer = yield member_of(cluster, topics=["t", "u"], group_instance_id="one")
        apps = [Bearing(consumer, topic) for topic in ("t", "u")]
        yield until(lambda: apps[0].is_member)
        cluster.brokers[0].on("heartbeat", Error(code("FENCED_INSTANCE_ID")))
        yield until(lambda: any(app.told for app in apps), 3)
        # Whoever has heard of it asks no more, and could always be the first to ask again otherwise.
        heard, other = sorted(apps, key=lambda app: not app.told)
        heard.leave_off()
        yield until(lambda: other.told, 3)
        yield other.stop()


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_a_group_without_offsets_is_told_until_a_seek_where_there_is_no_reset():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, auto_offset_reset="none")
        times = []
        for _ in range(3):
            error = yield told(consumer, "t")
            assert isinstance(error, NoOffsetsError) and str(error).startswith("t[0, 1]: group g has no committed")
            times.append(consumer.loop.time())
        assert all(later - time > 0.8 for time, later in zip(times, times[1:]))
        consumer.seek("t", 0, 1)
        app = Bearing(consumer, "t")
        yield until(lambda: app.values == [2, 3] and app.told, 5)
        assert str(app.told[-1]).startswith("t[1]: ")
        consumer.seek("t", 1, 0)
        yield until(lambda: app.values == [2, 3, 4, 5], 5)
        yield app.stop()
