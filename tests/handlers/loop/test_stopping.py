"""Shutdown, rebalances and cancellation neither lose nor repeat the records of consume_until_closed()."""

import time

import pytest
from tornado import concurrent, gen

import kiel
from kiel.runtime import clock
from tests.support.clients import consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, shut_down, slow_from
from tests.support.waiting import until


@pytest.mark.parametrize("seconds", [0.01, 0.3, 8])
@on_loop(60)
def test_shutdown_waits_only_for_the_running_call(cluster, seconds):
    consumer = yield member_of(cluster)
    handler = slow_from(500, seconds)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(500)
    began = clock.now()
    yield shut_down(consumer, loop)
    assert clock.now() - began < seconds + 1
    assert handler.finished == handler.calls == list(range((yield committed_offset(cluster))))
    assert loop.result() is None


@on_loop(60)
def test_shutdown_waits_for_the_handler_of_a_single_consumer(cluster):
    consumer = yield consumer_of(cluster)
    handler = slow_from(500, 5)
    loop = kiel.consume_until_closed(consumer, "t", handler, start=consumer.BEGINNING)
    yield handler.reaching(500)
    yield shut_down(consumer, loop)
    assert consumer.acknowledged == {"t": {0: 501}}


@on_loop(60)
def test_call_that_outlasts_drain_ms_is_reported_and_redelivered(cluster, logbook):
    consumer = yield member_of(cluster)
    handler = slow_from(500, 100)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(500)
    yield shut_down(consumer, loop, drain_ms=1000)
    assert (yield committed_offset(cluster)) == 500
    logbook.expect("stopped waiting for the handler of topic t")


@on_loop(60)
def test_event_loop_runs_freely_between_blocking_calls(cluster):
    consumer = yield consumer_of(cluster)
    handler = Handler(lambda value: time.sleep(0.3) if value >= 500 else None)
    loop = kiel.consume_until_closed(consumer, "t", handler, start=consumer.BEGINNING)
    yield handler.reaching(500)
    for _ in range(20):
        yield gen.moment
    assert handler.calls[-1] <= 502
    yield [consumer.close(), loop]


@on_loop(120)
def test_rebalance_during_a_sudden_slowdown_repeats_nothing(cluster):
    first = yield member_of(cluster)
    handler = slow_from(500, 0.2)
    loops = [kiel.consume_until_closed(first, "t", handler)]
    yield handler.reaching(500)
    second = yield member_of(cluster)
    loops.append(kiel.consume_until_closed(second, "t", handler))
    yield second.wait_until_ready()
    assert handler.calls[-1] < 505
    yield shut_down(first, loops[0])
    yield handler.reaching(520)
    yield shut_down(second, loops[1])
    assert handler.calls == list(range(len(handler.calls)))


@on_loop(120)
def test_cancellation_at_any_moment_loses_and_repeats_nothing(cluster):
    consumer = yield member_of(cluster, max_poll_records=3)
    handled = []
    for iterations in range(30):
        count = len(handled)
        loop = kiel.consume_until_closed(consumer, "t", handled.append)
        while len(handled) == count:
            yield gen.moment
        for _ in range(iterations):
            yield gen.moment
        assert loop.cancel()
    handled += yield consumer.consume("t", timeout_ms=30000)
    yield consumer.close()
    assert handled == list(range(len(handled)))


@on_loop()
def test_handler_may_close_the_consumer(cluster):
    consumer = yield member_of(cluster)
    yield kiel.consume_until_closed(consumer, "t", lambda value: value == 500 and consumer.close())
    assert (yield committed_offset(cluster)) == 500


@on_loop()
def test_job_exits_at_its_bound(cluster):
    consumer = yield member_of(cluster)
    handler = Handler()
    done = consumer.stop_at("t", {0: 700})
    yield kiel.run_until_stopped(consumer, done, kiel.consume_until_closed(consumer, "t", handler))
    assert handler.calls == list(range(700))


@on_loop()
def test_bound_applies_to_the_running_batch(cluster):
    consumer = yield member_of(cluster)
    handler = slow_from(500, 0.05)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(500)
    yield kiel.run_until_stopped(consumer, consumer.stop_at("t", {0: 505}), loop)
    assert handler.calls == list(range(505))


