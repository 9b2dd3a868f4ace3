"""Stopping a loop after other code, such as the handler's worker, has acknowledged the running batch."""

import pytest
from tornado import concurrent, gen

import kiel
from tests.support.clients import member_of
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, shut_down
from tests.support.waiting import until

either_commit_mode = pytest.mark.parametrize("autocommit", [True, False])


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
    raise gen.Return((loop, work))


@either_commit_mode
@on_loop()
def test_graceful_shutdown_commits_the_workers_batch(cluster, autocommit):
    consumer = yield start_member(cluster, autocommit)
    loop, work = yield acknowledge_first_batch(consumer)
    consumer.pause("t")
    work.set_result(None)
    yield shut_down(consumer, loop)
    assert (yield committed_offset(cluster)) == 500


@either_commit_mode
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


@either_commit_mode
@on_loop()
def test_cancellation_redelivers_the_running_batch_immediately(cluster, autocommit):
    consumer = yield start_member(cluster, autocommit)
    loop, _ = yield acknowledge_first_batch(consumer)
    loop.cancel()
    assert consumer.acknowledged.get("t", {}).get(0, 0) == 0
    assert (yield consumer.consume("t", timeout_ms=30000)) == list(range(500))
    yield consumer.close()
