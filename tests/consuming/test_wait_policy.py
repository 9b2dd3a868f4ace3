"""How long a call waits: `max_wait_time`, and the first one besides until it is known where to read."""

from kiel.consuming import wait_policy
from kiel.consuming.wait_policy import FETCHES, MAX_READERS_PER_CHECK, POSITIONS, Awaited, WaitPolicy


class Clock(object):
    def __init__(self, monkeypatch):
        self.time = 100.0
        monkeypatch.setattr(wait_policy.clock, "now", lambda: self.time)


def test_a_later_call_has_its_time_and_no_more(monkeypatch):
    clock = Clock(monkeypatch)
    call = WaitPolicy(200)
    assert abs(call.remaining() - 0.2) < 1e-6
    clock.time += 0.3
    assert call.remaining() == 0


def test_the_first_call_has_it_from_when_positions_are_known(monkeypatch):
    clock = Clock(monkeypatch)
    awaited = [POSITIONS]
    call = WaitPolicy(2000, lambda: awaited[0])
    clock.time += 3
    assert 0 < call.remaining() < 0.1
    awaited[0] = None
    assert abs(call.remaining() - 2) < 1e-6
    clock.time += 2.1
    assert call.remaining() == 0


def test_what_was_looked_up_at_once_takes_nothing_off_it(monkeypatch):
    clock = Clock(monkeypatch)
    awaited = [FETCHES]
    call = WaitPolicy(2000, lambda: awaited[0])
    clock.time += 1.5
    call.looked_up()
    assert abs(call.remaining() - 2) < 1e-6
    awaited[0] = None
    clock.time += 1.5
    call.looked_up()
    assert abs(call.remaining() - 0.5) < 1e-6


def test_it_is_not_endless(monkeypatch):
    clock = Clock(monkeypatch)
    call = WaitPolicy(50, lambda: POSITIONS)
    waited = 0
    while call.remaining() > 0:
        clock.time += 0.05
        waited += 0.05
    assert 5 <= waited < 6.5


def test_a_short_call_waits_for_its_first_fetch(monkeypatch):
    clock = Clock(monkeypatch)
    awaited = [FETCHES]
    call = WaitPolicy(50, lambda: awaited[0])
    clock.time += 0.9
    assert call.remaining() > 0
    clock.time += 0.2
    assert call.remaining() == 0
    # One that is long anyway has no more for that.
    call = WaitPolicy(1000, lambda: awaited[0])
    clock.time += 1.1
    assert call.remaining() == 0


class Reader(object):
    """Counts how often it is looked at."""

    def __init__(self):
        self.state = POSITIONS
        self.looks = 0

    @property
    def awaits(self):
        self.looks += 1
        return self.state


def test_all_readers_are_gone_through_once_and_a_few_at_a_time():
    readers = [Reader() for _ in range(5 * MAX_READERS_PER_CHECK)]
    awaited = Awaited(lambda: readers)
    for state, then in [(FETCHES, POSITIONS), (None, FETCHES)]:
        for reader in readers:
            assert awaited() == then
            reader.state = state
    assert awaited() is None
    assert sum(reader.looks for reader in readers) <= 4 * len(readers)
    awaited = Awaited(lambda: readers)
    before = sum(reader.looks for reader in readers)
    assert awaited() == POSITIONS
    assert sum(reader.looks for reader in readers) - before == MAX_READERS_PER_CHECK


def test_readers_count_from_when_the_share_is_known():
    reader = Reader()
    share = [False]
    awaited = Awaited(lambda: [reader] if share[0] else [], lambda: share[0])
    assert awaited() == POSITIONS
    share[0] = True
    reader.state = FETCHES
    assert awaited() == FETCHES
    reader.state = None
    assert awaited() is None
