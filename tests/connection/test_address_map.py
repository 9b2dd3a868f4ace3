"""Connections to advertised addresses that are reachable only through a tunnel."""

import pytest

import kiel
from kiel.connection import Settings, address_map, attempts, tls
from kiel.runtime import futures
from tests.support.certificates import Authority, server_context
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import failure


@on_loop()
def test_tls_verifies_the_advertised_name(tmpdir, logbook):
    authority = Authority(str(tmpdir))
    tunnel = ScriptedBroker()
    tunnel.ssl_context = server_context(authority.issue("server", hosts=["localhost"]))
    with ScriptedBroker() as advertised, tunnel:
        settings = Settings(
            ssl=tls.context("ssl_options", {"ca_certs": authority.path}),
            address_map=address_map.parse("address_map", {"LocalHost:%d" % advertised.port: tunnel.address}),
        )
        connection = yield attempts.connect("localhost", advertised.port, settings, set())
        connection.close()
        assert tunnel.connections and not advertised.connections
        tunnel.down()
        error = yield failure(attempts.connect("localhost", advertised.port, settings, set()))
        assert "mapped to " + tunnel.address in str(error)
    logbook.allow_tls_failures()


def test_unmapped_address_is_unchanged():
    mapping = address_map.parse("address_map", {"a": "[::1]:5"})
    assert [address_map.target(mapping, "a", port) for port in (9092, 1)] == [("::1", 5), ("a", 1)]


@pytest.mark.parametrize("value", ["a:1=b:2", {"a:1": 2}, {"a:1": "b:2,c:3"}, {"a:x": "b:2"}])
def test_invalid_map_is_rejected(value):
    with pytest.raises(kiel.ConfigurationError, match="address_map"):
        kiel.Producer("localhost", address_map=value)


@pytest.mark.parametrize("function, permanent", [({}.pop, False), (len, True), (futures.resolved, True)])
@on_loop()
def test_faulty_address_map_callback_fails_the_connection(function, permanent):
    with ScriptedBroker() as broker:
        error = yield failure(attempts.connect(broker.host, broker.port, Settings(address_map=function), set()))
        assert "address_map failed" in str(error) and error.permanent == permanent and not broker.connections
