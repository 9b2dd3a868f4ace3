"""The virtual clock hides real delays in the background event loop and the default executor."""

import itertools
import threading
from time import sleep as real_sleep

import pytest
from tornado import gen
from tornado.ioloop import IOLoop

from kiel import clock
from kiel.testing.cluster_loop import LoopThread
from tests.support import virtual_time
from tests.support.loop import on_loop
from tests.support.waiting import until


@pytest.fixture
def background():
    with virtual_time.installed():
        thread = LoopThread()
        yield thread
        thread.stop()


@on_loop()
def test_blocked_background_loop_does_not_advance_virtual_clock(background):
    started = clock.now()
    yield until(background.submit(real_sleep, 0.2).done)
    assert clock.now() - started < 0.1


@on_loop()
def test_timers_of_test_loop_and_background_loop_fire_in_order(background):
    timer = background.submit(gen.sleep, 1)
    yield gen.sleep(0.9)
    assert not timer.done()
    yield gen.sleep(0.2)
    assert timer.done()


@on_loop()
def test_timers_fire_while_an_executor_job_blocks(background):
    release = threading.Event()
    IOLoop.current().call_later(0.01, release.set)
    assert (yield IOLoop.current().run_in_executor(None, release.wait, 60))


@pytest.mark.parametrize("slowdown, charged", [(0, 0), (0.5, 0.5), (1, 1), (8, 1)])
def test_slow_machine_is_charged_the_cpu_time_of_a_fast_one(monkeypatch, slowdown, charged):
    readings = itertools.count(0, slowdown * virtual_time.REFERENCE_SECONDS)
    monkeypatch.setattr(virtual_time, "_cpu_time", lambda: next(readings))
    assert virtual_time.VirtualClock().read() == pytest.approx(charged * virtual_time.REFERENCE_SECONDS)
