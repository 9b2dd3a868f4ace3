"""close() ends a background lookup without an error in the log, and an awaited one with ClosedError."""

import pytest
from tornado import gen
from tornado.concurrent import Future

import kiel
from kiel import exc
from kiel.runtime import futures
from tests.support.clients import SCRIPTED, connected, consumer_of
from tests.support.group_scripts import scripted_group
from tests.support.loop import on_loop
from tests.support.waiting import until


class StalledConsumer(kiel.SingleConsumer):
    """Holds the result of an offset lookup until it is closed."""

    should_stall = False
    is_stalled = False

    @gen.coroutine
    def send(self, requests, *arguments, **options):
        results = yield super().send(requests, *arguments, **options)
        if self.should_stall and any(request.api == "offset" for request in requests.values()):
            self.is_stalled = True
            yield until(lambda: self.cluster.stopped)
        return results


def errors_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


@on_loop()
def test_close_during_a_timestamp_lookup_logs_no_error(caplog):
    with scripted_group(1) as cluster:
        consumer = yield connected(StalledConsumer(cluster.addresses, **SCRIPTED))
        yield consumer.consume("t", start=consumer.BEGINNING)
        consumer.should_stall = True
        # The fetcher resolves this timestamp, as it does for a partition whose leader was unavailable at the start.
        consumer._fetcher.assignment.positions.start_by(("t", 0), 1000)
        yield until(lambda: consumer.is_stalled)
        yield consumer.close()
    assert errors_in(caplog) == []


@pytest.mark.parametrize(
    "error, is_closing, is_logged",
    [(exc.ClosedError, True, False), (exc.ClosedError, False, True), (exc.UsageError, True, True)],
)
@on_loop()
def test_background_task_error_is_logged_unless_close_caused_it(error, is_closing, is_logged, logbook, caplog):
    with scripted_group(1) as cluster:
        consumer = yield consumer_of(cluster)
        task = Future()
        consumer._tasks.spawn(task)
        closing = consumer.close() if is_closing else None
        futures.reject(task, error("injected"))
        yield futures.ended([task])
        yield closing or consumer.close()
    assert len(errors_in(caplog)) == is_logged
    if is_logged:
        logbook.expect("a background task failed")


LOOKUPS = {
    "beginning_offsets": lambda consumer: consumer.beginning_offsets("parts"),
    "end_offsets": lambda consumer: consumer.end_offsets("parts"),
    "offsets_for_times": lambda consumer: consumer.offsets_for_times({"parts": {0: 0}}),
    "committed": lambda consumer: consumer.committed("parts"),
}


@pytest.mark.parametrize("awaits_metadata", [False, True])
@pytest.mark.parametrize("name", sorted(LOOKUPS))
@on_loop()
def test_pending_lookup_raises_closed_error(cluster, name, awaits_metadata):
    consumer = yield connected(kiel.ManagedConsumer(cluster.brokers, "g", ["events"]))
    yield consumer.wait_until_ready()
    cluster.push_errors("offset", ["NOT_LEADER_OR_FOLLOWER"] * 1000)
    cluster.push_errors("offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000)
    if awaits_metadata:
        cluster.topic_error("parts", "LEADER_NOT_AVAILABLE")
    cluster.track_requests()
    lookup = LOOKUPS[name](consumer)
    yield until(lambda: awaits_metadata or cluster.requests("offset") or cluster.requests("offset_fetch"))
    yield consumer.close()
    with pytest.raises(exc.ClosedError):
        yield lookup
