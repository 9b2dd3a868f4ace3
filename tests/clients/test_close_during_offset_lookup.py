"""close() between two requests of a background task ends that task without an error in the log."""

import pytest
from tornado import gen
from tornado.concurrent import Future

import kiel
from kiel import exc, futures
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
        results = yield super(StalledConsumer, self).send(requests, *arguments, **options)
        if self.should_stall and any(request.api == "offset" for request in requests.values()):
            self.is_stalled = True
            yield until(lambda: self.cluster.stopped)
        raise gen.Return(results)


def errors_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


@on_loop()
def test_close_during_a_timestamp_lookup_logs_no_error(caplog):
    with scripted_group(1) as cluster:
        consumer = yield connected(StalledConsumer(cluster.addresses, **SCRIPTED))
        yield consumer.consume("t", start=consumer.BEGINNING)
        consumer.should_stall = True
        # The fetcher resolves this timestamp, as it does for a partition whose leader was unavailable at the start.
        consumer._fetcher.assignment.start_by(("t", 0), 1000)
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
