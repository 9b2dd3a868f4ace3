"""The warning of a broker that closes the connection at each fetch or produce request."""

import time

import pytest

from kiel.cluster.disconnect_tracker import DisconnectTracker
from kiel.exc import BrokerConnectionError, RequestTimeoutError
from kiel.runtime import clock

WARNING = "broker 1 has closed the connection instead of answering fetch requests"


def closed():
    return BrokerConnectionError("kafka:9092", "read", "the broker closed the connection")


def fail_every_second(tracker, errors, api="fetch"):
    for error in errors:
        tracker.failed(api, 1, error, clock.now())
        time.sleep(1)


def test_lasting_disconnects_warn_once_and_report_the_recovery(logbook, caplog):
    tracker = DisconnectTracker()
    fail_every_second(tracker, [closed() for _ in range(20)])
    assert len(logbook.expect(WARNING)) == 1
    tracker.succeeded("fetch", 1)
    assert caplog.messages[-1] == "broker 1 answers fetch requests again"


@pytest.mark.parametrize(
    "api, errors",
    [
        ("fetch", [closed()] * 20),
        ("fetch", [BrokerConnectionError("kafka:9092", "connect", "connection refused") for _ in range(20)]),
        ("fetch", [RequestTimeoutError("kafka:9092", "read", "the request timed out") for _ in range(20)]),
        ("metadata", [closed() for _ in range(20)]),
    ],
    ids=["one connection", "unreachable", "timeouts", "another API"],
)
def test_other_failures_do_not_warn(logbook, api, errors):
    fail_every_second(DisconnectTracker(), errors, api)
    assert logbook.lines() == []


def test_response_ends_the_streak(logbook):
    tracker = DisconnectTracker()
    for _ in range(5):
        fail_every_second(tracker, [closed() for _ in range(4)])
        tracker.succeeded("fetch", 1)
    assert logbook.lines() == []
