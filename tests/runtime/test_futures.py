"""futures.in_slices() runs long work without blocking the event loop."""

import time

import pytest
from tornado import gen, ioloop
from tornado.concurrent import Future

from kiel.runtime import futures
from tests.support.loop import on_loop


def steps(number, seconds):
    for _ in range(number):
        time.sleep(seconds)
        yield None
    yield "done"


@on_loop()
def test_in_slices_yields_to_the_event_loop_between_slices():
    iterations = []
    loop = ioloop.IOLoop.current()

    def count_iteration():
        iterations.append(True)
        loop.add_callback(count_iteration)

    loop.add_callback(count_iteration)
    assert (yield futures.in_slices(steps(20, 0.001))) == "done"
    assert len(iterations) >= 5


@on_loop()
def test_in_slices_completes_short_work_synchronously(monkeypatch):
    monkeypatch.setattr("kiel.runtime.clock.now", lambda: 0)
    assert futures.in_slices(iter([None, 5])).result() == 5
    yield gen.moment


@on_loop()
def test_in_slices_propagates_the_exception_of_a_step():
    def failing():
        yield None
        raise ValueError("mine")

    with pytest.raises(ValueError, match="mine"):
        yield futures.in_slices(failing())


@on_loop()
def test_pass_on_propagates_cancellation():
    source = Future()
    target = Future()
    source.cancel()
    futures.pass_on(source, target)
    assert target.cancelled()
