"""A disconnect is not blamed on TLS or SASL while the listener serves another connection."""

import pytest

from kiel import connection
from kiel.connection import attempts
from kiel.protocol.metadata import MetadataRequest
from tests.support.loop import on_loop
from tests.support.old_scripted import BEFORE_0_10
from tests.support.scripted import KAFKA_4_4, HangUp, ScriptedBroker
from tests.support.waiting import failure

SETTINGS = connection.Settings(request_timeout=5.0, connect_timeout=5.0)
LIMIT = "other connections to this listener work, so check the broker's max.connections.per.ip"


@pytest.mark.parametrize("versions", [KAFKA_4_4, BEFORE_0_10], ids=["4.4", "0.9"])
@on_loop()
def test_error_names_the_connection_limit(versions):
    with ScriptedBroker(versions=versions) as broker:
        opening = attempts.Attempts(SETTINGS)
        first = yield opening.connect(broker.host, broker.port)
        yield first.send(MetadataRequest(topics=[]))
        broker.on("connect", HangUp())
        text = str((yield failure(opening.connect(broker.host, broker.port))))
        assert LIMIT in text and "TLS" not in text and "Kafka port" not in text
        first.close()
        assert LIMIT not in str((yield failure(opening.connect(broker.host, broker.port))))


@on_loop()
def test_disconnect_at_the_first_request_suggests_sasl_only_if_no_connection_is_served():
    with ScriptedBroker() as broker:
        opening = attempts.Attempts(SETTINGS)
        broker.on("metadata", [HangUp(), None, HangUp()])
        first, second, third = yield [opening.connect(broker.host, broker.port) for _ in range(3)]
        assert "set sasl" in str((yield failure(first.send(MetadataRequest(topics=[])))))
        yield second.send(MetadataRequest(topics=[]))
        assert "set sasl" not in str((yield failure(third.send(MetadataRequest(topics=[])))))
        second.close()
