"""The topic metadata cache ignores stale metadata from lagging brokers, but detects recreated topics."""

import pytest

from kiel.cluster import topic_metadata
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
TOPIC_AUTHORIZATION_FAILED = 29


def metadata(leaders, topic_id=OLD, code=0):
    """Return response metadata for topic t. `leaders` has one (leader, epoch) pair per partition."""
    partitions = [
        MetadataResponsePartition(
            partition_index=number, leader_id=leader, leader_epoch=epoch, replica_nodes=[1, 2], isr_nodes=[1, 2]
        )
        for number, (leader, epoch) in enumerate(leaders)
    ]
    return MetadataResponseTopic(name="t", topic_id=topic_id, error_code=code, partitions=partitions)


def cache_after(*responses, **options):
    """Return a TopicMetadataCache that has merged each (response, source broker) pair in order."""
    topics = TopicMetadataCache()
    for response, source in responses:
        topics.take(response, options.get("version", LATEST), source, options.get("is_only_broker", False))
    return topics


def leaders(topics):
    return [(each.leader, each.leader_epoch) for _, each in sorted(topics.known.get("t", {}).items())]


def test_older_leader_epoch_is_ignored_only_for_its_partition():
    topics = cache_after(
        (metadata([(1, 5), (1, 5)]), "a"), (metadata([(2, 4), (2, 6)]), "b"), (metadata([(2, 4), (2, 6)]), "c")
    )
    assert leaders(topics) == [(1, 5), (2, 6)]


@pytest.mark.parametrize("restored", [[(1, 3), (1, 3)], [(1, 5)]])
def test_single_broker_is_trusted_after_restore_from_backup(restored):
    assert (
        leaders(cache_after((metadata([(1, 5)] * 2), "a"), (metadata(restored), "a"), is_only_broker=True)) == restored
    )


@pytest.mark.parametrize("second_broker, elapsed, expected", [("b", 31, (2, 3)), ("b", 5, (1, 5)), ("a", 31, (1, 5))])
def test_older_epoch_is_accepted_once_two_brokers_report_it_for_30_seconds(
    second_broker, elapsed, expected, monkeypatch
):
    topics = cache_after((metadata([(1, 5)]), "a"), (metadata([(2, 3)]), "a"))
    later = topic_metadata.clock.now() + elapsed
    monkeypatch.setattr(topic_metadata.clock, "now", lambda: later)
    topics.take(metadata([(2, 3)]), LATEST, second_broker, False)
    assert leaders(topics) == [expected]


def test_leader_can_go_offline_and_return_in_same_epoch():
    topics = cache_after((metadata([(1, 5)]), "a"), (metadata([(-1, 5)]), "a"))
    assert leaders(topics) == [(None, 5)]
    topics.take(metadata([(1, 5)]), LATEST, "a", False)
    assert leaders(topics) == [(1, 5)]


def test_lagging_broker_does_not_remove_partitions():
    assert leaders(cache_after((metadata([(1, 0), (2, 0)]), "a"), (metadata([(1, 0)]), "b"))) == [(1, 0), (2, 0)]


def test_older_epoch_is_still_ignored_after_unknown_topic_error():
    topics = cache_after((metadata([(1, 5)]), "a"), (metadata([], code=UNKNOWN_TOPIC), "b"))
    assert topics.known == {} and topics.errors["t"].code == UNKNOWN_TOPIC
    topics.take(metadata([(2, 4)]), LATEST, "c", False)
    assert leaders(topics) == [(1, 5)] and topics.errors == {}


def test_recreated_topic_resets_leader_epochs():
    topics = cache_after((metadata([(1, 5), (1, 5)]), "a"), (metadata([(2, 0)], NEW), "a"))
    assert leaders(topics) == [(2, 0)] and topics.ids == {"t": NEW}


