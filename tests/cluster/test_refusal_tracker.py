"""Which sequences of responses RefusalTracker reports."""

import pytest

from kiel.cluster.refusal_tracker import RefusalTracker
from kiel.protocol import errors
from kiel.protocol.coordinator import GroupCoordinatorRequest, GroupCoordinatorResponse
from kiel.protocol.produce import PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse
from kiel.runtime import clock

REFUSED = errors.named("NOT_ENOUGH_REPLICAS").code
WARNING = " has been refused for "


class Timeline:
    def __init__(self):
        self.now = 0.0
        self.tracker = RefusalTracker({})

    def produce(self, codes, times=1, pause=1, latency=0):
        """Respond with {partition: error code}."""
        partitions = [PartitionProduceResponse(index=each, error_code=codes[each]) for each in sorted(codes)]
        response = ProduceResponse(responses=[TopicProduceResponse(name="orders", partition_responses=partitions)])
        response.request = ProduceRequest()
        self.respond(response, times, pause, latency)

    def respond(self, response, times, pause=1, latency=0):
        for _ in range(times):
            self.now += pause + latency
            self.tracker.observe(response, self.now - latency)

    def partitions(self):
        return [each["partitions"] for each in self.tracker.health().get("refused", [])]


@pytest.fixture
def timeline(monkeypatch):
    created = Timeline()
    monkeypatch.setattr(clock, "now", lambda: created.now)
    return created


def test_each_episode_warns_once_after_five_seconds(timeline, logbook):
    for _ in range(2):
        timeline.produce({0: REFUSED}, times=5)
        assert (timeline.partitions(), logbook.lines()) == ([], [])
        timeline.produce({0: REFUSED})
        assert timeline.partitions() == [[0]]
        timeline.produce({0: errors.named("REQUEST_TIMED_OUT").code}, times=100)
        assert len(logbook.expect(WARNING)) == 1
        timeline.produce({0: 0})


def test_partitions_share_a_warning_and_recover_separately(timeline, logbook, caplog):
    timeline.produce(dict.fromkeys(range(50), REFUSED), times=6)
    assert len(logbook.expect("8, 9] and 40 more partitions" + WARNING)) == 1
    timeline.produce(dict.fromkeys(range(49), 0))
    assert timeline.partitions() == [[49]] and "no longer" not in caplog.text
    timeline.produce({49: 0})
    assert timeline.partitions() == [] and "is no longer refused, after 7 s" in caplog.text


def test_overlapping_short_refusals_are_quiet(timeline):
    for partition in range(10):
        timeline.produce({partition: 0, partition + 1: REFUSED, partition + 2: REFUSED}, times=2)
        assert timeline.partitions() == []


def test_isolated_errors_are_quiet(timeline):
    timeline.produce({0: REFUSED}, times=3, pause=20)
    assert timeline.partitions() == []


def test_non_retriable_errors_are_left_to_the_application(timeline):
    timeline.produce({0: errors.named("TOPIC_AUTHORIZATION_FAILED").code}, times=10)
    assert timeline.partitions() == []


def test_slow_refusals_are_reported(timeline, logbook):
    timeline.produce({0: errors.named("REQUEST_TIMED_OUT").code}, times=2, latency=30)
    logbook.expect(WARNING + "31 s")


def test_abandoned_operation_expires(timeline, logbook, caplog):
    timeline.produce({0: REFUSED}, times=6)
    logbook.expect(WARNING)
    timeline.now += 31
    assert timeline.partitions() == [] and "is no longer being attempted" in caplog.text


def test_old_coordinator_response_is_named_by_its_request(timeline, logbook):
    response = GroupCoordinatorResponse(error_code=errors.named("COORDINATOR_NOT_AVAILABLE").code)
    response.request = GroupCoordinatorRequest(coordinator_keys=["billing"])
    timeline.respond(response, times=6)
    logbook.expect("FindCoordinator for group billing" + WARNING)
