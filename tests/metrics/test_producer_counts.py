"""ProducerCounts: a topic that gets a record now and then goes on counting, and no end of topics is kept."""

from kiel.metrics import producer_counts
from kiel.metrics.producer_counts import ProducerCounts


def test_a_topic_that_rested_goes_on():
    counts = ProducerCounts()
    counts.acknowledged("orders", 0, 3)
    counts.rest({"orders"})
    counts.acknowledged("orders", 0, 1)
    assert counts.snapshot()["orders"][0]["records"] == 4


def test_of_many_that_rest_the_first_are_forgotten(monkeypatch):
    monkeypatch.setattr(producer_counts, "MOST_IDLE", 2)
    counts = ProducerCounts()
    for topic in "abcd":
        counts.acknowledged(topic, 0, 1)
    counts.rest({"a"})
    counts.rest({"b"})
    counts.rest({"c"})
    assert sorted(counts.snapshot()) == ["b", "c", "d"]
