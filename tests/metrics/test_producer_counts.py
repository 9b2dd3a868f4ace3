"""ProducerCounts keeps the counters of idle topics, up to a limit."""

from kiel.metrics import producer_counts
from kiel.metrics.producer_counts import ProducerCounts


def test_counters_continue_after_a_topic_was_idle():
    counts = ProducerCounts()
    counts.acknowledged("orders", 0, 3)
    counts.rest({"orders"})
    counts.acknowledged("orders", 0, 1)
    assert counts.snapshot()["orders"][0]["records"] == 4


def test_oldest_idle_topic_is_evicted_beyond_the_limit(monkeypatch):
    monkeypatch.setattr(producer_counts, "MAX_IDLE_TOPICS", 2)
    counts = ProducerCounts()
    for topic in "abcd":
        counts.acknowledged(topic, 0, 1)
    counts.rest({"a"})
    counts.rest({"b"})
    counts.rest({"c"})
    assert sorted(counts.snapshot()) == ["b", "c", "d"]
