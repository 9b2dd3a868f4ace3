"""ManagedConsumer on a scripted coordinator: rebalances while the application is busy, or its callbacks are."""
import pytest
from tornado import gen

from kiel import CooperativeStickyProtocol
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, append, code, scripted_group
from tests.support.loop import on_loop
from tests.support.managing import App, tps
from tests.support.scripted import Error
from tests.support.waiting import until


def other_joins(cluster, protocol=CooperativeStickyProtocol):
    """Another member, that never says anything, gets its share from now on."""
    cluster.group("g").others["other"] = protocol().metadata(["t"])
    cluster.group("g").rebalance()


@pytest.mark.parametrize("topic", ["t", None])
@on_loop()
def test_who_always_has_more_to_handle_gives_up_what_moves_all_the_same(topic):
    with scripted_group(brokers=1) as cluster:
        for partition in range(2):
            append(cluster, partition, *range(2000))
        app = App((yield member_of(cluster, membership_protocol=CooperativeStickyProtocol)), topic, 0.01, 5)
        yield until(lambda: app.handled)
        other_joins(cluster)
        yield until(lambda: len(app.share) == 1, 2)
        assert min(app.consumer.lag("t").values()) > 500
        yield app.stop()


@on_loop()
def test_nothing_of_what_is_given_up_is_handed_out_when_the_callback_for_it_ends():
    handled = []

    @gen.coroutine
    def after(consumer, old, new):
        if not old:
            yield gen.sleep(0.6)

    @gen.coroutine
    def before(consumer, revoked):
        handled.append(len(app.values))
        yield gen.sleep(0.3)
        handled.append(len(app.values))

    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, pre_rebalance_callback=before, post_rebalance_callback=after)
        app = Bearing(consumer, "t")
        yield until(lambda: app.is_member)
        cluster.group("g").rebalance()
        yield until(lambda: len(app.values) == 5, 3)
        assert handled == [0, 0]
        yield app.stop()


@on_loop()
def test_callbacks_tell_what_is_lost_from_what_is_given_up(logbook):
    calls = []

    def before(consumer, revoked):
        calls.append(("given up", revoked))

    def after(consumer, old, new):
        calls.append((old, new))

    both, nothing = tps("t", 2), set()
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, pre_rebalance_callback=before, post_rebalance_callback=after)
        app = Bearing(consumer)
        yield until(lambda: calls == [(nothing, both)])
        cluster.brokers[0].on("heartbeat", [Error(code("UNKNOWN_MEMBER_ID"))])
        yield until(lambda: calls[1:] == [(both, nothing), (nothing, both)])
        logbook.expect("lost membership of generation")
        cluster.group("g").rebalance()
        yield until(lambda: calls[3:] == [("given up", both), (both, both)])
        yield app.stop()


# Calls for any topic


@on_loop()
def test_a_call_for_any_topic_is_not_starved_by_what_is_paused():
    with scripted_group(brokers=1) as cluster:
        cluster.topics["small"] = {0: 1}
        append(cluster, 0, *range(200))
        consumer = yield member_of(cluster, topics=["t", "small"], max_bytes=500, prefetch_bytes=500)
        yield consumer.determine_offsets("t")
        consumer.pause("t")
        yield until(lambda: consumer._fetcher.bytes_held >= 500)
        append(cluster, 0, 7, topic="small")
        app = Bearing(consumer)
        yield until(lambda: app.values == [7])
        yield app.stop()


@on_loop()
def test_a_call_for_any_topic_takes_no_batch_out_of_anothers_hands():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster)
        batch = []
        while not batch:
            batch = yield consumer.consume("t", max_records=1)
        assert (yield consumer.consume_records()) == [] and consumer.acknowledged == {}
        consumer.acknowledge("t")
        app = Bearing(consumer)
        yield until(lambda: len(app.values) == 4)
        yield app.stop()
