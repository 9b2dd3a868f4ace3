"""A GroupedConsumer's commit awaits the confirmation of its session after a blocking handler."""

import time

import pytest

import kiel
from kiel import clock
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.mark.parametrize("autocommit", [True, False])
@on_loop(90)
def test_commit_after_a_blocking_batch_needs_no_retry(kiel_cluster, kiel_zookeeper, autocommit):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 0)
    options = dict(auto_offset_reset="earliest", autocommit=autocommit)
    consumer = yield connected(kiel.GroupedConsumer(kiel_cluster.brokers, "g", kiel_zookeeper.hosts, **options))
    try:
        assert (yield consumer.consume("t", timeout_ms=30000)) == [0]
        # In a backlog, each retry would meet the next blocking batch. Here none is due before the test ends.
        consumer.retry_backoff_ms = 600000
        consumer.retry_backoff_max_ms = 600000
        while consumer.allocator.link.session.is_certain(clock.now()):
            time.sleep(0.05)
        consumer.acknowledge("t")
        if not autocommit:
            yield consumer.commit_offsets()
        yield until(lambda: consumer.committed("t"), 20, accept=lambda offsets: offsets == {0: 1})
    finally:
        yield consumer.close()
