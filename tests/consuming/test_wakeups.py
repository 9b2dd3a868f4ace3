"""Waiting for news of a topic, with a Future or with a function."""
from tornado import gen

from kiel.consuming.wakeups import TopicWakeups
from tests.support.loop import on_loop


@on_loop()
def test_whoever_waits_hears_of_the_topic_once():
    bells, heard = TopicWakeups(), []
    bells.call_back("a", 5, lambda: heard.append("a"))
    bells.call_back("b", 5, lambda: heard.append("b"))
    for_a, for_any = bells.wait("a", 5), bells.wait(None, 5)
    bells.ring("a")
    assert heard == []
    assert (yield for_a) and (yield for_any)
    yield gen.moment
    assert heard == ["a"]
    bells.ring("b", is_now=True)
    bells.ring("b", is_now=True)
    assert heard == ["a", "b"]
    bells.stop()


@on_loop()
def test_without_news_they_hear_when_the_time_is_over():
    bells, heard = TopicWakeups(), []
    bells.call_back("later", 0.1, lambda: heard.append("later"))
    bells.call_back("soon", 0.02, lambda: heard.append("soon"))
    bells.call_back("never", 0.02, lambda: heard.append("never"))
    bells.call_off("never")
    assert not (yield bells.wait("soon", 0.05))
    assert heard == ["soon"]
    yield gen.sleep(0.1)
    assert heard == ["soon", "later"]
    bells.stop()


@on_loop()
def test_at_the_end_all_hear_at_once():
    bells, heard = TopicWakeups(), []
    bells.call_back("a", 5, lambda: heard.append("a"))
    for_b = bells.wait("b", 5)
    bells.stop()
    assert (yield for_b)
    yield gen.moment
    assert heard == ["a"]
