"""A member's subscribed topics, and which partitions were added after it started."""

import re

from kiel.coordination.subscription import Subscription
from kiel.protocol import errors


class Metadata:
    """A fake Cluster for a Subscription. `topics` is {topic: (topic id or None, partition count)}."""

    def __init__(self, **topics):
        self.topics = {topic: dict.fromkeys(range(count)) for topic, (_, count) in topics.items()}
        self.topic_ids = {topic: topic_id for topic, (topic_id, _) in topics.items() if topic_id is not None}
        self.topic_errors = {topic: errors.exception(3) for topic in "tu" if topic not in topics}
        self.has_listed_all = True


def apply_metadata(subscription, *responses):
    for metadata in responses:
        subscription.update(metadata)
    return subscription


def new_partitions(subscription, topic, count=3):
    return [partition for partition in range(count) if subscription.is_new(topic, partition)]


def test_only_partitions_added_after_the_first_metadata_are_new():
    initial = Metadata(t=(None, 2))
    later = Metadata(t=(None, 3), u=(None, 1))
    subscription = apply_metadata(Subscription(["t", "u"]), initial, later)
    assert new_partitions(subscription, "t") == [2]
    assert new_partitions(subscription, "u") == [0, 1, 2]


def test_recreated_topic_with_a_different_id_is_new():
    for before in (Metadata(t=("1", 2)), Metadata(t=(None, 2))):
        # During an upgrade, some brokers report no topic ids.
        subscription = apply_metadata(Subscription(["t"]), before, Metadata(t=("1", 2)), Metadata(t=(None, 2)))
        assert new_partitions(subscription, "t", 2) == []
        assert new_partitions(apply_metadata(subscription, Metadata(t=("2", 2))), "t", 2) == [0, 1]
        assert new_partitions(apply_metadata(subscription, Metadata(t=("2", 2))), "t", 2) == [0, 1]


def test_listed_topic_briefly_missing_from_metadata_is_not_new():
    subscription = apply_metadata(Subscription(["t"]), Metadata(t=(None, 1)), Metadata(), Metadata(t=(None, 1)))
    assert subscription.topics == ["t"] and new_partitions(subscription, "t", 1) == []


def test_pattern_subscription_follows_created_and_deleted_topics():
    subscription = apply_metadata(Subscription(re.compile("t")), Metadata(t1=(None, 1), t2=(None, 1), other=(None, 1)))
    assert subscription.topics == ["t1", "t2"] and new_partitions(subscription, "t1", 1) == []
    assert apply_metadata(subscription, Metadata(t2=(None, 1), t3=(None, 1))).topics == ["t2", "t3"]
    assert not subscription.update(Metadata(t2=(None, 1), t3=(None, 1)))
    # A topic that reappears under a deleted name is new, so it is read from the time this member started.
    assert new_partitions(apply_metadata(subscription, Metadata(t1=(None, 1))), "t1", 1) == [0]
