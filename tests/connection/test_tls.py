"""Connections with TLS: who is trusted, and what is said where something isn't right."""
import os
import ssl

import pytest
from tornado import gen

from kiel import connection
from kiel.connection import attempts, tls
from kiel.exc import BrokerConnectionError, ConfigurationError, RequestTimeoutError
from kiel.protocol.metadata import MetadataRequest
from kiel.runtime import futures
from kiel.sasl import Plain
from tests.support import scripted
from tests.support.accounts import Accounts
from tests.support.certificates import Authority, server_context
from tests.support.loop import on_loop
from tests.support.scripted import Frame, HangUp, Late, Never, ScriptedBroker
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure, until


@pytest.fixture(scope="module")
def authority(tmpdir_factory):
    return Authority(str(tmpdir_factory.mktemp("certificates")))


@pytest.fixture(autouse=True)
def servers_side(logbook):
    """What the server's half of Tornado logs of handshakes that fail."""
    yield
    logbook.allow_tls_failures()


def secured(path, clients=None):
    """A scripted broker that speaks TLS."""
    broker = ScriptedBroker()
    broker.ssl_context = server_context(path, clients)
    return broker


def connect(broker, options, host="localhost", connect_timeout=5.0):
    """Connect with these ssl_options; the broker's host has several names."""
    made = tls.context("ssl_options", options)
    settings = connection.Settings(request_timeout=5.0, connect_timeout=connect_timeout, ssl=made)
    return attempts.connect(host, broker.port, settings, set())


@on_loop()
def test_requests_and_responses_of_any_size(authority):
    with secured(authority.issue("server")) as broker:
        broker.topics = {"%050d" % number: {0: 1} for number in range(4000)}
        opened = yield connect(broker, {"ca_certs": authority.path})
        for _ in range(2):
            # (A busy machine takes its time to write so much.)
            response = yield opened.send(MetadataRequest(topics=None), timeout_ms=30000)
            assert len(response.topics) == 4000
        opened.close()
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_closing_at_any_time(authority, logbook):
    """Whatever a connection is at, who waits for it hears that it was closed, and nobody of anything else."""
    ended = set()
    made = tls.context("ssl_options", {"ca_certs": authority.path})
    settings = connection.Settings(request_timeout=5.0, connect_timeout=5.0, ssl=made, sasl=Plain("clerk", PASSWORD))
    with secured(authority.issue("server")) as broker:
        broker.accounts = Accounts({"clerk": PASSWORD})
        rounds = 0
        # (Where the loop is quick it has many rounds until a connection is open.)
        while rounds < 80 or "opened" not in ended:
            alive = set()
            opening = futures.keep_quiet(attempts.connect("localhost", broker.port, settings, alive))
            for _ in range(rounds):
                yield gen.moment
            for each in list(alive):
                each.close()
            yield futures.ended([opening])
            ended.add("opened" if opening.exception() is None else getattr(opening.exception(), "stage", opening))
            rounds += 1
        yield until(lambda: broker.open_connections == 0)
    assert ended == {"closed", "opened"}


@on_loop()
def test_an_address_can_be_in_a_certificate_too(authority):
    with secured(authority.issue("server")) as broker:
        opened = yield connect(broker, {"ca_certs": authority.path}, host="127.0.0.1")
        opened.close()


@on_loop()
def test_the_broker_is_told_by_which_name_it_is_called(authority):
    names = []
    with secured(authority.issue("server")) as broker:
        broker.ssl_context.sni_callback = lambda _, name, __: names.append(name)
        opened = yield connect(broker, {"ca_certs": authority.path})
        opened.close()
        assert names == ["localhost"]


@pytest.mark.parametrize("options, hint", [({"expired": True}, "expired"), ({"hosts": ["kafka.example"]}, "localhost")])
@on_loop()
def test_a_certificate_that_isnt_right(authority, options, hint):
    with secured(authority.issue("wrong", **options)) as broker:
        error = yield failure(connect(broker, {"ca_certs": authority.path}))
        assert isinstance(error, BrokerConnectionError) and error.stage == "tls" and error.permanent
        assert hint in error.reason and len(broker.connections) == 1


@pytest.mark.parametrize("options", [True, {}], ids=["True", "a dict"])
@on_loop()
def test_a_certificate_of_an_authority_that_isnt_known(authority, options):
    with secured(authority.issue("server")) as broker:
        error = yield failure(connect(broker, options))
        assert error.stage == "tls" and error.permanent and "ca_certs" in error.reason


@on_loop()
def test_who_says_so_gets_no_check_at_all(authority):
    with secured(authority.issue("wrong", expired=True, hosts=["kafka.example"])) as broker:
        opened = yield connect(broker, {"cert_reqs": ssl.CERT_NONE})
        opened.close()


