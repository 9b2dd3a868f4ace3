"""Which metadata of topics is believed: what a broker that lags tells changes nothing, and a topic made again does."""

import pytest

from kiel.cluster import topic_metadata as believing
from kiel.cluster.topic_metadata import TopicMetadataCache
from kiel.protocol.metadata import MetadataResponsePartition, MetadataResponseTopic
from kiel.protocol.primitives import NO_UUID
from kiel.protocol.produce import LeaderIdAndEpoch

OLD = b"o" * 16
NEW = b"n" * 16
LATEST = 13
WITHOUT_IDS = 9
WITHOUT_EPOCHS = 8
UNKNOWN_TOPIC = 3
INVALID_REPLICATION_FACTOR = 38
NOT_ALLOWED = 29


def told(leaders, topic_id=OLD, code=0):
    """An answer about the topic t; `leaders` is a list of (leader, epoch), a partition each."""
    partitions = [
        MetadataResponsePartition(
            partition_index=number, leader_id=leader, leader_epoch=epoch, replica_nodes=[1, 2], isr_nodes=[1, 2]
        )
        for number, (leader, epoch) in enumerate(leaders)
    ]
    return MetadataResponseTopic(name="t", topic_id=topic_id, error_code=code, partitions=partitions)


def after(*answers, **options):
    """The TopicMetadataCache that have taken (answer, who tells) in turn."""
    topics = TopicMetadataCache()
    for answer, source in answers:
        topics.take(answer, options.get("version", LATEST), source, options.get("is_alone", False))
    return topics


def leaders(topics):
    return [(each.leader, each.leader_epoch) for _, each in sorted(topics.known.get("t", {}).items())]


def test_a_leader_of_an_older_epoch_is_passed_over_for_its_partition_alone():
    topics = after((told([(1, 5), (1, 5)]), "a"), (told([(2, 4), (2, 6)]), "b"), (told([(2, 4), (2, 6)]), "c"))
    assert leaders(topics) == [(1, 5), (2, 6)]


@pytest.mark.parametrize("restored", [[(1, 3), (1, 3)], [(1, 5)]])
def test_the_only_broker_knows_what_a_topic_has_that_was_restored_from_a_backup(restored):
    assert leaders(after((told([(1, 5)] * 2), "a"), (told(restored), "a"), is_alone=True)) == restored


@pytest.mark.parametrize("another, since, expected", [("b", 31, (2, 3)), ("b", 5, (1, 5)), ("a", 31, (1, 5))])
def test_older_epochs_that_several_brokers_tell_for_long_are_those_of_a_backup(another, since, expected, monkeypatch):
    topics = after((told([(1, 5)]), "a"), (told([(2, 3)]), "a"))
    later = believing.clock.now() + since
    monkeypatch.setattr(believing.clock, "now", lambda: later)
    topics.take(told([(2, 3)]), LATEST, another, False)
    assert leaders(topics) == [expected]


def test_the_leader_of_an_epoch_may_go_away_and_come_back():
    topics = after((told([(1, 5)]), "a"), (told([(-1, 5)]), "a"))
    assert leaders(topics) == [(None, 5)]
    topics.take(told([(1, 5)]), LATEST, "a", False)
    assert leaders(topics) == [(1, 5)]


def test_a_broker_that_lags_takes_no_partition_away():
    assert leaders(after((told([(1, 0), (2, 0)]), "a"), (told([(1, 0)]), "b"))) == [(1, 0), (2, 0)]


def test_a_broker_that_doesnt_know_the_topic_yet_doesnt_bring_the_epochs_of_before_back():
    topics = after((told([(1, 5)]), "a"), (told([], code=UNKNOWN_TOPIC), "b"))
    assert topics.known == {} and topics.errors["t"].code == UNKNOWN_TOPIC
    topics.take(told([(2, 4)]), LATEST, "c", False)
    assert leaders(topics) == [(1, 5)] and topics.errors == {}


def test_the_epochs_of_a_topic_that_is_made_again_begin_anew():
    topics = after((told([(1, 5), (1, 5)]), "a"), (told([(2, 0)], NEW), "a"))
    assert leaders(topics) == [(2, 0)] and topics.ids == {"t": NEW}