def test_previous_topic_id_is_restored_only_if_two_brokers_report_it():
    topics = cache_after(
        (metadata([(1, 5)]), "a"), (metadata([(2, 0)], NEW), "a"), (metadata([(1, 5)]), "b"), (metadata([(1, 5)]), "b")
    )
    assert leaders(topics) == [(2, 0)] and topics.ids == topics.current_ids == {"t": NEW}
    # A second broker confirms the old id, so the new id must have come from a lagging broker.
    topics.take(metadata([(1, 5)]), LATEST, "c", False)
    assert leaders(topics) == [(1, 5)] and topics.ids == {"t": OLD}


@pytest.mark.parametrize("is_only_broker", [True, False])
def test_epoch_reset_without_topic_ids_needs_two_brokers_or_the_only_one(is_only_broker):
    responses = [(metadata([(1, 5)], NO_UUID), "a"), (metadata([(2, 0)], NO_UUID), "b")]
    topics = cache_after(*responses, version=WITHOUT_IDS, is_only_broker=is_only_broker)
    assert leaders(topics) == ([(2, 0)] if is_only_broker else [(1, 5)])
    topics.take(metadata([(2, 0)], NO_UUID), WITHOUT_IDS, "c", is_only_broker)
    assert leaders(topics) == [(2, 0)]


def test_newer_epoch_discards_unconfirmed_epoch_reset_without_topic_ids():
    old = metadata([(2, 0)], NO_UUID)
    new = metadata([(1, 5)], NO_UUID)
    assert leaders(cache_after((new, "a"), (old, "b"), (new, "a"), (old, "c"), version=WITHOUT_IDS)) == [(1, 5)]


def test_unknown_topic_error_resets_epochs_without_topic_ids():
    unknown_topic = metadata([], NO_UUID, code=UNKNOWN_TOPIC)
    responses = [(metadata([(1, 5)], NO_UUID), "a"), (unknown_topic, "a"), (metadata([(2, 0)], NO_UUID), "a")]
    assert leaders(cache_after(*responses, version=WITHOUT_IDS)) == [(2, 0)]


def test_leader_epochs_are_ignored_before_metadata_v9():
    responses = [(metadata([(1, 5)], NO_UUID), "a"), (metadata([(2, 4)], NO_UUID), "b")]
    assert leaders(cache_after(*responses, version=WITHOUT_EPOCHS)) == [(2, -1)]


def test_newer_leader_hint_from_error_response_overrides_stale_metadata():
    topics = cache_after((metadata([(1, 5)]), "a"))
    assert topics.follow({("t", 0): LeaderIdAndEpoch(leader_id=2, leader_epoch=6)}, {1: None, 2: None})
    topics.take(metadata([(1, 5)]), LATEST, "a", False)
    assert leaders(topics) == [(2, 6)]
    assert not topics.follow({("t", 0): LeaderIdAndEpoch(leader_id=1, leader_epoch=5)}, {1: None, 2: None})


def test_invalid_replication_factor_is_retriable_but_authorization_error_is_not():
    topics = cache_after((metadata([(1, 5)]), "a"), (metadata([], code=INVALID_REPLICATION_FACTOR), "a"))
    assert topics.errors["t"].retriable and leaders(topics) == [(1, 5)]
    topics.take(metadata([], code=TOPIC_AUTHORIZATION_FAILED), LATEST, "a", False)
    assert not topics.errors["t"].retriable and topics.known == {}


def test_older_leader_epoch_is_accepted_after_reset_cache():
    topics = cache_after((metadata([(1, 5)]), "a"))
    topics.reset_cache()
    topics.take(metadata([(2, 0)]), LATEST, "b", False)
    assert leaders(topics) == [(2, 0)]


def test_forget_removes_all_state_of_topic():
    topics = cache_after((metadata([(1, 5)]), "a"), (metadata([(2, 0)], NEW), "a"), (metadata([(1, 5)]), "b"))
    topics.forget("t")
    assert not any(vars(topics).values())


def test_id_to_name_map_holds_only_latest_topic_id():
    topics = cache_after((metadata([(1, 5)]), "a"))
    assert topics.names == {OLD: "t"}
    topics.take(metadata([(2, 0)], NEW), LATEST, "a", False)
    assert topics.names == {NEW: "t"}
    topics.take(metadata([], code=UNKNOWN_TOPIC), LATEST, "a", False)
    assert topics.names == {NEW: "t"}
