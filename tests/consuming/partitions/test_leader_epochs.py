"""The leader epoch that is committed with an offset: specific cases and a property test."""

from hypothesis import given
from hypothesis import strategies as st

from kiel.consuming.partitions.leader_epochs import MAX_RUNS, UNKNOWN, LeaderEpochs


def consumed(*steps):
    """Consume from offset 0 in steps of (record count, leader epoch), and return (LeaderEpochs, position)."""
    epochs = LeaderEpochs()
    position = 0
    epochs.move(None, 0, UNKNOWN)
    for count, epoch in steps:
        if epoch != epochs.last:
            epochs.advance(position, epoch)
        position += count
    return epochs, position


def test_offset_has_the_leader_epoch_of_the_preceding_record():
    epochs, position = consumed((5, 0), (5, 3))
    assert [epochs.before(offset, position) for offset in (0, 1, 5, 6, 10, 11)] == [-1, 0, 0, 3, 3, -1]


def test_start_offset_has_the_epoch_passed_to_the_seek():
    epochs = LeaderEpochs()
    epochs.move(None, 7, 2)
    assert (epochs.last, epochs.before(7, 7), epochs.before(6, 7), epochs.before(8, 7)) == (2, 2, -1, -1)
    epochs.advance(7, 4)
    assert [epochs.before(offset, 9) for offset in (7, 8, 9)] == [2, 4, 4]


def test_seek_back_to_a_consumed_offset_keeps_its_epoch():
    epochs, position = consumed((5, 0), (5, 3))
    epochs.move(position, 4)
    assert epochs.last == 0 and epochs.before(10, 4) == 3
    epochs.move(4, 99)
    assert epochs.last == UNKNOWN and epochs.before(99, 99) == UNKNOWN and epochs.before(10, 99) == 3


def test_truncated_offsets_keep_their_epoch_for_commits_but_not_seeks():
    epochs, position = consumed((5, 0))
    epochs.truncate(position, 3)
    epochs.move(position, 3, 0)
    assert [epochs.before(offset, 3) for offset in (3, 4, 5)] == [0, 0, 0]
    epochs.advance(3, 1)
    assert [epochs.before(offset, 4) for offset in (3, 4, 5)] == [0, 1, 0]
    epochs.move(4, 5)
    assert epochs.last == UNKNOWN and epochs.before(5, 5) == UNKNOWN


def test_rereading_one_record_does_not_evict_epoch_history():
    epochs, position = consumed((5, 0), (50, 1))
    for _ in range(10 * MAX_RUNS):
        epochs.move(position, 54)
        position = 55
    assert [epochs.before(offset, position) for offset in (1, 5, 6, 55)] == [0, 0, 1, 1]


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 9)), max_size=MAX_RUNS))
def test_epoch_is_correct_or_unknown_after_random_reads_and_seeks(steps):
    """The leader epoch changes every three records."""
    epochs = LeaderEpochs()
    position = 0
    max_position = 0
    read_last = ()
    runs = 0
    epochs.move(None, 0, UNKNOWN)
    for seeks_back, count in steps:
        if seeks_back:
            to = max(0, position - count)
            epochs.move(position, to)
            position = to
            runs = runs + 1
            continue
        read_last = range(position + 1, position + count + 1)
        for _ in range(count):
            if position // 3 != epochs.last:
                epochs.advance(position, position // 3)
                runs += 1
            position += 1
        max_position = max(max_position, position)
    for offset in range(1, max_position + 1):
        found = epochs.before(offset, position)
        # An evicted epoch is unknown, never wrong. The most recently read records always have their epoch.
        assert found in ((offset - 1) // 3, UNKNOWN)
        assert found != UNKNOWN or offset not in read_last
        assert found != UNKNOWN or offset <= max_position - 3 or runs > MAX_RUNS
