"""What the handler of consume_until_closed() receives, and what happens when it or the consumer fails."""

import time

import pytest
from tornado import concurrent, gen

import kiel
from kiel.runtime import clock
from tests.support.clients import GROUP, consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, failing_at, slow_from
from tests.support.waiting import failure, until


@pytest.mark.parametrize("records", [False, True])
@pytest.mark.parametrize("batch", [False, True])
@on_loop()
def test_only_records_include_tombstones(kiel_cluster, records, batch):
    values = [0, None, None, None, 1, 2, None]
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", values)
    consumer = yield member_of(kiel_cluster, max_poll_records=2)
    calls = []
    loop = kiel.consume_until_closed(consumer, "t", lambda each: calls.append(each) or {"a": 1}, records, batch)
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    if batch:
        assert {len(each) for each in calls} == {1, 2}
        calls = sum(calls, [])
    if records:
        assert [each.value for each in calls] == values
    else:
        assert calls == [0, 1, 2]


@on_loop(120)
def test_failing_record_is_retried_and_reported(cluster, logbook):
    consumer = yield member_of(cluster)
    handler = failing_at(500, times=12)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield until(lambda: handler.calls.count(500) == 10)
    report = consumer.health()["retrying"]["t"]
    assert (report["partition"], report["offset"]) == (0, 500)
    assert report["attempts"] >= 9 and report["retrying_ms"] > 300 and "unavailable" in report["error"]
    assert (yield consumer.committed("t")) == {0: 500}
    yield cluster.caught_up(GROUP, "t")
    assert "retrying" not in consumer.health()
    yield [consumer.close(), loop]
    assert handler.finished == list(range(1000))
    assert len(logbook.expect("group g: the handler failed for t[0] at offset 500")) == 1


@on_loop(120)
def test_other_partitions_do_not_hide_a_failing_record(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 2)
    kiel_cluster.produce("t", -1, partition=0)
    consumer = yield member_of(kiel_cluster)
    handler = failing_at(-1)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(-1)
    began = clock.now()
    for value in range(5):
        kiel_cluster.produce("t", value, partition=1)
        yield handler.reaching(value)
    assert consumer.health()["retrying"]["t"]["retrying_ms"] > 900 * (clock.now() - began)
    consumer.seek("t", 0, 1)
    yield until(lambda: "retrying" not in consumer.health())
    yield [consumer.close(), loop]
    logbook.expect("t[0] at offset 0")


@on_loop()
def test_retries_do_not_repeat_on_error_for_a_later_record(cluster, logbook):
    cluster.produce("t", b"{", serializer=bytes)
    rejected = []
    consumer = yield member_of(cluster, on_error=lambda record, error: rejected.append(record.offset))
    loop = kiel.consume_until_closed(consumer, "t", failing_at(999, times=8))
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert rejected == [1000]
    logbook.expect("at offset 999")


@on_loop()
def test_seek_in_on_error_keeps_the_preceding_records(cluster):
    cluster.produce_many("t", [b"{", b"1001", b"1002"], serializer=bytes)
    consumer = yield member_of(cluster, on_error=lambda record, error: consumer.seek("t", 0, 1002))
    handler = Handler()
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(1002)
    yield [consumer.close(), loop]
    assert handler.calls == list(range(1000)) + [1002]


@on_loop()
def test_failed_batch_is_retried_whole(cluster, logbook):
    consumer = yield member_of(cluster, max_poll_records=100)
    handler = failing_at(list(range(200, 300)), times=2)
    loop = kiel.consume_until_closed(consumer, "t", handler, batch=True)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert sum(handler.finished, []) == list(range(1000))
    assert handler.calls.count(list(range(200, 300))) == 3
    logbook.expect("a batch of 100 records (t[0] offsets 200 to 299)")


@pytest.mark.parametrize("error", [StopIteration(), gen.TimeoutError(), kiel.ClosedError(), kiel.UsageError()])
@on_loop()
def test_handler_error_is_never_a_control_signal(cluster, logbook, error):
    consumer = yield member_of(cluster)
    calls = []

    def handle(value):
        calls.append(value)
        if len(calls) == 3:
            raise error

    loop = kiel.consume_until_closed(consumer, "t", handle)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert calls == [0, 1, 2] + list(range(2, 1000))
    logbook.expect("at offset 2")


@pytest.mark.parametrize(
    "hang",
    [concurrent.Future, lambda: [concurrent.Future()], lambda: {1: concurrent.Future()}],
    ids=["one", "list", "dict"],
)
@on_loop()
def test_hung_future_stalls_only_its_own_loop(cluster, logbook, hang):
    cluster.create_topic("idle")
    consumer = yield member_of(cluster, topics=["t", "idle"])
    idle = kiel.consume_until_closed(consumer, "idle", str, handler_timeout_ms=100)
    loop = kiel.consume_until_closed(consumer, "t", lambda value: value == 500 and hang(), handler_timeout_ms=1000)
    yield until(lambda: "retrying" in consumer.health())
    cluster.produce("idle", 1)
    yield cluster.caught_up(GROUP, "idle")
    yield [consumer.close(), idle, loop]
    assert (yield committed_offset(cluster)) == 500
    logbook.expect("t[0] at offset 500 has exceeded handler_timeout_ms")


