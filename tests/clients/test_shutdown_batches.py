"""run_until_stopped() commits no unfinished batch, and warns only of a certain redelivery."""

import os
import signal

import pytest
import six
from tornado import gen

import kiel
from tests.support.clients import GROUP, connected, member_of
from tests.support.loop import on_loop

TOPICS = list("abcdef")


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
    raise gen.Return(offsets)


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
def test_loop_over_idle_topics_does_not_commit_a_queued_batch_early(cluster):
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
def test_call_that_awaits_a_reply_does_not_time_out_early(cluster, others, delay, timeouts):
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


@pytest.mark.skipif(six.PY2, reason="share groups need Python 3")
@on_loop()
def test_unfinished_batch_of_a_share_group_is_reported(cluster, logbook):
    consumer = yield connected(kiel.ShareConsumer(cluster.brokers, GROUP, ["a"]))
    yield consumer.wait_until_ready()
    cluster.produce("a", 1)
    yield kiel.run_until_stopped(consumer, hold_batch(consumer))
    logbook.expect("releasing a batch of 1 records")


@pytest.mark.skipif(six.PY2, reason="share groups need Python 3")
@on_loop()
def test_rejected_batch_of_a_share_group_is_not_reported(cluster, logbook):
    consumer = yield connected(kiel.ShareConsumer(cluster.brokers, GROUP, ["a"]))
    yield consumer.wait_until_ready()
    cluster.produce("a", 1)
    (record,) = yield consumer.consume_records(timeout_ms=30000)
    consumer.reject(record)
    yield kiel.run_until_stopped(consumer, gen.sleep(0.1), gen.sleep(5))
    assert logbook.lines() == []