def test_the_topic_of_before_comes_back_only_if_two_brokers_say_so():
    topics = after((told([(1, 5)]), "a"), (told([(2, 0)], NEW), "a"), (told([(1, 5)]), "b"), (told([(1, 5)]), "b"))
    assert leaders(topics) == [(2, 0)] and topics.ids == topics.current_ids == {"t": NEW}
    # It was a broker that lagged which had told of the other one.
    topics.take(told([(1, 5)]), LATEST, "c", False)
    assert leaders(topics) == [(1, 5)] and topics.ids == {"t": OLD}


@pytest.mark.parametrize("is_alone", [True, False])
def test_without_ids_two_brokers_have_to_tell_that_epochs_begin_anew(is_alone):
    answers = [(told([(1, 5)], NO_UUID), "a"), (told([(2, 0)], NO_UUID), "b")]
    topics = after(*answers, version=WITHOUT_IDS, is_alone=is_alone)
    assert leaders(topics) == ([(2, 0)] if is_alone else [(1, 5)])
    topics.take(told([(2, 0)], NO_UUID), WITHOUT_IDS, "c", is_alone)
    assert leaders(topics) == [(2, 0)]


def test_without_ids_a_word_that_is_contradicted_counts_no_more():
    old = told([(2, 0)], NO_UUID)
    new = told([(1, 5)], NO_UUID)
    assert leaders(after((new, "a"), (old, "b"), (new, "a"), (old, "c"), version=WITHOUT_IDS)) == [(1, 5)]


def test_without_ids_a_topic_that_was_gone_begins_anew():
    gone = told([], NO_UUID, code=UNKNOWN_TOPIC)
    answers = [(told([(1, 5)], NO_UUID), "a"), (gone, "a"), (told([(2, 0)], NO_UUID), "a")]
    assert leaders(after(*answers, version=WITHOUT_IDS)) == [(2, 0)]


def test_epochs_count_for_nothing_where_they_may_be_wrong():
    answers = [(told([(1, 5)], NO_UUID), "a"), (told([(2, 4)], NO_UUID), "b")]
    assert leaders(after(*answers, version=WITHOUT_EPOCHS)) == [(2, -1)]


def test_what_an_error_told_of_a_leader_counts_as_much():
    topics = after((told([(1, 5)]), "a"))
    assert topics.follow({("t", 0): LeaderIdAndEpoch(leader_id=2, leader_epoch=6)}, {1: None, 2: None})
    topics.take(told([(1, 5)]), LATEST, "a", False)
    assert leaders(topics) == [(2, 6)]
    assert not topics.follow({("t", 0): LeaderIdAndEpoch(leader_id=1, leader_epoch=5)}, {1: None, 2: None})


def test_only_a_bad_name_and_a_refusal_end_the_wait_for_a_topic():
    topics = after((told([(1, 5)]), "a"), (told([], code=INVALID_REPLICATION_FACTOR), "a"))
    assert topics.errors["t"].retriable and leaders(topics) == [(1, 5)]
    topics.take(told([], code=NOT_ALLOWED), LATEST, "a", False)
    assert not topics.errors["t"].retriable and topics.known == {}


def test_after_a_new_start_anything_is_believed():
    topics = after((told([(1, 5)]), "a"))
    topics.start_over()
    topics.take(told([(2, 0)]), LATEST, "b", False)
    assert leaders(topics) == [(2, 0)]


def test_a_topic_that_is_forgotten_leaves_nothing():
    topics = after((told([(1, 5)]), "a"), (told([(2, 0)], NEW), "a"), (told([(1, 5)]), "b"))
    topics.forget("t")
    assert not any(vars(topics).values())


def test_a_topic_is_found_by_the_id_that_it_has_now():
    topics = after((told([(1, 5)]), "a"))
    assert topics.names == {OLD: "t"}
    topics.take(told([(2, 0)], NEW), LATEST, "a", False)
    assert topics.names == {NEW: "t"}
    topics.take(told([], code=UNKNOWN_TOPIC), LATEST, "a", False)
    assert topics.names == {NEW: "t"}