@on_loop()
def test_acknowledge_at_shutdown_does_not_commit_the_running_batch(cluster, logbook):
    consumer = yield member_of(cluster, max_poll_records=500)
    handler = slow_from([500], 100)
    loop = kiel.consume_until_closed(consumer, "t", handler, batch=True)
    yield handler.reaching(list(range(500, 1000)))
    consumer.acknowledge("t")
    yield [consumer.close(), loop]
    assert (yield committed_offset(cluster)) == 500
    logbook.expect("outside the handler")


@pytest.mark.parametrize("commits", [False, True])
@on_loop()
def test_only_an_explicit_commit_of_other_code_includes_the_running_batch(cluster, commits):
    consumer = yield member_of(cluster, autocommit=False, pre_rebalance_callback=lambda each, _: each.commit_offsets())
    handler = slow_from([0], 1)
    loop = kiel.consume_until_closed(consumer, "t", handler, batch=True)
    yield handler.reaching(list(range(1000)))
    consumer.acknowledge("t")
    if commits:
        yield consumer.commit_offsets(consumer.acknowledged)
    yield [consumer.close(), loop]
    assert (yield committed_offset(cluster)) == (1000 if commits else 0)


@on_loop()
def test_acknowledgement_of_a_worker_stands_once_the_call_has_ended(cluster):
    consumer = yield member_of(cluster, autocommit=False)
    calls = []
    work = concurrent.Future()
    loop = kiel.consume_until_closed(consumer, "t", lambda values: calls.append(values) or work, batch=True)
    yield until(lambda: calls)
    consumer.acknowledge("t")
    work.set_result(None)
    loop.cancel()
    assert consumer.acknowledged == {"t": {0: 1000}}
    yield consumer.close()


@on_loop()
def test_handler_may_commit_its_own_batch(cluster):
    @gen.coroutine
    def store(values):
        yield gen.sleep(0.01)
        consumer.acknowledge("t")
        yield consumer.commit_offsets()
        yield consumer.close()

    consumer = yield member_of(cluster, max_poll_records=500, autocommit=False)
    yield kiel.consume_until_closed(consumer, "t", store, batch=True)
    assert (yield committed_offset(cluster)) == 500


@pytest.mark.parametrize("last", [500, 999])
@on_loop()
def test_unsubscribed_topic_waits_for_the_next_subscription(cluster, last):
    consumer = yield consumer_of(cluster)
    yield consumer.subscribe(["t"], start=consumer.BEGINNING)
    handler = Handler(lambda value: gen.sleep(0.5) if value == 500 else None)
    loop = kiel.consume_until_closed(consumer, "t", handler, start=consumer.BEGINNING)
    yield handler.reaching(last)
    yield consumer.unsubscribe()
    cluster.produce("t", 1000)
    yield gen.sleep(2)
    yield consumer.subscribe(["t"], start=consumer.END)
    yield consumer.wait_until_ready()
    cluster.produce("t", 1001)
    yield handler.reaching(1001)
    yield [consumer.close(), loop]
    assert handler.calls == list(range(last + 1)) + [1001]


@on_loop(60)
def test_event_loop_runs_freely_between_calls_that_wait_and_then_block(cluster):
    @gen.coroutine
    def step(value):
        yield gen.sleep(0.001)
        time.sleep(0.1)

    consumer = yield consumer_of(cluster)
    handler = Handler(step)
    loop = kiel.consume_until_closed(consumer, "t", handler, start=consumer.BEGINNING)
    yield handler.reaching(10)
    before = len(handler.calls)
    for _ in range(20):
        yield gen.moment
    assert len(handler.calls) <= before + 2
    yield [consumer.close(), loop]


@on_loop(120)
def test_saturated_application_keeps_the_rate_of_its_handler(cluster):
    consumer = yield consumer_of(cluster)
    handler = slow_from(0, 0.001)

    @gen.coroutine
    def iterations_for_50_calls():
        before = len(handler.finished)
        count = 0
        while len(handler.finished) < before + 50:
            count += 1
            time.sleep(0.012)
            yield gen.moment
        raise gen.Return(count)

    @gen.coroutine
    def call_directly():
        for value in range(50):
            yield handler(value)

    directly, _ = yield [iterations_for_50_calls(), call_directly()]
    loop = kiel.consume_until_closed(consumer, "t", handler, start=consumer.BEGINNING)
    yield iterations_for_50_calls()
    assert (yield iterations_for_50_calls()) < 1.6 * directly
    yield [consumer.close(), loop]
