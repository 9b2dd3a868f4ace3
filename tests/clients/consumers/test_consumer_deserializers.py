"""Asynchronous deserializers and deserializer outages, for all three consumers."""

import concurrent.futures
import errno
import uuid

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel.exc import ConfigurationError, DeserializationError, Retry
from kiel.runtime import clock
from tests.support.batches import batch
from tests.support.clients import grouped_member_of, member_of
from tests.support.group_scripts import Bearing, append, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.single_consumers import single_consumer, take
from tests.support.waiting import failure, until

REFUSED = ConnectionRefusedError(errno.ECONNREFUSED, "registry is down")


@pytest.fixture(params=["single", "managed", pytest.param("grouped", marks=[pytest.mark.kafka, pytest.mark.slow])])
def connect(request):
    group = "deserializers-" + uuid.uuid4().hex
    if request.param == "grouped":
        zookeeper = request.getfixturevalue("zookeeper")
        return lambda cluster, **options: grouped_member_of(cluster, zookeeper, group, **options)
    return single_consumer if request.param == "single" else member_of


def held(consumer):
    return consumer.health()["held"].get("t", {})


@gen.coroutine
def consume_until(consumer, condition):
    values = []
    while not condition(values):
        values += yield consumer.consume("t")
    raise gen.Return(values)


def reach_hold(consumer):
    """Consume every value of the scripted topic except 2 and 3."""
    return consume_until(consumer, lambda values: sorted(values) == [1, 4, 5] and held(consumer))


class Registry:
    """A deserializer that raises ``error`` for the value 2."""

    def __init__(self, error=REFUSED):
        self.error = error
        self.attempts = []

    def plain(self, data):
        if int(data) == 2:
            self.attempts.append(clock.now())
            if self.error is not None:
                raise self.error
        return int(data)

    @gen.coroutine
    def coroutine(self, data):
        yield gen.moment
        raise gen.Return(self.plain(data))


@pytest.mark.parametrize("style", ["plain", "coroutine"])
@on_loop()
def test_deserializer_outage_holds_only_affected_partition(connect, style, logbook):
    with scripted_group(1) as cluster:
        registry = Registry()
        consumer = yield connect(cluster, deserializer=getattr(registry, style))
        yield reach_hold(consumer)
        assert (yield consume_until(consumer, lambda _: held(consumer)[0]["attempts"] >= 3)) == []
        assert list(held(consumer)) == [0] and "registry is down" in held(consumer)[0]["error"]
        assert held(consumer)[0]["offset"] == consumer.position("t", 0) == 1
        assert consumer.paused("t") == []
        if hasattr(consumer, "group_name"):
            yield consumer.commit_offsets("t")
            assert committed(cluster, consumer.group_name) == {0: 1, 1: 2}
        registry.error = None
        assert (yield take(consumer, 2)) == [2, 3]
        assert not held(consumer) and not consumer.skipped
        yield consumer.close()
    assert len(logbook.expect("t[0] is held at offset 1")) == 1


@on_loop()
def test_pending_deserializer_future_holds_only_its_partition(connect):
    with scripted_group(1) as cluster:
        schema = Future()
        seen = []
        consumer = yield connect(
            cluster, deserializer=lambda data: seen.append(int(data)) or (schema if data == b"2" else int(data))
        )
        yield reach_hold(consumer)
        assert (yield consumer.consume("t")) == []
        assert held(consumer)[0]["error"] is None and 3 not in seen
        schema.set_result(2)
        assert (yield take(consumer, 2)) == [2, 3]
        assert sorted(seen) == [1, 2, 3, 4, 5]
        yield consumer.close()


@on_loop()
def test_cancelled_deserializer_future_retries_its_record(logbook):
    with scripted_group(1) as cluster:
        schema = Future()
        results = {b"2": schema}
        consumer = yield single_consumer(cluster, deserializer=lambda data: results.pop(data, int(data)))
        yield reach_hold(consumer)
        schema.cancel()
        assert (yield take(consumer, 2)) == [2, 3]
        assert not consumer.skipped
        yield consumer.close()
    logbook.expect("its result was cancelled")


@on_loop()
def test_executor_deserializer_passes_tombstones_and_skips_invalid_values(logbook):
    with scripted_group(1) as cluster, concurrent.futures.ThreadPoolExecutor(2) as pool:
        cluster.append("t", 0, batch([None, b"invalid", b"6"]))
        consumer = yield single_consumer(
            cluster, partitions={"t": [0]}, deserializer=lambda data: pool.submit(int, data), on_error="skip"
        )
        assert (yield take(consumer, 5)) == [1, 2, 3, None, 6]
        assert consumer.skipped == {"t": 1}
        yield consumer.close()
    logbook.expect("is skipped")