@on_loop()
def test_a_context_of_the_applications_own_is_taken_as_it_is(authority):
    context = ssl.create_default_context(cafile=authority.path)
    context.check_hostname = False
    with secured(authority.issue("wrong", hosts=["kafka.example"])) as broker:
        opened = yield connect(broker, context)
        opened.close()


@on_loop()
def test_a_broker_that_wants_to_see_a_certificate(authority, logbook):
    with secured(authority.issue("server"), clients=authority) as broker:
        error = yield failure(connect(broker, {"ca_certs": authority.path}))
        assert error.stage == "tls" and error.permanent and "certfile" in error.reason
        # (The broker's half complains of the certificate that it lacks.)
        assert not [line for line in logbook.lines() if " alert " in line]
        opened = yield connect(broker, {"ca_certs": authority.path, "certfile": authority.issue("client")})
        opened.close()


@pytest.mark.parametrize("convert", [
    lambda text: text, str.encode, lambda text: text.replace("\n", "\\n"), lambda text: text.replace("\n", ""),
], ids=["text", "bytes", "escaped", "one line"])  # fmt: skip
@pytest.mark.parametrize("in_memory", [True, False])
@on_loop()
def test_pem_text_with_encrypted_key(authority, convert, in_memory, monkeypatch):
    if not in_memory:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(authority.path) as ca, open(authority.issue("client", password=PASSWORD.encode())) as client:
        key, marker, certificate = client.read().partition("-----BEGIN CERT")
        options = {"ca_certs": convert(ca.read()), "certfile": convert(marker + certificate), "keyfile": convert(key)}
    with secured(authority.issue("server"), clients=authority) as broker:
        (yield connect(broker, dict(options, password=PASSWORD))).close()
    with pytest.raises(ConfigurationError, match="check the password.*keyfile=<PEM text>"):
        tls.context("ssl_options", dict(options, password="wrong"))


@pytest.mark.parametrize("as_path", [True, False])
@on_loop()
def test_utf16_pem(authority, tmpdir, as_path):
    options = {}
    for key, original in ("ca_certs", authority.path), ("certfile", authority.issue("client")):
        with open(original, "rb") as source:
            data = source.read().decode("ascii").replace("\n", "\r\n").encode("utf-16")
        tmpdir.join(key).write_binary(data)
        options[key] = str(tmpdir.join(key)) if as_path else data
    with secured(authority.issue("server"), clients=authority) as broker:
        (yield connect(broker, options)).close()


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="lists open files through /proc")
def test_temporary_key_file_is_private_closed_and_removed(authority, tmpdir, monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmpdir))
    with open(authority.issue("client", password=PASSWORD.encode())) as client:
        options = {"certfile": client.read()}
    seen = []

    def ask_password():
        (path,) = tmpdir.listdir()
        open_files = [os.path.realpath("/proc/self/fd/" + each) for each in os.listdir("/proc/self/fd")]
        # Windows would refuse to reopen the file if kiel still had it open. The one descriptor is OpenSSL's.
        seen.append((path.stat().mode & 0o777, open_files.count(str(path.realpath()))))
        return PASSWORD

    tls.context("ssl_options", options, ask_password)
    with pytest.raises(ConfigurationError, match="the key is encrypted"):
        tls.context("ssl_options", options)
    assert seen == [(0o600, 1)] and tmpdir.listdir() == []


@on_loop()
def test_new_connection_uses_renewed_files(tmpdir, logbook):
    old = Authority(str(tmpdir))
    passwords = [PASSWORD]
    options = {"ca_certs": old.path, "certfile": old.issue("client", password=PASSWORD.encode())}
    context = tls.context("ssl_options", options, passwords.pop)
    tmpdir.join("client.pem").write("half written")
    with secured(old.issue("server"), clients=old) as broker:
        for _ in range(2):
            (yield connect(broker, context)).close()
    assert len(logbook.expect("cannot reload the TLS certificates")) == 1
    new = Authority(str(tmpdir))
    new.issue("client", password=PASSWORD.encode())
    with secured(new.issue("server"), clients=new) as broker:
        (yield connect(broker, context)).close()


@on_loop()
def test_disabled_hostname_check_still_verifies_the_ca(authority):
    with secured(authority.issue("wrong", hosts=["kafka.example"])) as broker:
        (yield connect(broker, {"ca_certs": authority.path, "check_hostname": False})).close()
        error = yield failure(connect(broker, {"check_hostname": False}))
        assert "trusted CA" in error.reason


# -- a port that speaks something else


