"""A failing record of consume_until_closed() holds only its partition, and an outage slows the whole loop."""

import logging

import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from tests.support.clients import GROUP, member_of
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, failing_at
from tests.support.waiting import failure, until

DEFAULT_BACKOFF = dict(retry_backoff_ms=100, retry_backoff_max_ms=1000)

both_modes = pytest.mark.parametrize("batch", [False, True])


class Store:
    """A handler for both modes. It fails if ``is_bad`` is true for one of its values."""

    def __init__(self, is_bad, seconds=0, failure_seconds=0):
        self.is_bad = is_bad
        self._seconds = seconds
        self._failure_seconds = failure_seconds
        self.batches = []
        self.values = []
        self.failed_at = []

    @gen.coroutine
    def __call__(self, argument):
        values = argument if isinstance(argument, list) else [argument]
        is_failing = any(map(self.is_bad, values))
        seconds = self._failure_seconds if is_failing else self._seconds
        if seconds:
            yield gen.sleep(seconds)
        if is_failing:
            self.failed_at.append(clock.now())
            raise KeyError("total")
        self.batches.append(values)
        self.values += values

    def of(self, partition):
        return [value % 10000 for value in self.values if value // 10000 == partition]


def fill(cluster, partitions, count):
    """A value is 10,000 times its partition, plus its offset."""
    for partition in partitions:
        cluster.produce_many("t", [partition * 10000 + each for each in range(count)], partition=partition)


def fetched_bytes(consumer):
    return sum(each["bytes"] for each in consumer.metrics()["consumed"]["t"].values())


@both_modes
@pytest.mark.parametrize("bad_partitions", [1, 5])
@on_loop(120)
def test_other_partitions_keep_their_speed_and_batch_size(kiel_cluster, logbook, batch, bad_partitions):
    kiel_cluster.create_topic("t", 8)
    fill(kiel_cluster, range(bad_partitions), 2)
    consumer = yield member_of(kiel_cluster, max_poll_records=100, **DEFAULT_BACKOFF)
    store = Store(lambda value: value < 50000 and value % 10000 == 0)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=batch)
    yield until(lambda: len(store.failed_at) >= 12, 30)
    assert consumer.paused("t") == []
    yield until(lambda: consumer.lag("t")[0] == 2, 5)
    fill(kiel_cluster, [6, 7], 500)
    yield until(lambda: len(store.values) == 1000, 0.45)
    yield [consumer.close(), loop]
    assert store.of(6) == store.of(7) == list(range(500))
    assert {len(each) for each in store.batches} == {100 if batch else 1}
    logbook.expect("KeyError")


@on_loop(120)
def test_slow_failures_leave_time_for_other_partitions(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 4)
    fill(kiel_cluster, range(4), 300)
    consumer = yield member_of(kiel_cluster)
    store = Store(lambda value: value < 30000, seconds=0.01, failure_seconds=1)
    loop = kiel.consume_until_closed(consumer, "t", store)
    yield until(lambda: len(store.values) >= 50, 15)
    del store.failed_at[:]
    yield until(lambda: len(store.values) == 300, 60)
    yield [consumer.close(), loop]
    assert len(store.failed_at) <= 4
    logbook.expect("KeyError")


@on_loop()
def test_handler_may_pause_the_failing_partition(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 2)
    fill(kiel_cluster, [0, 1], 500)
    consumer = yield member_of(kiel_cluster)
    store = Store(lambda value: value == 3 and not consumer.pause("t", [0]))
    loop = kiel.consume_until_closed(consumer, "t", store)
    yield until(lambda: len(store.values) == 503)
    yield gen.sleep(1)
    assert (len(store.failed_at), consumer.paused("t")) == (1, [0])
    store.is_bad = lambda value: False
    consumer.resume("t")
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert store.of(0) == store.of(1) == list(range(500))
    logbook.expect("t[0] at offset 3")