@pytest.mark.parametrize("error", [REFUSED, TimeoutError(), gen.TimeoutError(), Retry(after_ms=150)])
@on_loop()
def test_transient_error_with_on_error_raise_retries_record_after_backoff(error, logbook):
    with scripted_group(1) as cluster:
        registry = Registry(error)
        consumer = yield single_consumer(cluster, partitions={"t": [0]}, deserializer=registry.plain, on_error="raise")
        assert (yield take(consumer, 1)) == [1]
        raised = yield failure(take(consumer, 1))
        assert isinstance(raised, DeserializationError) and raised.cause is error
        registry.error = None
        assert (yield take(consumer, 2)) == [2, 3]
        assert registry.attempts[2] - registry.attempts[1] >= 0.9 * getattr(error, "after_ms", 20) / 1000.0
        yield consumer.close()
    logbook.expect("is held")


@on_loop()
def test_on_error_callback_receives_bad_record_but_no_outage(logbook):
    with scripted_group(1) as cluster:
        registry = Registry()
        causes = []
        consumer = yield single_consumer(
            cluster, deserializer=registry.plain, on_error=lambda record, error: causes.append(error.cause)
        )
        yield reach_hold(consumer)
        assert not causes and not consumer.skipped
        registry.error = ValueError()
        assert (yield take(consumer, 1)) == [3]
        assert causes == [registry.error] and not held(consumer)
        assert consumer.skipped == {"t": 1}
        yield consumer.close()
    logbook.expect("is held")


@on_loop()
def test_generator_as_on_error_is_rejected_without_skipping_record(logbook):
    def undecorated(record, error):
        yield gen.moment

    with scripted_group(1) as cluster:
        consumer = yield single_consumer(cluster, deserializer=Registry(ValueError()).plain, on_error=undecorated)
        assert isinstance((yield failure(take(consumer, 5))), ConfigurationError)
        assert consumer.position("t", 0) == 1
        yield consumer.close()
    logbook.expect("on_error failed")


@on_loop()
def test_seek_releases_held_partition_but_resume_does_not(logbook):
    with scripted_group(1) as cluster:
        registry = Registry(Retry(after_ms=3600000))
        consumer = yield single_consumer(cluster, deserializer=registry.plain)
        yield reach_hold(consumer)
        consumer.resume("t")
        assert (yield consumer.consume("t")) == [] and len(registry.attempts) == 1
        consumer.seek("t", 0, 2)
        assert not held(consumer)
        assert (yield take(consumer, 1)) == [3]
        yield consumer.close()
    logbook.expect("is held")


@on_loop()
def test_revocation_releases_held_partition_to_other_member():
    with scripted_group(1) as cluster:
        stalled = Bearing((yield member_of(cluster, deserializer=lambda data: Future())))
        yield until(lambda: len(held(stalled.consumer)) == 2)
        healthy = Bearing((yield member_of(cluster)))
        yield until(lambda: healthy.values and len(held(stalled.consumer)) == 1)
        yield stalled.stop()
        yield until(lambda: sorted(healthy.values) == [1, 2, 3, 4, 5])
        yield healthy.stop()


@on_loop()
def test_consume_without_topic_is_not_blocked_by_held_partition(logbook):
    with scripted_group(2) as cluster:
        cluster.topics = {"t": {0: 1}, "u": {0: 2}}
        deserializer = Registry().plain
        consumer = yield member_of(cluster, topics=["t", "u"], deserializer=deserializer, max_wait_time=4000)
        assert [record.value for record in (yield consumer.consume_records())] == [1]
        call = consumer.consume_records()
        yield until(lambda: held(consumer)[0]["attempts"] >= 2)
        append(cluster, 0, 7, topic="u")
        assert [record.value for record in (yield call)] == [7]
        yield consumer.close()
    logbook.expect("is held")


@on_loop()
def test_held_partitions_leave_buffer_space_for_others(logbook):
    with scripted_group(1) as cluster:
        cluster.topics = {"t": dict.fromkeys(range(12), 1)}
        for partition in range(2, 12):
            cluster.append("t", partition, batch([b"2".ljust(900)]))
        registry = Registry()
        consumer = yield single_consumer(cluster, deserializer=registry.plain, max_bytes=1000, prefetch_bytes=4000)
        yield consume_until(consumer, lambda values: len(values) == 3 and len(held(consumer)) == 11)
        append(cluster, 1, 6)
        assert (yield take(consumer, 1)) == [6]
        assert sum(reader.buffer.size for reader in consumer._fetcher.readers["t"].values() if reader.held) <= 2000
        registry.error = None
        assert sorted((yield take(consumer, 12))) == [2] * 11 + [3]
        yield consumer.close()
    logbook.expect("is held")
