"""run_until_stopped() commits no unfinished batch, and warns only of a certain redelivery."""

import os
import signal

import pytest
from tornado import gen

import kiel
from kiel.shutdown.graceful_shutdown import GracefulShutdown
from tests.support.clients import GROUP, connected, consumer_of, member_of
from tests.support.loop import on_loop

TOPICS = list("abcdef")
GAVE_UP = "shutdown stopped waiting for unacknowledged records of a."


@pytest.fixture
def cluster(kiel_cluster):
    for topic in TOPICS:
        kiel_cluster.create_topic(topic, 1)
        kiel_cluster.produce(topic, 0)
    return kiel_cluster


def join(cluster, **options):
    return member_of(cluster, topics=TOPICS, auto_offset_reset="earliest", max_wait_time=1000, **options)


@gen.coroutine
def committed(cluster):
    reader = yield join(cluster, autocommit=False)
    offsets = yield {topic: reader.committed(topic) for topic in TOPICS}
    yield reader.close()
    return offsets


@gen.coroutine
def take_batches_and_signal(consumer, topics):
    for topic in topics:
        while not (yield consumer.consume(topic)):
            pass
    os.kill(os.getpid(), signal.SIGTERM)


@gen.coroutine
def hold_batch(consumer):
    yield take_batches_and_signal(consumer, ["a"])
    yield gen.sleep(3.5)


@on_loop()
def test_loop_over_idle_topics_does_not_commit_a_queued_batch_early(cluster, logbook):
    consumer = yield join(cluster)
    yield [consumer.seek_to_end(topic) for topic in TOPICS[1:]]

    @gen.coroutine
    def read():
        yield take_batches_and_signal(consumer, ["a"])
        while True:
            for topic in reversed(TOPICS):
                yield consumer.consume(topic)

    yield kiel.run_until_stopped(consumer, read())
    assert not (yield committed(cluster))["a"].get(0)
    (warning,) = logbook.expect(GAVE_UP)
    assert "timeout_ms must stay below the time after which your supervisor kills the process" in warning
    assert all(remedy in warning for remedy in ("acknowledge(topic)", "max_poll_records", "drain_ms"))


@pytest.mark.parametrize(
    "seconds, options, is_committed",
    [
        (2.5, {}, True),
        (3.5, {}, False),
        (9, {"drain_ms": 10000}, True),
        (0.5, {"drain_ms": 0}, False),
        (19, {"drain_ms": 20000}, True),
    ],
)
@on_loop(60)
def test_batch_is_committed_within_drain_ms_or_reported(cluster, logbook, seconds, options, is_committed):
    consumer = yield join(cluster)

    @gen.coroutine
    def work():
        yield take_batches_and_signal(consumer, ["a"])
        yield gen.sleep(seconds)
        consumer.acknowledge("a")

    yield kiel.run_until_stopped(consumer, work(), **options)
    assert bool((yield committed(cluster))["a"].get(0)) == is_committed
    if not is_committed:
        logbook.expect(GAVE_UP)


@on_loop(60)
def test_drain_ms_applies_after_another_task_has_finished(cluster):
    consumer = yield join(cluster)
    assert (yield consumer.consume("a", timeout_ms=30000))
    working = gen.sleep(5)
    working.add_done_callback(lambda _: consumer.acknowledge("a"))
    yield kiel.run_until_stopped(consumer, working, gen.sleep(0), drain_ms=10000)
    assert (yield committed(cluster))["a"] == {0: 1}


@pytest.mark.parametrize(
    "name, value", [("drain_ms", -1), ("drain_ms", "3"), ("drain_ms", 20001), ("reset_child_signals", "no")]
)
@on_loop()
def test_invalid_option_is_rejected(name, value):
    with pytest.raises(kiel.ConfigurationError, match=name):
        yield kiel.run_until_stopped(None, **{name: value})


@on_loop()
def test_manual_commits_get_a_warning_only_for_uncommitted_topics(cluster, logbook):
    consumer = yield join(cluster, autocommit=False)
    assert (yield consumer.consume("b", timeout_ms=30000))
    yield consumer.commit_offsets({"b": {0: 1}})
    yield kiel.run_until_stopped(consumer, hold_batch(consumer))
    logbook.expect(GAVE_UP)


@on_loop()
def test_batch_that_was_committed_explicitly_gets_no_warning(cluster, logbook):
    consumer = yield join(cluster)
    assert (yield consumer.consume("a", timeout_ms=30000))
    yield consumer.commit_offsets({"a": {0: 1}})
    yield kiel.run_until_stopped(consumer, gen.sleep(0), gen.sleep(5))
    assert logbook.lines() == []