@both_modes
@pytest.mark.parametrize("partitions, max_backoff_ms", [(1, 1000), (60, 1000), (4, 10000)])
@on_loop(120)
def test_outage_backs_off_the_whole_loop(kiel_cluster, logbook, batch, partitions, max_backoff_ms):
    kiel_cluster.create_topic("t", partitions)
    fill(kiel_cluster, range(partitions), 20)
    consumer = yield member_of(kiel_cluster, retry_backoff_ms=100, retry_backoff_max_ms=max_backoff_ms)
    store = Store(lambda value: True)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=batch)
    yield until(lambda: store.failed_at)
    yield gen.sleep(15)
    assert len(store.failed_at) < 45
    store.is_bad = lambda value: False
    yield until(lambda: store.values, max_backoff_ms / 1000.0 + 0.1)
    yield until(lambda: len(store.values) == 20 * partitions, 1.5)
    yield [consumer.close(), loop]
    assert all(store.of(each) == list(range(20)) for each in range(partitions))
    logbook.expect("KeyError")


@both_modes
@on_loop(120)
def test_retry_decodes_the_fetched_record_again(kiel_cluster, logbook, batch):
    kiel_cluster.create_topic("t", 1)
    for first in range(0, 600, 20):
        kiel_cluster.produce_many("t", [{"id": each} for each in range(first, first + 20)])
    consumer = yield member_of(kiel_cluster, max_bytes=1000, max_poll_records=50)
    flaky = set(range(7, 600, 40))
    finished = []

    def handle(argument):
        ids = [each.pop("id") for each in (argument if batch else [argument])]
        if flaky.intersection(ids):
            flaky.difference_update(ids)
            raise OSError("deadlock")
        finished.extend(ids)

    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
    yield kiel_cluster.caught_up(GROUP, "t")
    reference = yield member_of(kiel_cluster, "reference")
    yield reference.consume("t", timeout_ms=30000)
    assert fetched_bytes(consumer) == fetched_bytes(reference)
    yield [consumer.close(), reference.close(), loop]
    assert finished == list(range(600))
    logbook.expect("deadlock")


@on_loop(120)
def test_held_partitions_leave_buffer_space_for_the_others(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 6)
    for _ in range(20):
        fill(kiel_cluster, range(6), 20)
    consumer = yield member_of(kiel_cluster, max_bytes=1000, prefetch_bytes=3000)
    store = Store(lambda value: value < 50000)
    loop = kiel.consume_until_closed(consumer, "t", store)
    yield until(lambda: len(store.values) == 400)
    assert consumer._fetcher.holds.bytes_kept <= 1500
    store.is_bad = lambda value: False
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert all(store.of(each) == list(range(20)) * 20 for each in range(6))
    logbook.expect("KeyError")


@on_loop(120)
def test_retry_precedes_the_backlog(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 20)
    fill(kiel_cluster, range(20), 200)
    consumer = yield member_of(kiel_cluster, **DEFAULT_BACKOFF)
    store = Store(lambda value: len(store.values) == 200 and not store.failed_at, seconds=0.01)
    loop = kiel.consume_until_closed(consumer, "t", store)
    yield until(lambda: "retrying" in consumer.health(), interval=0.005)
    yield until(lambda: "retrying" not in consumer.health(), 0.3)
    yield [consumer.close(), loop]
    logbook.expect("KeyError")


@pytest.mark.parametrize("offset", [0, 37, 99])
@on_loop(120)
def test_failing_batch_is_narrowed_to_the_bad_record(kiel_cluster, logbook, offset):
    kiel_cluster.create_topic("t", 3)
    fill(kiel_cluster, range(3), 100)
    consumer = yield member_of(kiel_cluster)
    store = Store(lambda value: value == 10000 + offset)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=True)
    yield until(lambda: len(store.failed_at) >= 16)
    assert [store.of(each) for each in range(3)] == [list(range(count)) for count in (100, offset, 100)]
    assert consumer.health()["retrying"]["t"]["offset"] == offset
    consumer.seek("t", 1, offset + 1)
    yield until(lambda: len(store.values) == 299)
    yield [consumer.close(), loop]
    logbook.expect("a batch of 300 records (t[0] offsets 0 to 99, t[1] offsets 0 to 99, t[2] offsets 0 to 99)")
    logbook.expect("the handler failed for t[1] at offset %d " % offset)


def raising_at_5(error):
    def step(value):
        if value == 5 and handler.calls.count(5) == 1:
            raise error

    handler = Handler(step)
    return handler


