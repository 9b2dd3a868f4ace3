"""Which topics a member shares, and what of them came up after it had begun."""

import re

from kiel.coordination.subscription import Subscription


class Metadata(object):
    """As much of a Cluster as a Subscription looks at; `topics` is {topic: (its id or None, how many partitions)}."""

    def __init__(self, **topics):
        self.topics = {topic: dict.fromkeys(range(count)) for topic, (_, count) in topics.items()}
        self.topic_ids = {topic: topic_id for topic, (topic_id, _) in topics.items() if topic_id is not None}


def told(subscription, *answers):
    for metadata in answers:
        subscription.note(metadata)
        subscription.update(metadata)
    return subscription


def new_ones(subscription, topic, count=3):
    return [partition for partition in range(count) if subscription.is_new(topic, partition)]


def test_what_the_first_metadata_tells_is_not_new():
    at_first = Metadata(t=(None, 2))
    later = Metadata(t=(None, 3), u=(None, 1))
    subscription = told(Subscription(["t", "u"]), at_first, later)
    assert new_ones(subscription, "t") == [2]
    assert new_ones(subscription, "u") == [0, 1, 2]


def test_a_topic_that_is_made_again_is_new():
    for before in (Metadata(t=("1", 2)), Metadata(t=(None, 2))):
        # Some brokers tell no ids in the middle of an upgrade.
        subscription = told(Subscription(["t"]), before, Metadata(t=("1", 2)), Metadata(t=(None, 2)))
        assert new_ones(subscription, "t", 2) == []
        assert new_ones(told(subscription, Metadata(t=("2", 2))), "t", 2) == [0, 1]
        assert new_ones(told(subscription, Metadata(t=("2", 2))), "t", 2) == [0, 1]


def test_a_listed_topic_that_was_out_of_sight_is_not_new():
    subscription = told(Subscription(["t"]), Metadata(t=(None, 1)), Metadata(), Metadata(t=(None, 1)))
    assert subscription.topics == ["t"] and new_ones(subscription, "t", 1) == []


def test_an_expression_has_the_topics_that_are_there():
    subscription = told(Subscription(re.compile("t")), Metadata(t1=(None, 1), t2=(None, 1), other=(None, 1)))
    assert subscription.topics == ["t1", "t2"] and new_ones(subscription, "t1", 1) == []
    assert told(subscription, Metadata(t2=(None, 1), t3=(None, 1))).topics == ["t2", "t3"]
    assert not subscription.update(Metadata(t2=(None, 1), t3=(None, 1)))
    # What comes under a name that was gone is read from where this member began.
    assert new_ones(told(subscription, Metadata(t1=(None, 1))), "t1", 1) == [0]