@on_loop()
def test_blocking_call_that_returns_late_has_finished_its_record(cluster, logbook):
    consumer = yield member_of(cluster)
    handler = Handler(lambda value: time.sleep(0.2) if value == 500 else None)
    loop = kiel.consume_until_closed(consumer, "t", handler, handler_timeout_ms=100)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert handler.calls == list(range(1000))
    logbook.expect("blocked the event loop beyond handler_timeout_ms")


@on_loop()
def test_undecorated_generator_fails_the_loop(cluster, logbook):
    def handle(value):
        yield

    consumer = yield member_of(cluster)
    assert isinstance((yield failure(kiel.consume_until_closed(consumer, "t", handle))), kiel.ConfigurationError)
    assert (yield consumer.consume("t", max_records=1, timeout_ms=30000)) == [0]
    yield consumer.close()
    logbook.expect("@gen.coroutine")


@pytest.mark.parametrize(
    "name, value",
    [
        ("consumer", 1),
        ("topic", None),
        ("handler", 1),
        ("batch", 500),
        ("handler_timeout_ms", 0),
        ("start", "x"),
        ("on_failure", "x"),
    ],
)
@on_loop()
def test_invalid_argument_fails_the_loop(cluster, logbook, name, value):
    consumer = yield consumer_of(cluster)
    arguments = {"consumer": consumer, "topic": "t", "handler": str, name: value}
    loop = kiel.consume_until_closed(**arguments)
    assert name in str((yield failure(loop)))
    yield consumer.close()
    (line,) = logbook.expect("the loop of topic")
    assert name in line


@on_loop()
def test_other_callers_cannot_acknowledge_the_running_batch(cluster, logbook):
    consumer = yield member_of(cluster)
    handler = slow_from(500, 100)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(500)
    assert "already has" in str((yield failure(kiel.consume_until_closed(consumer, "t", str))))
    logbook.expect("the loop of topic t cannot start")
    with pytest.raises(kiel.UsageError):
        consumer.consume("t")
    consumer.acknowledge()
    consumer.acknowledge("t")
    yield [consumer.close(acknowledge=True), loop]
    assert (yield committed_offset(cluster)) == 500
    logbook.expect("acknowledge(topic) has no effect")


@on_loop()
def test_fenced_member_fails_the_loop(cluster, logbook):
    consumer = yield member_of(cluster, group_instance_id="one")
    loop = kiel.consume_until_closed(consumer, "t", str)
    yield cluster.caught_up(GROUP, "t")
    successor = yield member_of(cluster, group_instance_id="one")
    assert "FENCED_INSTANCE_ID" in str((yield failure(loop)))
    yield [consumer.close(), successor.close()]
    logbook.expect("FENCED_INSTANCE_ID")


@on_loop()
def test_loop_waits_for_a_denied_topic(cluster, logbook):
    cluster.topic_error("t", "TOPIC_AUTHORIZATION_FAILED")
    consumer = yield consumer_of(cluster)
    handler = Handler()
    loop = kiel.consume_until_closed(consumer, "t", handler, start=consumer.BEGINNING)
    yield until(lambda: consumer.health().get("retrying", {}).get("t", {}).get("attempts") == 3)
    assert consumer.metrics()["loops"]["failed_calls"] == {"t": 3}
    cluster.topic_error("t", 0)
    yield until(lambda: len(handler.finished) == 1000 and "retrying" not in consumer.health())
    yield [consumer.close(), loop]
    logbook.expect("TOPIC_AUTHORIZATION_FAILED")


@on_loop()
def test_on_error_raise_stops_before_the_record(cluster, logbook):
    cluster.produce_many("t", [b"{", b"1"], serializer=bytes)
    consumer = yield member_of(cluster, on_error="raise")
    for _ in range(2):
        assert (yield failure(kiel.consume_until_closed(consumer, "t", str))).record.offset == 1000
    yield consumer.close()
    assert (yield committed_offset(cluster)) == 1000
    logbook.expect("cannot be deserialized")


@on_loop()
def test_without_autocommit_the_application_commits(cluster):
    consumer = yield member_of(cluster, autocommit=False)
    loop = kiel.consume_until_closed(consumer, "t", str)
    yield until(lambda: consumer.acknowledged == {"t": {0: 1000}})
    assert (yield consumer.committed("t")) == {0: None}
    yield consumer.commit_offsets()
    yield [consumer.close(), loop]
    assert (yield committed_offset(cluster)) == 1000


@on_loop()
def test_seek_and_pause_apply_to_the_next_call(cluster):
    def step(value):
        if value == 100:
            consumer.seek("t", 0, 900)
        if value == 910:
            consumer.pause("t")

    consumer = yield member_of(cluster)
    handler = Handler(step)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield until(lambda: consumer.acknowledged == {"t": {0: 911}})
    yield [consumer.close(), loop]
    assert handler.calls == list(range(101)) + list(range(900, 911))
