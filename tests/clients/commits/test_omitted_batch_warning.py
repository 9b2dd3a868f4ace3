"""The warning for a manual commit that omits the current batch."""

import pytest
from tornado import gen, ioloop

from kiel.testing import EmbeddedCluster
from tests.support.clients import member_of
from tests.support.loop import on_loop

TOPICS = ["t", "other"]


def cluster_with_records():
    cluster = EmbeddedCluster(threaded=False)
    for topic in TOPICS:
        cluster.create_topic(topic)
    cluster.produce_many("t", [0, 1, 2])
    return cluster


@pytest.mark.parametrize("topic", ["t", None])
@pytest.mark.parametrize("autocommit", [False, True])
@on_loop()
def test_commit_without_acknowledge_warns_once_and_omits_batch(logbook, topic, autocommit):
    with cluster_with_records() as cluster:
        consumer = yield member_of(cluster, topics=TOPICS, autocommit=autocommit)
        for _ in range(3):
            yield consumer.consume_records(topic, max_records=1, timeout_ms=60000)
            yield consumer.commit_offsets()
        assert (yield consumer.committed("t")) == {0: 2}
        assert len(logbook.expect("call acknowledge(topic) before commit_offsets()")) == 1
        yield consumer.close()


@on_loop()
def test_deliberate_commits_do_not_warn(logbook):
    def commit(consumer, revoked):
        return consumer.commit_offsets()

    with cluster_with_records() as cluster:
        cluster.produce("other", 0)
        consumer = yield member_of(cluster, topics=TOPICS, autocommit=False, pre_rebalance_callback=commit)
        for topic in TOPICS:
            yield consumer.consume(topic, timeout_ms=60000)
        yield consumer.commit_offsets({"t": {0: 1}})
        # The batch of the other topic belongs to another loop.
        consumer.acknowledge("t")
        yield consumer.commit_offsets()
        assert (yield consumer.committed("t")) == {0: 3}
        cluster.produce("t", 3)
        yield consumer.consume("t", timeout_ms=60000)
        yield consumer.close()


@on_loop()
def test_idle_topic_of_the_same_loop_does_not_suppress_warning(logbook):
    with cluster_with_records() as cluster:
        consumer = yield member_of(cluster, topics=TOPICS, autocommit=False)
        for topic in "other", "t":
            yield consumer.consume(topic, timeout_ms=2000)
            yield consumer.commit_offsets()
        yield consumer.close()
        logbook.expect("call acknowledge(topic) before commit_offsets()")


@on_loop()
def test_timer_commit_during_batch_does_not_warn_if_loop_acknowledges():
    with cluster_with_records() as cluster:
        consumer = yield member_of(cluster, topics=TOPICS, autocommit=False)
        timer = ioloop.PeriodicCallback(consumer.commit_offsets, 300)
        timer.start()
        for _ in range(3):
            yield consumer.consume("t", max_records=1, timeout_ms=60000)
            yield gen.sleep(1)
            consumer.acknowledge()
        timer.stop()
        assert (yield consumer.committed("t")) == {0: 2}
        yield consumer.close()