@pytest.mark.parametrize("step", ["close", "wind_down"])
@on_loop()
def test_subclass_that_acknowledges_while_closing_gets_no_warning(cluster, logbook, step):
    def acknowledge_first(self, **options):
        self.acknowledge("a")
        return getattr(kiel.ManagedConsumer, step)(self, **options)

    subclass = type("Subclass", (kiel.ManagedConsumer,), {step: acknowledge_first})
    consumer = yield connected(subclass(cluster.brokers, GROUP, ["a"], auto_offset_reset="earliest"))
    yield kiel.run_until_stopped(consumer, hold_batch(consumer))
    assert (yield committed(cluster))["a"] == {0: 1}
    assert logbook.lines() == []


@pytest.mark.parametrize("is_acknowledged", [False, True])
@pytest.mark.parametrize("drain_ms", [None, 15000])
@on_loop(60)
def test_drain_ms_reports_the_batch_of_a_single_consumer_without_waiting(cluster, logbook, drain_ms, is_acknowledged):
    consumer = yield consumer_of(cluster)
    assert (yield consumer.consume("a", start=consumer.BEGINNING, timeout_ms=30000))
    if is_acknowledged:
        consumer.acknowledge("a")
    working = gen.sleep(14)
    yield kiel.run_until_stopped(consumer, working, gen.sleep(0), drain_ms=drain_ms)
    assert consumer.closing and not working.done()
    if drain_ms and not is_acknowledged:
        logbook.expect("drain_ms does not apply to the unacknowledged records of a, because this class does not derive")


@on_loop()
def test_drain_ms_closes_a_single_consumer_with_its_own_pause(cluster, logbook):
    class Throttled(kiel.SingleConsumer):
        paused = False

        def pause(self):
            self.paused = True

    consumer = yield connected(Throttled(cluster.brokers))
    assert (yield consumer.consume("a", start=consumer.BEGINNING, timeout_ms=30000))
    yield kiel.run_until_stopped(consumer, gen.sleep(0), gen.sleep(1), drain_ms=2000)
    assert consumer.closing and not consumer.paused
    logbook.allow("drain_ms does not apply")


@on_loop()
def test_subclass_that_loads_its_offsets_gets_no_warning(cluster, logbook):
    class Stored(kiel.ManagedConsumer):
        @gen.coroutine
        def determine_offsets(self, topic, start=None):
            self.offsets[topic][0] = 0

    consumer = yield connected(Stored(cluster.brokers, GROUP, ["a"]))
    yield kiel.run_until_stopped(consumer, hold_batch(consumer))
    assert logbook.lines() == []


@pytest.mark.parametrize("options", [{"autocommit": False}, {"post_rebalance_callback": lambda *_: {("a", 0): 0}}])
@on_loop()
def test_group_that_does_not_resume_at_its_commits_gets_no_warning(cluster, logbook, options):
    consumer = yield join(cluster, **options)
    yield kiel.run_until_stopped(consumer, hold_batch(consumer))
    assert logbook.lines() == []


@pytest.mark.parametrize(
    "others, delay, timeouts", [("bcd", 0, [30000]), ("bcd", 2.8, [None]), ("bcd", 1.5, [None] * 2)]
)
@on_loop()
def test_call_that_awaits_a_reply_does_not_time_out_early(cluster, logbook, others, delay, timeouts):
    consumer = yield join(cluster)
    yield [consumer.seek_to_end(topic) for topic in others]
    replies = []

    @gen.coroutine
    def work():
        yield take_batches_and_signal(consumer, ["a"])
        yield gen.sleep(delay)
        for timeout_ms in timeouts:
            reply = yield consumer.consume("b", timeout_ms=timeout_ms)
        replies.append(reply)
        yield consumer.consume("a")

    yield kiel.run_until_stopped(consumer, work())
    assert replies == []
    logbook.expect(GAVE_UP)


@on_loop()
def test_unfinished_batch_of_a_share_group_is_reported(cluster, logbook):
    consumer = yield connected(kiel.ShareConsumer(cluster.brokers, GROUP, ["a"]))
    yield consumer.wait_until_ready()
    cluster.produce("a", 1)
    yield kiel.run_until_stopped(consumer, hold_batch(consumer))
    logbook.expect("releasing a batch of 1 records")


@on_loop()
def test_rejected_batch_of_a_share_group_is_not_reported(cluster, logbook):
    consumer = yield connected(kiel.ShareConsumer(cluster.brokers, GROUP, ["a"]))
    yield consumer.wait_until_ready()
    cluster.produce("a", 1)
    (record,) = yield consumer.consume_records(timeout_ms=30000)
    consumer.reject(record)
    yield kiel.run_until_stopped(consumer, gen.sleep(0.1), gen.sleep(5))
    assert logbook.lines() == []


@on_loop()
def test_drain_ms_without_a_loop_is_reported(logbook):
    GracefulShutdown(None, (), (), drain_ms=5000)
    logbook.expect("drain_ms has no effect")
