"""The monotonic clock, which includes system suspend where the platform supports it, and its alarms."""

import time

import pytest
from tornado import gen
from tornado.concurrent import Future
from tornado.ioloop import IOLoop

from kiel.runtime import clock
from tests.support.loop import on_loop


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="requires time.CLOCK_BOOTTIME")
@pytest.mark.real_time
def test_clock_uses_boottime_to_include_system_suspend():
    before = time.clock_gettime(time.CLOCK_BOOTTIME)
    assert before <= clock.now() <= time.clock_gettime(time.CLOCK_BOOTTIME)


@pytest.mark.real_time
def test_clock_advances_when_the_wall_clock_is_set_back(monkeypatch):
    if hasattr(time, "monotonic"):
        monkeypatch.setattr(time, "time", lambda: 0)
    before = clock.now()
    time.sleep(0.01)
    assert clock.now() - before > 0.009


@on_loop()
def test_alarm_fires_once_at_the_last_deadline_set_unless_cancelled():
    fired = []
    alarm = clock.Alarm(IOLoop.current(), lambda: fired.append(clock.now()))
    began = clock.now()
    for seconds in (0.05, 0.2, 0.1):
        alarm.set(began + seconds)
    yield gen.sleep(0.3)
    assert len(fired) == 1 and 0.1 <= fired[0] - began < 0.2
    alarm.set(clock.now() + 0.02)
    alarm.set(None)
    yield gen.sleep(0.05)
    alarm.set(clock.now() + 0.02)
    alarm.stop()
    yield gen.sleep(0.05)
    assert len(fired) == 1


@on_loop()
def test_alarm_fires_once_at_earliest_deadline_passed_to_set_by():
    fired = []
    alarm = clock.Alarm(IOLoop.current(), lambda: fired.append(clock.now()))
    began = clock.now()
    for seconds in (0.2, 0.05, 0.1):
        alarm.set_by(began + seconds)
    yield gen.sleep(0.3)
    assert len(fired) == 1 and 0.05 <= fired[0] - began < 0.1


@on_loop()
def test_alarm_looks_up_its_loop_only_when_set_and_is_unset_after_firing():
    loops = []
    fired = Future()
    alarm = clock.Alarm(lambda: loops[0], lambda: fired.set_result(alarm.is_set))
    alarm.stop()
    assert not alarm.is_set
    loops.append(IOLoop.current())
    alarm.set_in(0.01)
    assert alarm.is_set
    assert (yield fired) is False
