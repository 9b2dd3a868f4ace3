"""When a rebalance may count on the application: on a clock that the tests set."""
from kiel.coordination.group_context import SAY_AGAIN_SECONDS, Polling
from kiel.coordination.revocation_gate import RevocationGate

DRAIN_SECONDS = 30


class Clock(object):
    """The part of an IOLoop that tells the time; it passes when a test says so."""

    def __init__(self):
        self._now, self.timers = 1000.0, {}

    def now(self):
        return self._now

    def call_later(self, seconds, callback):
        timer = object()
        self.timers[timer] = self._now + seconds, callback
        return timer

    def remove_timeout(self, timer):
        del self.timers[timer]

    def pass_by(self, seconds):
        self._now += seconds
        for timer in [timer for timer, (when, _) in self.timers.items() if when <= self._now]:
            self.timers.pop(timer)[1]()


class Application(object):
    """It waits and holds as a test says; ``said`` is what the group heard of it.

    It also plays the gate's group and client.
    """

    assignment = None
    closing = False
    rebalance_drain_ms = DRAIN_SECONDS * 1000

    def __init__(self, monkeypatch):
        self.waits = self.holds = False
        self.said = []
        self.clock = Clock()
        monkeypatch.setattr("kiel.runtime.clock.now", self.clock.now)
        # tests/clients covers the gate's periodic check, which needs a real member.
        monkeypatch.setattr("kiel.coordination.revocation_gate.GRACE_SECONDS", float("inf"))
        self.client = self
        self.loop = self.clock
        self.gate = RevocationGate(self)
        self.polling = Polling(
            self.gate,
            lambda: self.waits,
            lambda: self.holds,
            lambda: self.said.append("came"),
            lambda: self.said.append("went"),
        )

    def here(self):
        """One that waits, and that the group knows of."""
        self.waits = True
        self.polling.looks("t", False)
        assert self.said == ["came"]
        del self.said[:]
        return self


def test_it_is_here_when_it_waits_and_holds_nothing(monkeypatch):
    app = Application(monkeypatch)
    app.polling.consider()
    assert app.said == []
    app.waits, app.holds = True, True
    app.polling.looks("t", False)
    assert app.said == []
    app.holds = False
    app.polling.looks("t", False)
    assert app.said == ["came"]
    app.polling.looks("t", False)
    app.polling.consider()
    assert app.said == ["came"]


def test_it_goes_when_a_call_is_about_to_take_something(monkeypatch):
    app = Application(monkeypatch).here()
    app.polling.looks("t", True)
    app.polling.looks("t", True)
    assert app.said == ["went"]


def test_while_one_call_takes_another_one_that_waits_says_nothing(monkeypatch):
    app = Application(monkeypatch).here()
    app.polling.looks("t", True)
    app.polling.looks("u", False)
    assert app.said == ["went"]
    # It found that there was nothing to take after all.
    app.polling.looks("t", False)
    assert app.said == ["went", "came"]


def test_the_end_of_a_call_lets_another_one_that_waits_come_back(monkeypatch):
    app = Application(monkeypatch).here()
    app.polling.looks("t", True)
    app.clock.pass_by(SAY_AGAIN_SECONDS / 2)
    app.polling.ended("t")
    assert app.said == ["went", "came"]


def test_the_end_of_the_only_call_is_a_going(monkeypatch):
    app = Application(monkeypatch).here()
    app.waits = False
    app.polling.ended("t")
    assert app.said == ["went"]


def test_calls_that_end_one_after_another_say_so_now_and_then(monkeypatch):
    app = Application(monkeypatch)
    for _ in range(3):
        app.polling.ended("t")
    assert app.said == ["went"]
    app.clock.pass_by(SAY_AGAIN_SECONDS / 2)
    app.polling.ended("t")
    assert app.said == ["went"]
    app.clock.pass_by(SAY_AGAIN_SECONDS / 2)
    app.polling.ended("t")
    assert app.said == ["went", "went"]


def test_who_is_away_goes_silently(monkeypatch):
    app = Application(monkeypatch)
    app.polling.looks("t", True)
    assert app.said == []


def test_a_rebalance_waits_no_longer_than_it_is_told_to(monkeypatch):
    app = Application(monkeypatch)
    app.waits = app.holds = True
    app.gate.follow(True)
    app.clock.pass_by(DRAIN_SECONDS - 1)
    app.gate.follow(True)
    app.polling.consider()
    assert app.said == []
    app.clock.pass_by(1)
    assert app.said == ["came"] and app.clock.timers == {}


def test_a_rebalance_that_has_waited_long_enough_takes_the_first_call(monkeypatch):
    app = Application(monkeypatch)
    app.holds = True
    app.gate.follow(True)
    app.clock.pass_by(DRAIN_SECONDS)
    app.gate.follow(True)
    assert app.said == [] and app.clock.timers == {}
    app.waits = True
    app.polling.looks("t", True)
    assert app.said == ["came", "went"]


def test_when_nothing_waits_for_it_any_more_what_is_held_counts_again(monkeypatch):
    app = Application(monkeypatch)
    app.holds = True
    app.gate.follow(True)
    app.clock.pass_by(DRAIN_SECONDS)
    app.gate.follow(False)
    app.waits = True
    app.polling.consider()
    assert app.said == []
    app.gate.follow(True)
    app.clock.pass_by(DRAIN_SECONDS)
    assert app.said == ["came"]


def test_a_rebalance_that_is_over_in_time_leaves_no_timer(monkeypatch):
    app = Application(monkeypatch)
    app.waits = app.holds = True
    app.gate.follow(True)
    app.gate.follow(False)
    assert app.clock.timers == {}
    app.gate.follow(True)
    app.gate.stop()
    assert app.clock.timers == {}
    app.clock.pass_by(DRAIN_SECONDS)
    assert app.said == []
