"""The commands pass ZooKeeper's SASL options on as ``zk_options``."""

import argparse

import pytest

from kiel.cli import options
from kiel.exc import ConfigurationError
from tests.support.secrets import PASSWORD


def zk_options(line=""):
    parser = argparse.ArgumentParser()
    options.add_to(parser)
    options.add_zookeeper_to(parser)
    args = parser.parse_args(["-b", "127.0.0.1:9092", "--zookeeper", "127.0.0.1:2181", *line.split()])
    options.complete(args)
    return options.zookeeper_settings(args)["zk_options"]


def test_digest_md5_uses_the_zookeeper_credentials(monkeypatch):
    monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", f"ops:{PASSWORD}:2")
    expected = {"mechanism": "DIGEST-MD5", "username": "ops", "password": PASSWORD + ":2"}
    assert zk_options("--zookeeper-sasl-mechanism digest-md5") == {"sasl_options": expected}


def test_kerberos_options_come_from_flags_and_the_config_file(monkeypatch, tmp_path):
    path = tmp_path / "kiel.ini"
    path.write_text("[DEFAULT]\nzookeeper-sasl-mechanism = gssapi  # Kerberos\nzookeeper-service = zk\n")
    monkeypatch.setenv("KIEL_CONFIG", str(path))
    expected = {"mechanism": "GSSAPI", "service": "zk", "principal": "ops@EXAMPLE.COM"}
    assert zk_options("--zookeeper-principal ops@EXAMPLE.COM") == {"sasl_options": expected}


@pytest.mark.parametrize(
    "line, message",
    [
        ("--zookeeper-sasl-mechanism DIGEST-MD5", "must be USER:PASSWORD"),
        ("--zookeeper-service zk", "--zookeeper-service requires"),
    ],
)
def test_incomplete_options_are_refused(line, message):
    with pytest.raises(ConfigurationError, match=message):
        zk_options(line)
