"""One consumer serves hundreds of browsers. benchmarks/suites/browser_streams.py measures the cost."""

import asyncio

import pytest

from tests.support.stream_load import StreamLoad

pytestmark = pytest.mark.release


@pytest.mark.parametrize("per_user", [False, True])
def test_every_stream_client_receives_its_records_once(kafka, per_user):
    topic = "many-streams-%s" % per_user
    kafka.create_topic(topic, partitions=4)
    load = StreamLoad(kafka.bootstrap[0], topic, rate=1000, readers=100, stalled=100, per_user=per_user)
    assert asyncio.run(load.run(500)) == (500 if per_user else 500 * 100)
