"""What several parties wait for, and work that lets the loop go on."""

import time

import pytest
from tornado import gen, ioloop

from kiel import futures
from tests.support.loop import on_loop


def steps(number, seconds):
    for _ in range(number):
        time.sleep(seconds)
        yield None
    yield "done"


@on_loop()
def test_the_loop_goes_on_between_slices():
    turns = []
    loop = ioloop.IOLoop.current()

    def turn():
        turns.append(True)
        loop.add_callback(turn)

    loop.add_callback(turn)
    assert (yield futures.in_slices(steps(20, 0.001))) == "done"
    assert len(turns) >= 5


@on_loop()
def test_what_is_short_ends_in_the_same_turn(monkeypatch):
    monkeypatch.setattr("kiel.clock.now", lambda: 0)
    assert futures.in_slices(iter([None, 5])).result() == 5
    yield gen.moment


@on_loop()
def test_the_error_of_a_step_is_raised():
    def failing():
        yield None
        raise ValueError("mine")

    with pytest.raises(ValueError, match="mine"):
        yield futures.in_slices(failing())
