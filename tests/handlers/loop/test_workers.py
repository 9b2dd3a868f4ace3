"""Stopping a loop after other code, such as the handler's worker, has acknowledged the running batch."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tornado import concurrent, gen, ioloop, locks

import kiel
from tests.support.clients import member_of
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, shut_down
from tests.support.waiting import until


@pytest.fixture(params=[True, False])
def autocommit(request, logbook):
    """With autocommit, kiel warns that the acknowledgement waits for the handler."""
    yield request.param
    if request.param:
        logbook.expect("outside the handler")


def start_member(cluster, autocommit):
    callback = None if autocommit else lambda consumer, _: consumer.commit_offsets()
    return member_of(cluster, max_poll_records=500, autocommit=autocommit, pre_rebalance_callback=callback)


@gen.coroutine
def acknowledge_first_batch(consumer):
    """Return the loop, and the Future that its handler waits for."""
    work = concurrent.Future()
    handler = Handler(lambda values: work)
    loop = kiel.consume_until_closed(consumer, "t", handler, batch=True)
    yield until(lambda: handler.calls)
    consumer.acknowledge("t")
    return (loop, work)


@on_loop()
def test_graceful_shutdown_commits_the_workers_batch(cluster, autocommit):
    consumer = yield start_member(cluster, autocommit)
    loop, work = yield acknowledge_first_batch(consumer)
    consumer.pause("t")
    work.set_result(None)
    yield shut_down(consumer, loop)
    assert (yield committed_offset(cluster)) == 500


@on_loop()
def test_handler_that_shutdown_wakes_has_not_finished(cluster, autocommit):
    consumer = yield start_member(cluster, autocommit)
    loop, stop_event = yield acknowledge_first_batch(consumer)
    stop_event.set_result(None)
    yield [consumer.close(), loop]
    assert (yield committed_offset(cluster)) in (None, 0)


@on_loop()
def test_close_takes_effect_before_another_task_can_consume_or_commit(cluster):
    consumer = yield start_member(cluster, autocommit=False)
    loop, _ = yield acknowledge_first_batch(consumer)
    closed = consumer.close()
    assert consumer.closing
    assert consumer.acknowledged == {"t": {0: 0}}
    yield [closed, loop]


@on_loop()
def test_cancellation_redelivers_the_running_batch_immediately(cluster, autocommit):
    consumer = yield start_member(cluster, autocommit)
    loop, _ = yield acknowledge_first_batch(consumer)
    loop.cancel()
    assert consumer.acknowledged.get("t", {}).get(0, 0) == 0
    assert (yield consumer.consume("t", timeout_ms=30000)) == list(range(500))
    yield consumer.close()


@pytest.mark.parametrize("is_automatic", [True, False])
@on_loop()
def test_job_commits_the_batch_of_a_handler_that_has_just_returned(cluster, is_automatic):
    consumer = yield start_member(cluster, is_automatic)
    finished = locks.Event()

    @gen.coroutine
    def store(values):
        yield gen.sleep(0.01)
        if 999 in values:
            finished.set()

    loop = kiel.consume_until_closed(consumer, "t", store, batch=True)
    yield finished.wait()
    consumer.acknowledge("t")
    assert consumer.acknowledged == {"t": {0: 1000}}
    yield [consumer.close(), loop]
    assert (yield committed_offset(cluster)) == 1000


@pytest.mark.parametrize("error, committed", [(None, 500), (OSError("the disk is full"), 0)])
@on_loop()
def test_early_acknowledgement_counts_only_if_the_call_succeeds(cluster, logbook, error, committed):
    consumer = yield start_member(cluster, autocommit=True)
    work = concurrent.Future()
    calls = []
    loop = kiel.consume_until_closed(consumer, "t", lambda values: calls.append(values) or work, batch=True)
    yield until(lambda: calls)
    consumer.acknowledge("t")
    if error is None:
        work.set_result(None)
    else:
        work.set_exception(error)
    yield [consumer.close(), loop]
    assert ((yield committed_offset(cluster)) or 0) == committed
    logbook.expect("outside the handler")


@on_loop()
def test_handler_that_acknowledges_without_a_topic_is_warned(cluster, logbook):
    consumer = yield start_member(cluster, autocommit=True)
    handler = Handler(lambda values: consumer.acknowledge())
    loop = kiel.consume_until_closed(consumer, "t", handler, batch=True)
    yield until(lambda: handler.finished)
    yield [consumer.close(), loop]
    logbook.expect("acknowledge() without a topic has no effect")


@pytest.mark.parametrize("method", ["submit", "run_in_executor"])
@on_loop()
def test_checkpoint_after_an_executor_job_is_current_or_reported(cluster, logbook, method):
    consumer = yield start_member(cluster, autocommit=True)
    io_loop = ioloop.IOLoop.current()
    checkpoints = []

    @gen.coroutine
    def store(values):
        stored = threading.Event()
        io_loop.call_later(0.01, stored.set)
        yield executor.submit(stored.wait) if method == "submit" else io_loop.run_in_executor(executor, stored.wait)
        consumer.acknowledge("t")
        checkpoints.append(consumer.acknowledged.get("t", {}).get(0, 0))

    with ThreadPoolExecutor(1) as executor:
        loop = kiel.consume_until_closed(consumer, "t", store, batch=True)
        yield until(lambda: len(checkpoints) == 2)
        yield [consumer.close(), loop]
    assert checkpoints == [500, 1000]
