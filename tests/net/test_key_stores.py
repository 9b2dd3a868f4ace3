"""PKCS12 key stores and trust stores from Java's keytool, in ssl_options and in client.properties."""

import shutil
import sys
from contextlib import closing

import pytest
from tornado import gen

import kiel
from kiel import properties
from kiel.connection import tls
from tests.support import needs
from tests.support.certificates import STORE_PASSWORD, Authority, keytool, server_context
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import WRONG_PASSWORD, found_in

pytestmark = [pytest.mark.kafka, pytest.mark.slow, pytest.mark.real_time]


class Stores:
    def __init__(self, directory):
        self.authority = Authority(str(directory))
        self.server = self.authority.issue("server")
        self.trust = self.authority.trust_store()
        keytool(self.trust, "-importcert", "-alias", "other", "-file", Authority(str(directory), "other").path)
        # The broker trusts only the root, so the client must find the intermediate CA among the store's entries.
        intermediate = Authority(str(directory), "intermediate", self.authority)
        self.key = intermediate.key_store("client")
        keytool(self.key, "-importcert", "-alias", "other", "-file", str(directory.join("other.pem")))
        keytool(self.key, "-importcert", "-alias", "intermediate", "-file", intermediate.path)
        self.jks = str(directory.join("true-jks.p12"))
        keytool(self.jks, "-importcert", "-file", self.authority.path, "-storetype", "JKS")
        self.options = {"ca_certs": self.trust, "ca_password": STORE_PASSWORD}
        self.options.update(certfile=self.key, password=STORE_PASSWORD)


@pytest.fixture(scope="module")
def stores(tmpdir_factory):
    needs.kafka()
    return Stores(tmpdir_factory.mktemp("stores"))


@gen.coroutine
def connect(stores, ssl_options):
    """Connect to a broker that requires a client certificate."""
    broker = ScriptedBroker(host="localhost")
    broker.ssl_context = server_context(stores.server, stores.authority)
    with broker:
        producer = kiel.Producer(broker.address, ssl_options=ssl_options)
        with closing(producer):
            yield producer.connect()
            yield producer.close()


def load(tmpdir, text):
    tmpdir.join("client.properties").write("bootstrap.servers=a:1\nsecurity.protocol=SSL\n" + text)
    return properties.load(str(tmpdir.join("client.properties")))["ssl_options"]


@on_loop()
def test_stores_are_recognized_by_content_and_used_for_mutual_tls(stores, tmpdir, logbook):
    text = "ssl.truststore.location=%s\nssl.truststore.password=%s\n" % (stores.trust, STORE_PASSWORD)
    text += "ssl.keystore.location=%s\nssl.keystore.password=%s\n" % (stores.key, STORE_PASSWORD)
    options = load(tmpdir, text + "ssl.keystore.type=JKS\nssl.key.password=" + STORE_PASSWORD)
    assert options == stores.options and len(tls.context("ssl_options", options).get_ca_certs()) == 2
    yield connect(stores, options)
    logbook.allow_tls_failures()


@on_loop()
def test_trust_store_may_hold_only_the_servers_certificate(stores, tmpdir, logbook):
    certificate = tmpdir.join("server.crt")
    with open(stores.server) as pem:
        certificate.write("-----BEGIN CERTIFICATE" + pem.read().partition("-----BEGIN CERTIFICATE")[2])
    keytool(str(tmpdir.join("pinned")), "-importcert", "-file", str(certificate))
    yield connect(stores, dict(stores.options, ca_certs=str(tmpdir.join("pinned"))))
    logbook.allow_tls_failures()


@on_loop()
def test_replaced_store_is_reloaded(stores, tmpdir):
    path = str(tmpdir.join("trust"))
    shutil.copy(stores.authority.path, path)
    original = tls.context("ssl_options", dict(stores.options, ca_certs=path))
    shutil.copy(stores.trust, path)
    assert len((yield tls.current(original)).get_ca_certs()) == 2


def test_missing_key_store_password_is_requested_once(stores):
    passwords = [STORE_PASSWORD]
    tls.context("ssl_options", {"certfile": stores.key}, passwords.pop)
    assert passwords == []


def test_unusable_store_error_says_what_to_do(stores, tmpdir):
    with open(stores.key, "rb") as whole:
        tmpdir.join("truncated").write_binary(whole.read(300))
    for change, hint in [
        ({"password": WRONG_PASSWORD}, "key store: the password is wrong.*ssl.keystore.password"),
        ({"password": None}, "key store: it requires a password"),
        ({"ca_password": WRONG_PASSWORD}, "trust store: the password is wrong.*ssl.truststore.password"),
        ({"ca_password": None}, "trust store: it requires a password"),
        ({"certfile": str(tmpdir.join("truncated"))}, "damaged"),
        ({"certfile": stores.trust}, "no private key"),
        ({"keyfile": stores.server}, "remove keyfile"),
        ({"ca_certs": stores.jks}, "ca_certs is a JKS store.*keytool -importkeystore"),
        ({"certfile": stores.jks}, "certfile is a JKS store"),
    ]:
        with pytest.raises(kiel.ConfigurationError, match=hint) as raised:
            kiel.Producer("localhost", ssl_options=dict(stores.options, **change))
        assert found_in(str(raised.value)) == [] and STORE_PASSWORD not in str(raised.value)


def test_true_jks_in_properties_gets_conversion_advice(stores, tmpdir):
    with pytest.raises(kiel.ConfigurationError, match="ssl.truststore.location is a JKS store.*-deststoretype PKCS12"):
        load(tmpdir, "ssl.truststore.location=" + stores.jks)


def test_missing_library_is_named(stores, monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography.exceptions", None)
    with pytest.raises(kiel.MissingDependencyError, match="pip install cryptography"):
        kiel.Producer("localhost", ssl_options=stores.options)
