"""The search for a deleted topic on a broker that would create it if a Metadata request named it."""

import pytest

from tests.support.clients import consumer_of
from tests.support.loop import on_loop
from tests.support.old_scripted import KAFKA_0_8_2
from tests.support.scripted import Error, ScriptedCluster


@pytest.mark.parametrize("answer, exists", [(Error(3), False), (Error(16), True), (None, True)])
@on_loop()
def test_kafka_0_8_gets_no_list_offsets_request_because_it_logs_each(answer, exists):
    with ScriptedCluster(1, KAFKA_0_8_2) as kafka:
        consumer = yield consumer_of(kafka)
        kafka.brokers[0].on("offset_fetch", answer)
        assert (yield consumer.cluster.naming.has_leader({"t"})) == exists
        assert not kafka.seen("offset")
        yield consumer.close()
