"""Waking the call that waits for a topic."""

from tornado import gen

from kiel.consuming.partitions.ready_partitions import TopicWakeups
from tests.support.loop import on_loop
from tests.support.waiting import until


def waiting(**seconds):
    wakeups = TopicWakeups()
    woken = []
    for name, wait in seconds.items():
        wakeups.set_callback(None if name == "any" else name, wait, lambda name=name: woken.append(name))
    return wakeups, woken


@on_loop()
def test_change_wakes_the_callbacks_of_its_topic_and_of_any_topic_once():
    wakeups, woken = waiting(a=5, b=5, any=5)
    wakeups.ring("a")
    assert woken == []
    yield gen.moment
    assert woken == ["a", "any"]
    wakeups.ring("b", is_now=True)
    wakeups.ring("b", is_now=True)
    assert woken == ["a", "any", "b"]
    wakeups.stop()


@on_loop()
def test_callbacks_run_at_their_timeout_unless_cancelled():
    wakeups, woken = waiting(later=0.1, soon=0.02, never=0.02)
    wakeups.cancel_callback("never")
    yield until(lambda: "later" in woken)
    assert sorted(woken) == ["later", "soon"]
    wakeups.stop()


@on_loop()
def test_stop_wakes_every_callback():
    wakeups, woken = waiting(a=5, b=5)
    wakeups.stop()
    yield gen.moment
    assert sorted(woken) == ["a", "b"]