@on_loop()
def test_retry_waits_for_after_ms(cluster, logbook):
    consumer = yield member_of(cluster)
    handler = raising_at_5(kiel.Retry(after_ms=3000))
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(5)
    began = clock.now()
    yield handler.reaching(6)
    assert 2.9 < clock.now() - began < 3.2
    yield [consumer.close(), loop]
    logbook.expect("retry requested")


@pytest.mark.parametrize("cancels", [False, True])
@on_loop()
def test_seek_or_cancellation_ends_the_wait(cluster, logbook, cancels):
    consumer = yield member_of(cluster)
    handler = raising_at_5(kiel.Retry(after_ms=3600000))
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield until(lambda: "retrying" in consumer.health())
    if cancels:
        loop.cancel()
        assert (yield consumer.consume("t", max_records=1)) == [5]
    else:
        consumer.seek("t", 0, 6)
        yield handler.reaching(999)
    yield consumer.close()
    logbook.expect("retry requested")


@pytest.mark.parametrize("error", [BaseException("own"), GeneratorExit()])
@on_loop()
def test_base_exception_fails_the_loop(cluster, logbook, error):
    consumer = yield member_of(cluster)
    raised = yield failure(kiel.consume_until_closed(consumer, "t", raising_at_5(error)))
    assert isinstance(raised, kiel.KielError) and raised.__cause__ is error
    yield consumer.close()
    assert (yield committed_offset(cluster)) == 5
    logbook.expect("has stopped")


@on_loop()
def test_log_has_the_traceback_of_a_coroutine(cluster, logbook, caplog):
    @gen.coroutine
    def bill_order(value):
        yield gen.sleep(0.01)
        raise KeyError("total")

    consumer = yield member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", bill_order)
    yield until(lambda: "retrying" in consumer.health())
    yield [consumer.close(), loop]
    [logged] = [each for each in caplog.records if each.levelno == logging.ERROR]
    assert "in bill_order" in logging.Formatter().format(logged)
    logbook.expect("KeyError")


@on_loop(120)
def test_rebalance_does_not_wait_for_a_failing_record(cluster, logbook):
    first = yield member_of(cluster)
    handler = failing_at(500)
    loops = [kiel.consume_until_closed(first, "t", handler)]
    yield handler.reaching(500)
    second = yield member_of(cluster)
    loops.append(kiel.consume_until_closed(second, "t", handler))
    yield until(lambda: second.health()["is_member"], 5)
    yield first.close()
    yield until(lambda: "retrying" in second.health())
    yield [second.close()] + loops
    assert handler.finished == list(range(500))
    logbook.expect("t[0] at offset 500")


@on_loop(120)
def test_retry_after_a_deserializer_outage_has_dropped_the_buffer(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 1)
    for first in range(0, 100, 10):
        kiel_cluster.produce_many("t", list(range(first, first + 10)))
    outages = [kiel.Retry()]

    def deserialize(data):
        if data == b"50" and outages:
            raise outages.pop()
        return int(data)

    consumer = yield member_of(kiel_cluster, deserializer=deserialize, max_bytes=1500, prefetch_bytes=1500)
    store = Store(lambda value: not store.failed_at)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=True)
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert store.values == list(range(100))
    logbook.expect("KeyError")
    logbook.expect("is held at offset 50")


@pytest.mark.parametrize("postponed", [1, 3])
@on_loop(120)
def test_other_partitions_continue_beside_postponed_batches(kiel_cluster, logbook, postponed):
    calls = {partition: [] for partition in range(4)}

    def handle(values):
        [partition] = {value // 10000 for value in values}
        calls[partition].append(clock.now())
        if partition < postponed and len(calls[partition]) == 1:
            raise kiel.Retry(after_ms=5000)

    kiel_cluster.create_topic("t", 4)
    fill(kiel_cluster, range(postponed), 10)
    consumer = yield member_of(kiel_cluster, max_poll_records=10, **DEFAULT_BACKOFF)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=True)
    yield until(lambda: all(calls[each] for each in range(postponed)))
    fill(kiel_cluster, [3], 100)
    yield until(lambda: len(calls[3]) == 10, 0.5)
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert all(5 <= calls[each][1] - calls[each][0] < 5.5 for each in range(postponed))
    logbook.expect("retry requested")


