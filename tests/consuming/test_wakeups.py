"""Waiting for news of a topic, with a Future or with a function."""
from tornado import gen

from kiel.consuming.wakeups import TopicWakeups
from tests.support.loop import on_loop


@on_loop()
def test_whoever_waits_hears_of_the_topic_once():
    wakeups, heard = TopicWakeups(), []
    wakeups.set_callback("a", 5, lambda: heard.append("a"))
    wakeups.set_callback("b", 5, lambda: heard.append("b"))
    for_a, for_any = wakeups.wait("a", 5), wakeups.wait(None, 5)
    wakeups.ring("a")
    assert heard == []
    assert (yield for_a) and (yield for_any)
    yield gen.moment
    assert heard == ["a"]
    wakeups.ring("b", is_now=True)
    wakeups.ring("b", is_now=True)
    assert heard == ["a", "b"]
    wakeups.stop()


@on_loop()
def test_without_news_they_hear_when_the_time_is_over():
    wakeups, heard = TopicWakeups(), []
    wakeups.set_callback("later", 0.1, lambda: heard.append("later"))
    wakeups.set_callback("soon", 0.02, lambda: heard.append("soon"))
    wakeups.set_callback("never", 0.02, lambda: heard.append("never"))
    wakeups.cancel_callback("never")
    assert not (yield wakeups.wait("soon", 0.05))
    assert heard == ["soon"]
    yield gen.sleep(0.1)
    assert heard == ["soon", "later"]
    wakeups.stop()


@on_loop()
def test_at_the_end_all_hear_at_once():
    wakeups, heard = TopicWakeups(), []
    wakeups.set_callback("a", 5, lambda: heard.append("a"))
    for_b = wakeups.wait("b", 5)
    wakeups.stop()
    assert (yield for_b)
    yield gen.moment
    assert heard == ["a"]
