"""The garbage collector is paused only within a slice of a large batch."""

import gc
import os

import pytest

from kiel.consuming.fetching.delivery import GC_PAUSE_MIN_RECORDS, pause_gc, resume_gc
from tests.consuming.fetching.test_delivery import delivery, filled, gather
from tests.support.loop import on_loop


@pytest.mark.parametrize("is_enabled", [True, False])
@pytest.mark.parametrize("count", [5, 300])
@on_loop()
def test_gc_state_is_restored_after_each_slice(is_enabled, count):
    now = [0.0]
    between = []

    def deserializer(_):
        now[0] += 0.0001
        return gc.isenabled()

    one = delivery(deserializer=deserializer, clock=lambda: now[0])
    (gc.enable if is_enabled else gc.disable)()
    try:
        yield gather(one, filled(*[b"1"] * count), paused=lambda: between.append(gc.isenabled()))
        assert set(between + [gc.isenabled()]) == {is_enabled}
    finally:
        gc.enable()
    assert one.values[0] == (is_enabled and count < GC_PAUSE_MIN_RECORDS)


@pytest.mark.skipif(not hasattr(os, "register_at_fork"), reason="Windows has no fork hooks")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.real_time
def test_child_forked_during_a_gc_pause_has_gc_enabled():
    assert pause_gc()
    try:
        child = os.fork()
        if not child:
            os._exit(0 if gc.isenabled() else 1)
    finally:
        resume_gc()
    assert os.waitpid(child, 0)[1] == 0