@pytest.mark.parametrize("error", [OSError("429"), kiel.Retry("429", after_ms=5000)])
@on_loop(120)
def test_waiting_batch_is_revoked_immediately(kiel_cluster, logbook, error):
    kiel_cluster.create_topic("t", 2)
    fill(kiel_cluster, [0, 1], 10)
    store = Store(lambda value: False)
    errors = [error]

    def handle(values):
        if errors:
            raise errors.pop()
        return store(values)

    first = yield member_of(kiel_cluster)
    yield first.wait_until_ready()
    first.retry_backoff_ms = 8000
    first.retry_backoff_max_ms = 8000
    loops = [kiel.consume_until_closed(first, "t", handle, batch=True)]
    yield until(lambda: not errors)
    second = yield member_of(kiel_cluster)
    loops.append(kiel.consume_until_closed(second, "t", store, batch=True))
    yield until(lambda: store.values, 3)
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [first.close(), second.close()] + loops
    assert store.of(0) == store.of(1) == list(range(10))
    logbook.expect("429")


@on_loop()
def test_cancellation_ends_the_wait_for_a_throttled_sink(cluster, logbook):
    def refuse(values):
        raise kiel.Retry(after_ms=900)

    consumer = yield member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", refuse, batch=True)
    yield until(lambda: consumer._fetcher.held_topics)
    loop.cancel()
    assert (yield consumer.consume("t", max_records=1, timeout_ms=100)) == [0]
    yield consumer.close()
    logbook.expect("retry requested")


@on_loop(120)
def test_records_that_must_be_fetched_again_are_retried_less_often(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 4)
    fill(kiel_cluster, range(4), 60)
    consumer = yield member_of(kiel_cluster, max_bytes=1000, prefetch_bytes=2000)
    store = Store(lambda value: True)
    loop = kiel.consume_until_closed(consumer, "t", store)
    yield gen.sleep(4)
    before = fetched_bytes(consumer)
    yield gen.sleep(4)
    assert fetched_bytes(consumer) - before < 6000
    store.is_bad = lambda value: False
    yield until(lambda: len(store.values) == 240, 2)
    yield [consumer.close(), loop]
    logbook.expect("KeyError")


@both_modes
@pytest.mark.parametrize("following", [0, 2])
@on_loop(120)
def test_failing_on_error_holds_only_its_partition(kiel_cluster, logbook, batch, following):
    kiel_cluster.create_topic("t", 3)
    kiel_cluster.produce_many("t", [b"0", b"{", b"2", b"3"][: 2 + following], partition=0, serializer=bytes)
    rejects = Store(lambda offset: True)
    options = dict(DEFAULT_BACKOFF, max_poll_records=10, on_error=lambda record, error: rejects(record.offset))
    consumer = yield member_of(kiel_cluster, **options)
    store = Store(lambda value: False)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=batch)
    yield until(lambda: len(rejects.failed_at) >= 6)
    fill(kiel_cluster, [1, 2], 100)
    yield until(lambda: len(store.values) == 201, 0.45)
    retrying = consumer.health()["retrying"]["t"]
    assert (retrying["partition"], retrying["offset"]) == (0, 1)
    rejects.is_bad = lambda offset: False
    yield kiel_cluster.caught_up(GROUP, "t")
    yield until(lambda: "retrying" not in consumer.health())
    yield [consumer.close(), loop]
    assert (store.of(0), rejects.values) == ([0, 2, 3][: 1 + following], [1])
    logbook.expect("group g: the deserializer or on_error failed for t[0] at offset 1 ")
    logbook.expect("on_error failed, so the record will be redelivered")


