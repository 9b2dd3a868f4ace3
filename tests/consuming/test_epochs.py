"""Which epoch goes with an offset that is committed: a model of what was handed out, and a few cases by name."""

from hypothesis import given
from hypothesis import strategies as st

from kiel.consuming.epochs import MAX_RUNS, UNKNOWN, Epochs


def passed(*steps):
    """(Epochs, position) after going from 0 on, by (number of records, their epoch)."""
    epochs = Epochs()
    position = 0
    epochs.move(None, 0, UNKNOWN)
    for count, epoch in steps:
        if epoch != epochs.last:
            epochs.advance(position, epoch)
        position += count
    return epochs, position


def test_an_offset_has_the_epoch_of_the_record_before_it():
    epochs, position = passed((5, 0), (5, 3))
    assert [epochs.before(offset, position) for offset in (0, 1, 5, 6, 10, 11)] == [-1, 0, 0, 3, 3, -1]


def test_where_reading_began_has_the_epoch_that_was_told():
    epochs = Epochs()
    epochs.move(None, 7, 2)
    assert (epochs.last, epochs.before(7, 7), epochs.before(6, 7), epochs.before(8, 7)) == (2, 2, -1, -1)
    epochs.advance(7, 4)
    assert [epochs.before(offset, 9) for offset in (7, 8, 9)] == [2, 4, 4]


def test_who_seeks_back_to_what_was_handed_out_keeps_its_epoch():
    epochs, position = passed((5, 0), (5, 3))
    epochs.move(position, 4)
    assert epochs.last == 0 and epochs.before(10, 4) == 3
    epochs.move(4, 99)
    assert epochs.last == UNKNOWN and epochs.before(99, 99) == UNKNOWN and epochs.before(10, 99) == 3


def test_lost_records_keep_their_epoch_for_who_commits_and_not_for_who_seeks():
    epochs, position = passed((5, 0))
    epochs.truncate(position, 3)
    epochs.move(position, 3, 0)
    assert [epochs.before(offset, 3) for offset in (3, 4, 5)] == [0, 0, 0]
    epochs.advance(3, 1)
    assert [epochs.before(offset, 4) for offset in (3, 4, 5)] == [0, 1, 0]
    epochs.move(4, 5)
    assert epochs.last == UNKNOWN and epochs.before(5, 5) == UNKNOWN


def test_reading_the_same_again_and_again_pushes_nothing_out():
    epochs, position = passed((5, 0), (50, 1))
    for _ in range(10 * MAX_RUNS):
        epochs.move(position, 54)
        position = 55
    assert [epochs.before(offset, position) for offset in (1, 5, 6, 55)] == [0, 0, 1, 1]


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 9)), max_size=MAX_RUNS))
def test_whatever_is_read_and_read_again_has_its_own_epoch(steps):
    """The log has another epoch every three records."""
    epochs = Epochs()
    position = 0
    most = 0
    read_last = ()
    runs = 0
    epochs.move(None, 0, UNKNOWN)
    for is_back, count in steps:
        if is_back:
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
        most = max(most, position)
    for offset in range(1, most + 1):
        found = epochs.before(offset, position)
        # What is forgotten is unknown, never wrong; what was read last is known.
        assert found in ((offset - 1) // 3, UNKNOWN)
        assert found != UNKNOWN or offset not in read_last
        assert found != UNKNOWN or offset <= most - 3 or runs > MAX_RUNS
