"""What clients of groups are known to get wrong, against Apache Kafka: topics that differ, change, go and come."""
import pytest
from tornado import gen

from kiel import CooperativeStickyProtocol, Producer, RangeProtocol, RoundRobinProtocol, StickyProtocol
from kiel.exc import UnknownTopicError
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
from tests.support.managing import App, tps
from tests.support.waiting import until

pytestmark = pytest.mark.slow

PROTOCOLS = [RangeProtocol, RoundRobinProtocol, StickyProtocol, CooperativeStickyProtocol]


@gen.coroutine
def produce(kafka, topic, values, partitions=1):
    """JSON values, in turn over the partitions."""
    producer = Producer(kafka.bootstrap)
    yield producer.connect()
    yield [producer.produce(topic, value, partition=number % partitions) for number, value in enumerate(values)]
    yield producer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=60)
def test_a_leader_that_is_not_subscribed_to_the_topics_of_others(kafka, logbook, protocol):
    name = "%s-%%s" % protocol.name
    one, two, missing, group = name % "one", name % "two", name % "missing", name % "differing"
    kafka.create_topic(one, partitions=3)
    kafka.create_topic(two, partitions=2)
    apps = []
    for topics in ([one], [two, missing], [one, two]):
        consumer = yield member_of(kafka, group, topics, membership_protocol=protocol)
        apps.append(App(consumer, None))
        yield until(lambda: consumer.health()["state"] == "stable")
    # Who came first leads.
    assert [app.consumer._group.member.machine.is_leader for app in apps] == [True, False, False]
    wanted = tps(one, 3) | tps(two, 2)

    def are_shared():
        return sorted(place for app in apps for place in app.share) == sorted(wanted)

    yield until(are_shared)
    assert {topic for topic, _ in apps[0].share} <= {one} and {topic for topic, _ in apps[1].share} <= {two}
    yield produce(kafka, one, list(range(30)), 3)
    yield produce(kafka, two, list(range(100, 120)), 2)
    yield until(lambda: sum(len(app.handled) for app in apps) >= 50)
    assert sorted(value for app in apps for value in app.values) == list(range(30)) + list(range(100, 120))
    # The leader goes; what it had goes to the one other who wants it.
    yield apps.pop(0).stop()
    yield until(are_shared)
    assert {topic for topic, _ in apps[0].share} <= {two}
    yield [app.stop() for app in apps]
    logbook.allow("topic %s does not exist" % missing)


@pytest.mark.parametrize("reset", ["earliest", "latest"])
@on_loop(timeout=60)
def test_partitions_are_added_while_two_members_consume(kafka, reset):
    topic, group = "grows-from-%s" % reset, "growing-%s" % reset
    kafka.create_topic(topic)
    options = dict(auto_offset_reset=reset, metadata_max_age_ms=1000)
    apps = []
    for _ in range(2):
        apps.append(App((yield member_of(kafka, group, [topic], **options)), topic))
    # The partition may move when the second member joins.
    yield until(lambda: all(app.consumer.health()["state"] == "stable" for app in apps))
    yield until(lambda: any(app.consumer.offsets == {topic: {0: 0}} for app in apps))
    while reset == "latest" and (yield apps[0].consumer.committed(topic, [0])) != {0: 0}:
        yield gen.sleep(0.05)
    kafka.create_partitions(topic, 3)
    # At once, and so before any member knows of them: they start from the earliest offset.
    yield produce(kafka, topic, list(range(30)), 3)
    yield until(lambda: len(apps[0].handled) + len(apps[1].handled) >= 30)
    assert sorted(apps[0].values + apps[1].values) == list(range(30))
    yield until(lambda: sorted(len(app.share) for app in apps) == [1, 2])
    yield [app.stop() for app in apps]


@pytest.mark.parametrize("reset", ["earliest", "latest"])
@on_loop(timeout=60)
def test_a_topic_is_deleted_and_made_again(kafka, logbook, reset):
    kept_topic, gone_topic = "kept-%s" % reset, "gone-%s" % reset
    for topic in (kept_topic, gone_topic):
        kafka.create_topic(topic, partitions=2)
    consumer = yield member_of(
        kafka, "group-of-%s" % gone_topic, [kept_topic, gone_topic], auto_offset_reset=reset, metadata_max_age_ms=1000
    )
    kept, gone = Bearing(consumer, kept_topic), Bearing(consumer, gone_topic)
    yield until(lambda: consumer.offsets == {topic: {0: 0, 1: 0} for topic in (kept_topic, gone_topic)})
    yield produce(kafka, gone_topic, list(range(6)), 2)
    yield until(lambda: len(gone.values) == 6)
    while (yield consumer.committed(gone_topic)) != {0: 3, 1: 3}:
        yield gen.sleep(0.05)
    kafka.delete_topic(gone_topic)
    yield until(lambda: gone.told)
    yield produce(kafka, kept_topic, list(range(10)), 2)
    yield until(lambda: len(kept.values) == 10)
    yield gen.sleep(1)
    (told,) = gone.told
    assert isinstance(told, UnknownTopicError) and gone_topic in str(told) and kept.told == []
    # What kiel asked for didn't bring it back: it can be made.
    kafka.create_topic(gone_topic, partitions=2)
    yield produce(kafka, gone_topic, list(range(100, 110)), 2)
    yield until(lambda: len(gone.values) >= 16)
    assert sorted(gone.values[6:]) == list(range(100, 110)) and kept.told == []
    kept._running = gone._running = False
    yield [kept.ended, gone.ended]
    yield consumer.close(acknowledge=True)
    logbook.allow("topic %s does not exist" % gone_topic)
