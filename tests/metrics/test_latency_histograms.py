"""Latency histograms per operation and error name."""

from kiel import exc
from kiel.exc import error_name
from kiel.metrics.latency_histograms import HANDLER, REQUEST, Histogram, LatencyHistograms


def test_histogram_buckets_are_cumulative():
    histogram = Histogram()
    for seconds in (0, 0.005, 0.006, 10, 11):
        histogram.add(seconds)
    snapshot = histogram.snapshot()
    assert (snapshot["count"], snapshot["seconds"]) == (5, 21.011)
    assert [snapshot["buckets"][bound] for bound in (0.005, 0.01, 7.5, 10.0)] == [2, 3, 3, 4]


def test_failed_requests_are_counted_separately_by_error_name():
    durations = LatencyHistograms()
    events = []
    durations.listeners.append(lambda *event: events.append(event))
    error = exc.BrokerError(6, "NOT_LEADER_OR_FOLLOWER", True)
    durations.add(REQUEST, (1, "produce"), 0.25)
    durations.add(REQUEST, (1, "produce"), 0.5, error)
    durations.add(REQUEST, (2, "produce"), 0.5, error)
    durations.add(HANDLER, "orders", 1.0)
    snapshot = durations.snapshot(REQUEST)
    assert set(snapshot) == {(1, "produce"), (2, "produce")}
    assert snapshot[1, "produce"]["duration"]["seconds"] == 0.25
    errors = snapshot[1, "produce"]["errors"]
    assert {name: each["count"] for name, each in errors.items()} == {"NOT_LEADER_OR_FOLLOWER": 1}
    assert snapshot[2, "produce"]["duration"]["count"] == 0
    assert events[1:2] == [(REQUEST, (1, "produce"), "NOT_LEADER_OR_FOLLOWER", 0.5)] and len(events) == 4


def test_error_name_is_the_kafka_error_or_exception_class_name():
    assert error_name(ValueError("order 7 is odd")) == "ValueError"
    assert error_name(exc.BrokerError(6, "NOT_LEADER_OR_FOLLOWER", True, about="orders[7]")) == "NOT_LEADER_OR_FOLLOWER"
    # An application's exception can have arbitrary code and name attributes.
    error = ValueError("order 7 is odd")
    error.code = 422
    error.name = ["order 7"]
    assert error_name(error) == "ValueError"
