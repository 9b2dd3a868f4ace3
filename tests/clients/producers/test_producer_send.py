"""Producer.send() dispatches protocol requests, and points users of other clients to produce()."""

import pytest

from kiel import Producer, UsageError
from kiel.protocol.metadata import MetadataRequest
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster


@pytest.mark.parametrize(
    "args, kwargs",
    [
        (("t",), {}),
        (("t", {"number": 1}), {}),
        ((b"t", b"value", b"key", 0, 1000), {}),
        (("t",), {"value": b"value", "key": b"key"}),
        ((), {"topic": "t", "value": b"value"}),
    ],
)
def test_send_with_a_topic_raises_an_error_that_names_produce(args, kwargs):
    with pytest.raises(UsageError, match=r"call produce\(topic, value"):
        Producer("localhost:9092").send(*args, **kwargs)


@on_loop()
def test_send_dispatches_requests_by_position_and_keyword():
    class Inspector(Producer):
        def handle_metadata_response(self, response):
            return response.cluster_id

    with ScriptedCluster() as cluster:
        producer = Inspector(cluster.addresses)
        yield producer.connect()
        requests = {1: MetadataRequest(topics=[])}
        assert (yield producer.send(requests, 1000, "lane")) == {1: "scripted"}
        assert (yield producer.send(requests=requests, timeout_ms=1000)) == {1: "scripted"}
        yield producer.close()
