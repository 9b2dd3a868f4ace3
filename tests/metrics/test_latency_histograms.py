"""Durations: histograms of operations, by their errors."""

from kiel import exc
from kiel.exc import error_name
from kiel.metrics.latency_histograms import HANDLER, REQUEST, Durations, Histogram


def test_a_histogram_counts_up_to_each_bound():
    histogram = Histogram()
    for seconds in (0, 0.005, 0.006, 10, 11):
        histogram.add(seconds)
    snapshot = histogram.snapshot()
    assert (snapshot["count"], snapshot["seconds"]) == (5, 21.011)
    assert [snapshot["buckets"][bound] for bound in (0.005, 0.01, 7.5, 10.0)] == [2, 3, 3, 4]


def test_what_fails_is_counted_apart():
    durations = Durations()
    heard = []
    durations.listeners.append(lambda *event: heard.append(event))
    refused = exc.BrokerError(6, "NOT_LEADER_OR_FOLLOWER", True)
    durations.add(REQUEST, (1, "produce"), 0.25)
    durations.add(REQUEST, (1, "produce"), 0.5, refused)
    durations.add(REQUEST, (2, "produce"), 0.5, refused)
    durations.add(HANDLER, "orders", 1.0)
    snapshot = durations.snapshot(REQUEST)
    assert set(snapshot) == {(1, "produce"), (2, "produce")}
    assert snapshot[1, "produce"]["duration"]["seconds"] == 0.25
    errors = snapshot[1, "produce"]["errors"]
    assert {name: each["count"] for name, each in errors.items()} == {"NOT_LEADER_OR_FOLLOWER": 1}
    assert snapshot[2, "produce"]["duration"]["count"] == 0
    assert heard[1:2] == [(REQUEST, (1, "produce"), "NOT_LEADER_OR_FOLLOWER", 0.5)] and len(heard) == 4


def test_errors_have_few_names():
    assert error_name(ValueError("order 7 is odd")) == "ValueError"
    assert error_name(exc.BrokerError(6, "NOT_LEADER_OR_FOLLOWER", True, about="orders[7]")) == "NOT_LEADER_OR_FOLLOWER"
    # What an application's own errors have is anything.
    refused = ValueError("order 7 is odd")
    refused.code = 422
    refused.name = ["order 7"]
    assert error_name(refused) == "ValueError"
