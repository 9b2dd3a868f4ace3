"""Repeated failures are counted, and the count is logged while it is still news."""

import re

import pytest
from tornado import gen

from kiel.runtime.log_once import INTERVAL_SECONDS
from kiel.testing.state.errors import codes
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.transaction_helpers import connected_producer, scripted_cluster
from tests.support.waiting import failure


@pytest.mark.parametrize("seconds", [3, 35])
@on_loop(timeout=100)
def test_close_logs_nothing_about_an_outage_that_has_ended(logbook, seconds):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, transactional_id=None)
        cluster.brokers[0].on("produce", Error(codes.TOPIC_AUTHORIZATION_FAILED))
        for _ in range(seconds):
            yield failure(producer.produce("t", b"x"))
            yield gen.sleep(1)
        yield gen.sleep(2 * INTERVAL_SECONDS)
        lines = logbook.expect("TOPIC_AUTHORIZATION_FAILED")
        counts = re.findall(r"(\d+) (?:records|more|since)", " ".join(lines))
        assert sum(map(int, counts)) == seconds
        assert len(lines) <= 2 + seconds / INTERVAL_SECONDS
        yield producer.close()
        assert logbook.lines() == []
