"""PausedPartitions: the latest call that covers a partition decides."""

from kiel.consuming.fetching.fetcher import PausedPartitions

EXISTING = [0, 1, 2]


def paused_of(paused):
    """Partition 3 does not exist yet."""
    return [partition for partition in range(4) if ("t", partition) in paused]


def test_partitions_are_paused_individually():
    paused = PausedPartitions()
    paused.pause("t", {0, 1})
    paused.resume("t", {1, 2}, EXISTING)
    assert paused_of(paused) == [0] and ("other", 0) not in paused
    paused.resume("t", None, EXISTING)
    assert paused_of(paused) == []


def test_paused_topic_covers_all_partitions_that_were_not_resumed_since():
    paused = PausedPartitions()
    paused.pause("t", {0})
    paused.pause("t", None)
    paused.resume("t", {1, 2}, EXISTING)
    assert paused_of(paused) == [0, 3]
    paused.pause("t", {2})
    assert paused_of(paused) == [0, 2, 3]
    paused.pause("t", None)
    assert paused_of(paused) == [0, 1, 2, 3]


def test_resuming_every_existing_partition_resumes_the_topic():
    paused = PausedPartitions()
    paused.pause("t", None)
    paused.resume("t", {0}, ())
    assert paused_of(paused) == [1, 2, 3]
    paused.resume("t", {1, 2}, EXISTING)
    assert paused_of(paused) == []