@on_loop()
def test_tls_to_a_port_that_speaks_plain_text():
    """Kafka takes the first bytes for the length of a huge request, and hangs up."""
    with ScriptedBroker() as broker:
        error = yield failure(connect(broker, True))
        assert error.stage == "tls" and error.permanent and "ssl_options" in error.reason
        assert len(broker.connections) <= 3
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_tls_to_a_port_that_answers_something_else():
    with ScriptedBroker() as broker:
        broker.on("connect", Late(0.1, Frame(scripted.HTTP_ANSWER)))
        error = yield failure(connect(broker, True))
        assert error.stage == "tls" and error.permanent and "ssl_options" in error.reason


@pytest.mark.parametrize("prefix", ["[SSL: RECORD_LAYER_FAILURE]", "[SSL]"])
@pytest.mark.parametrize("is_secured, advice", [(False, "does not use TLS"), (True, "trusted client certificate")])
def test_advice_does_not_depend_on_python_knowing_the_reason_name(prefix, is_secured, advice):
    error = ssl.SSLError(1, prefix + " record layer failure (_ssl.c:2590)")
    message, permanent = tls.explain(error, "localhost", is_secured)
    assert advice in message and permanent


@on_loop()
def test_disconnect_after_the_tls_handshake_does_not_suggest_enabling_tls(authority):
    with secured(authority.issue("server")) as broker:
        broker.on("api_versions", HangUp())
        broker.on("metadata", HangUp())
        error = yield failure(connect(broker, {"ca_certs": authority.path}))
        assert error.stage == "handshake" and "may require a client certificate" in error.reason


@on_loop()
def test_a_broker_that_hangs_up_during_the_tls_handshake_may_not_be_up_yet():
    with ScriptedBroker() as broker:
        broker.on("connect", HangUp())
        error = yield failure(connect(broker, True))
        assert error.stage == "tls" and not error.permanent and len(broker.connections) <= 3


@on_loop()
def test_a_port_that_never_answers_the_tls_handshake():
    with ScriptedBroker() as broker:
        broker.on("connect", Never())
        error = yield failure(connect(broker, True, connect_timeout=0.3))
        assert isinstance(error, RequestTimeoutError) and error.stage == "tls"
        yield until(lambda: broker.open_connections == 0)


@on_loop()
def test_plain_text_to_a_port_that_speaks_tls(authority):
    with secured(authority.issue("server")) as broker:
        error = yield failure(connect(broker, None))
        assert "TLS" in error.reason and len(broker.connections) <= 3


@on_loop()
def test_plain_text_to_a_port_that_answers_with_an_alert():
    with ScriptedBroker() as broker:
        broker.on("api_versions", Frame(scripted.TLS_ALERT, hang_up=True))
        error = yield failure(connect(broker, None))
        assert error.stage == "tls" and error.permanent and "ssl_options" in error.reason
        assert len(broker.connections) == 1


@on_loop()
def test_a_connection_that_is_closed_during_the_tls_handshake_leaves_no_socket():
    with ScriptedBroker() as broker:
        broker.on("connect", Never())
        settings, alive = connection.Settings(ssl=tls.context("ssl_options", True)), set()
        opening = attempts.connect(broker.host, broker.port, settings, alive)
        yield until(lambda: any(each.state == "securing" for each in alive))
        for each in list(alive):
            each.close()
        error = yield failure(opening)
        assert error.stage == "closed"
        yield until(lambda: broker.open_connections == 0)


# -- settings


@pytest.mark.parametrize("value, hint", [
    (False, "not a bool"),
    ("PROTOCOL_SSL", "not a str"),
    ({"cafile": "ca.pem"}, "cafile"),
    ({"ca_certs": "/nowhere/ca.pem"}, "/nowhere/ca.pem"),
    ({"certfile": __file__}, "certfile must contain"),
    ({"keyfile": "key.pem"}, "certfile"),
    ({"cert_reqs": "no"}, "cannot be used"),
])  # fmt: skip
def test_options_that_cant_be(value, hint):
    with pytest.raises(ConfigurationError) as raised:
        tls.context("ssl_options", value)
    assert "ssl_options" in str(raised.value) and hint in str(raised.value)


def test_a_keys_password_is_asked_of_nobody_but_who_offers_it(authority):
    """OpenSSL itself would ask the terminal, and hold the loop until somebody answers."""
    options = {"certfile": authority.issue("locked", password=b"open-sesame")}
    with pytest.raises(ConfigurationError) as raised:
        tls.context("ssl_options", options)
    assert "the key is encrypted" in str(raised.value)
    assert tls.context("ssl_options", options, lambda: "open-sesame").verify_mode == ssl.CERT_REQUIRED
