"""A consume call waits for `max_wait_time`. The first call also waits until the fetch positions are known."""

from kiel.consuming import consume_call
from kiel.consuming.consume_call import MAX_READERS_PER_CHECK, ConsumeTimeout, FirstPollProgress
from kiel.consuming.partitions.partition import FETCHES, POSITIONS


class Clock:
    def __init__(self, monkeypatch):
        self.time = 100.0
        monkeypatch.setattr(consume_call.clock, "now", lambda: self.time)


def test_calls_after_the_first_time_out_after_max_wait_time(monkeypatch):
    clock = Clock(monkeypatch)
    call = ConsumeTimeout(200)
    assert abs(call.remaining() - 0.2) < 1e-6
    clock.time += 0.3
    assert call.remaining() == 0


def test_first_call_timeout_starts_when_positions_are_known(monkeypatch):
    clock = Clock(monkeypatch)
    awaited = [POSITIONS]
    call = ConsumeTimeout(2000, lambda: awaited[0])
    clock.time += 3
    assert 0 < call.remaining() < 0.1
    awaited[0] = None
    assert abs(call.remaining() - 2) < 1e-6
    clock.time += 2.1
    assert call.remaining() == 0


def test_offset_lookup_restarts_the_timeout_only_before_the_first_fetch(monkeypatch):
    clock = Clock(monkeypatch)
    awaited = [FETCHES]
    call = ConsumeTimeout(2000, lambda: awaited[0])
    clock.time += 1.5
    call.looked_up()
    assert abs(call.remaining() - 2) < 1e-6
    awaited[0] = None
    clock.time += 1.5
    call.looked_up()
    assert abs(call.remaining() - 0.5) < 1e-6


def test_wait_for_unknown_positions_is_bounded(monkeypatch):
    clock = Clock(monkeypatch)
    call = ConsumeTimeout(50, lambda: POSITIONS)
    waited = 0
    while call.remaining() > 0:
        clock.time += 0.05
        waited += 0.05
    assert 5 <= waited < 6.5


def test_short_timeout_is_extended_for_the_first_fetch(monkeypatch):
    clock = Clock(monkeypatch)
    awaited = [FETCHES]
    call = ConsumeTimeout(50, lambda: awaited[0])
    clock.time += 0.9
    assert call.remaining() > 0
    clock.time += 0.2
    assert call.remaining() == 0
    # A call whose timeout is already long gets no extension.
    call = ConsumeTimeout(1000, lambda: awaited[0])
    clock.time += 1.1
    assert call.remaining() == 0


class Reader:
    """A fake partition reader that counts reads of ``awaits``."""

    def __init__(self):
        self.state = POSITIONS
        self.checks = 0

    @property
    def awaits(self):
        self.checks += 1
        return self.state


def test_readiness_check_scans_readers_incrementally():
    readers = [Reader() for _ in range(5 * MAX_READERS_PER_CHECK)]
    awaited = FirstPollProgress(lambda: readers)
    for state, expected in [(FETCHES, POSITIONS), (None, FETCHES)]:
        for reader in readers:
            assert awaited() == expected
            reader.state = state
    assert awaited() is None
    assert sum(reader.checks for reader in readers) <= 4 * len(readers)
    awaited = FirstPollProgress(lambda: readers)
    before = sum(reader.checks for reader in readers)
    assert awaited() == POSITIONS
    assert sum(reader.checks for reader in readers) - before == MAX_READERS_PER_CHECK


def test_readers_are_checked_only_after_the_assignment_is_known():
    reader = Reader()
    has_assignment = [False]
    awaited = FirstPollProgress(lambda: [reader] if has_assignment[0] else [], lambda: has_assignment[0])
    assert awaited() == POSITIONS
    has_assignment[0] = True
    reader.state = FETCHES
    assert awaited() == FETCHES
    reader.state = None
    assert awaited() is None