@on_loop()
def test_log_says_that_skipped_records_are_not_retried(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", [b"0", b"1", b"{", b"3", b"4"], serializer=bytes)
    consumer = yield member_of(kiel_cluster, on_error=lambda record, error: consumer.seek("t", 0, 4))
    store = Store(lambda value: value == 1)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=True)
    yield until(lambda: store.values)
    yield [consumer.close(), loop]
    assert (store.values, len(store.failed_at)) == ([4], 1)
    logbook.expect("not retrying the records that seek() has skipped")


@pytest.mark.parametrize("partitions, action", [(1, "not retrying"), (2, "retrying, except for")])
@on_loop()
def test_log_reports_a_seek_in_the_failing_handler(kiel_cluster, logbook, partitions, action):
    kiel_cluster.create_topic("t", partitions)
    fill(kiel_cluster, range(partitions), 3)
    consumer = yield member_of(kiel_cluster)
    store = Store(lambda value: value == 1 and not consumer.seek("t", 0, 2))
    loop = kiel.consume_until_closed(consumer, "t", store, batch=True)
    yield kiel_cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert (store.of(0), len(store.values)) == ([2], 3 * partitions - 2)
    logbook.expect("; %s the records that seek() has skipped" % action)


@on_loop()
def test_log_of_a_consumer_error_names_the_group(cluster, logbook):
    consumer = yield member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", Handler())
    yield cluster.caught_up(GROUP, "t")
    cluster.push_errors("fetch", ["TOPIC_AUTHORIZATION_FAILED"])
    yield until(lambda: "retrying" in consumer.health())
    yield [consumer.close(), loop]
    logbook.expect("group g: consuming topic t failed")


@pytest.mark.parametrize("split_after_ms, backoff_ms", [(0, 100), (1000, 100), (1000, 30000)])
@on_loop(120)
def test_split_after_ms_limits_the_wait_of_other_partitions(kiel_cluster, logbook, split_after_ms, backoff_ms):
    kiel_cluster.create_topic("t", 2)
    fill(kiel_cluster, [0], 2)
    consumer = yield member_of(kiel_cluster, retry_backoff_ms=backoff_ms, retry_backoff_max_ms=30000)
    store = Store(lambda value: value == 0)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=True, split_after_ms=split_after_ms)
    yield until(lambda: store.failed_at)
    yield gen.sleep(2 * split_after_ms / 1000.0)
    fill(kiel_cluster, [1], 5)
    yield until(lambda: store.of(1) == list(range(5)), 1)
    yield [consumer.close(), loop]
    assert not any("split_after_ms" in line for line in logbook.expect("KeyError"))


@pytest.mark.parametrize("options, max_backoff_ms", [({}, 20000), ({"split_after_ms": 20000}, 1000)])
@on_loop(120)
def test_long_pause_keeps_the_batch_whole_and_names_split_after_ms(kiel_cluster, logbook, options, max_backoff_ms):
    kiel_cluster.create_topic("t", 1)
    fill(kiel_cluster, [0], 8)
    consumer = yield member_of(kiel_cluster, retry_backoff_ms=100, retry_backoff_max_ms=max_backoff_ms)
    store = Store(lambda value: True)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=True, **options)
    yield until(lambda: any("lower split_after_ms" in line for line in logbook.lines()), 19)
    assert store.failed_at[-1] - store.failed_at[0] > 5
    store.is_bad = lambda value: False
    yield until(lambda: store.batches)
    yield [consumer.close(), loop]
    assert store.batches == [list(range(8))]
    logbook.expect("KeyError")


@both_modes
@on_loop(120)
def test_held_partition_does_not_name_split_after_ms(kiel_cluster, logbook, batch):
    kiel_cluster.create_topic("t", 2)
    fill(kiel_cluster, [0, 1], 2)
    consumer = yield member_of(kiel_cluster, **DEFAULT_BACKOFF)
    store = Store(lambda value: value == 0)
    loop = kiel.consume_until_closed(consumer, "t", store, batch=batch)
    yield until(lambda: store.failed_at and store.failed_at[-1] - store.failed_at[0] > 15)
    yield [consumer.close(), loop]
    assert not any("split_after_ms" in line for line in logbook.expect("KeyError"))


@pytest.mark.parametrize(
    "batch, value, text",
    [(False, 0, "pass batch=True"), (True, -1, "at least 0"), (True, "1", "a number"), (True, True, "a number")],
)
@on_loop()
def test_invalid_split_after_ms_fails_the_loop(cluster, logbook, batch, value, text):
    consumer = yield member_of(cluster)
    error = yield failure(kiel.consume_until_closed(consumer, "t", str, batch=batch, split_after_ms=value))
    assert isinstance(error, kiel.ConfigurationError)
    assert "split_after_ms" in str(error) and text in str(error)
    logbook.expect("the loop of topic t cannot start: %s" % error)
    yield consumer.close()
