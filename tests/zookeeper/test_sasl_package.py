"""kazoo needs the package pure-sasl for SASL."""

import pytest
from kazoo.protocol import connection

import kiel
from kiel.zookeeper.secure_defaults import kazoo_options

SASL = {"mechanism": "DIGEST-MD5", "username": "app", "password": "secret"}


@pytest.mark.parametrize("zk_options", [{"sasl_options": SASL}, {"auth_data": [("sasl", "app:secret")]}])
def test_missing_package_is_named_at_once(monkeypatch, zk_options):
    monkeypatch.setattr(connection, "PURESASL_AVAILABLE", False)
    with pytest.raises(kiel.MissingDependencyError, match=r"pure-sasl.*kiel\[zookeeper-sasl\]"):
        kiel.GroupedConsumer("127.0.0.1:1", "billing", "127.0.0.1:1", zk_options=zk_options)


def test_digest_needs_no_package(monkeypatch):
    monkeypatch.setattr(connection, "PURESASL_AVAILABLE", False)
    assert kazoo_options({"auth_data": [("digest", "app:secret")]})["auth_data"] == [("digest", "app:secret")]


def test_kazoo_receives_options_that_it_can_change(monkeypatch):
    monkeypatch.setattr(connection, "PURESASL_AVAILABLE", True)
    options = kazoo_options(frozendict(sasl_options=frozendict(SASL)))["sasl_options"]
    assert type(options) is dict and options == SASL
