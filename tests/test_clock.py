"""The clock of all durations, that of the machine's sleep as well, where the system has one; and its alarms."""

import time

import pytest
from tornado import gen
from tornado.ioloop import IOLoop

from kiel import clock
from tests.support.loop import on_loop


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="this system, or Python, has no such clock")
@pytest.mark.real_time
def test_it_goes_on_while_the_machine_sleeps():
    before = time.clock_gettime(time.CLOCK_BOOTTIME)
    assert before <= clock.now() <= time.clock_gettime(time.CLOCK_BOOTTIME)


@pytest.mark.real_time
def test_it_goes_on_when_the_time_is_set_back(monkeypatch):
    if hasattr(time, "monotonic"):
        monkeypatch.setattr(time, "time", lambda: 0)
    before = clock.now()
    time.sleep(0.01)
    assert clock.now() - before > 0.009


@on_loop()
def test_an_alarm_goes_off_once_at_the_time_that_was_set_last():
    rung = []
    alarm = clock.Alarm(IOLoop.current(), lambda: rung.append(clock.now()))
    began = clock.now()
    for seconds in (0.05, 0.2, 0.1):
        alarm.set(began + seconds)
    yield gen.sleep(0.3)
    assert len(rung) == 1 and 0.1 <= rung[0] - began < 0.2
    alarm.set(clock.now() + 0.02)
    alarm.set(None)
    yield gen.sleep(0.05)
    alarm.set(clock.now() + 0.02)
    alarm.stop()
    yield gen.sleep(0.05)
    assert len(rung) == 1


@on_loop()
def test_an_alarm_that_is_set_by_a_time_goes_off_at_the_earliest():
    rung = []
    alarm = clock.Alarm(IOLoop.current(), lambda: rung.append(clock.now()))
    began = clock.now()
    for seconds in (0.2, 0.05, 0.1):
        alarm.set_by(began + seconds)
    yield gen.sleep(0.3)
    assert len(rung) == 1 and 0.05 <= rung[0] - began < 0.1
