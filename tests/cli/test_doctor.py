"""What the doctor finds, and says: each kind of trouble is named, with what to do about it."""
import json
import os
import socket
import subprocess
import sys

import pytest

from kiel import cli, connection
from kiel.cli import advice, options
from kiel.exc import AuthenticationError
from kiel.sasl import OAuthBearer, Scram
from tests.support import scripted, virtual_time
from tests.support.accounts import Accounts
from tests.support.certificates import Authority, server_context
from tests.support.consulting import doctor
from tests.support.embedded import ROOT, embedded_cluster
from tests.support.loop import on_loop
from tests.support.scripted import Frame, HangUp, Never, ScriptedBroker, ScriptedCluster
from tests.support.secrets import PASSWORD


@pytest.fixture(scope="module")
def authority(tmpdir_factory):
    return Authority(str(tmpdir_factory.mktemp("certificates")))


@pytest.fixture(autouse=True)
def password(ini, parser, monkeypatch, logbook):
    monkeypatch.setattr(cli, "parser", lambda: parser)
    monkeypatch.setenv(options.PASSWORD, PASSWORD)
    yield
    # What the server's half of Tornado logs of handshakes that fail
    logbook.allow_tls_failures()


@pytest.fixture(autouse=True)
def offline_resolver(monkeypatch):
    """Fail the lookup of nowhere.invalid without waiting for a DNS server."""
    original = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **keywords):
        if host == "nowhere.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return original(host, *arguments, **keywords)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.fixture
def virtual_timeouts():
    with virtual_time.installed():
        yield


def stages(finding):
    return [stage["stage"] for stage in finding["stages"]]


def secured(path, clients=None):
    """A scripted broker that speaks TLS with the certificate of `path`, and may want those of clients."""
    broker = ScriptedBroker()
    broker.ssl_context = server_context(path, clients)
    return broker


# -- a cluster that works


@on_loop()
def test_all_brokers_are_seen_from_one_of_them():
    with ScriptedCluster(brokers=3) as cluster:
        cluster.brokers[2].rack = "b"
        document, text = yield doctor(cluster.addresses[:1])
        assert document["ok"]
        assert [finding["address"] for finding in document["bootstrap"]] == cluster.addresses[:1]
        found = document["brokers"]
        assert [(each["broker"], each["address"]) for each in found] == list(zip([1, 2, 3], cluster.addresses))
        for each in found:
            assert stages(each) == ["resolve", "connect", "handshake", "metadata"]
            assert all(stage["ok"] and stage["ms"] >= 0 for stage in each["stages"])
            assert each["apis"]["Fetch"] == [4, 18]
        # The coordinator lookup has a connection of its own.
        assert [len(broker.connections) for broker in cluster.brokers] == [2, 1, 1]
        assert "%s (broker 3)" % cluster.addresses[2] in text and "rack b" in text
        assert "Produce 0-13, Fetch 4-18" in text
        assert "\nAll brokers are usable.\n" in text
        assert "does not advertise stopped brokers" in text


@on_loop()
def test_tls_and_sasl_are_stages_of_their_own(authority):
    with secured(authority.issue("server", hosts=["localhost", "127.0.0.1"])) as broker:
        broker.accounts = Accounts({"clerk": PASSWORD})
        broker.advertised = "localhost", broker.port
        arguments = ["--ca", authority.path, "--sasl-mechanism", "PLAIN", "--username", "clerk"]
        document, text = yield doctor(["localhost:%d" % broker.port], *arguments)
        assert document["ok"], text
        assert stages(document["brokers"][0]) == ["resolve", "connect", "tls", "handshake", "sasl", "metadata"]
        assert "  TLSv1." in text and "  certificate expires 20" in text
        assert PASSWORD not in text + json.dumps(document)


@on_loop()
def test_what_a_stage_takes_is_its_own():
    with ScriptedBroker() as broker:
        broker.on("metadata", scripted.Late(0.3))
        document, _ = yield doctor([broker.address])
        times = {stage["stage"]: stage["ms"] for stage in document["brokers"][0]["stages"]}
        assert times["metadata"] >= 290


# -- addresses that fail


@pytest.mark.parametrize("host", ["nowhere.invalid", "127.0.0.1"])
@on_loop()
def test_an_address_that_does_not_lead_anywhere(host):
    with ScriptedCluster() as cluster, ScriptedBroker() as away:
        away.down()
        document, text = yield doctor(["%s:%d" % (host, away.port)] + cluster.addresses)
        finding = document["bootstrap"][0]
        assert not document["ok"] and not finding["ok"] and document["bootstrap"][1]["ok"]
        assert stages(finding) == (["resolve"] if host == "nowhere.invalid" else ["resolve", "connect"])
        assert not finding["stages"][-1]["ok"]
        assert finding["advice"] in (advice.RESOLVE % host, advice.REFUSED)
        assert finding["problem"] in text and finding["advice"] in text and "FAILED" in text
        assert "\n1 of 2 addresses are unusable.\n" in text


@pytest.mark.parametrize(
    "api, answer, hint",
    [
        ("api_versions", HangUp(), advice.HANDSHAKE % advice.NO_TLS),
        ("api_versions", Never(), advice.HANDSHAKE % advice.NO_TLS),
        ("api_versions", Frame(scripted.HTTP_ANSWER, hang_up=True), "HTTP"),
        ("api_versions", Frame(scripted.TLS_ALERT, hang_up=True), "--tls is ssl_options"),
        ("metadata", HangUp(), advice.ODD),
        ("metadata", Never(), advice.ODD),
    ],
)
@on_loop()
def test_a_port_that_does_not_answer_as_it_should(api, answer, hint, virtual_timeouts):
    with ScriptedBroker() as broker:
        broker.on(api, answer)
        if isinstance(answer, HangUp) and api == "api_versions":
            broker.on("metadata", answer)
        document, text = yield doctor([broker.address], "--timeout-ms", "3000")
        assert not document["ok"] and document["brokers"] == [] and document["cluster_id"] is None
        assert hint in text and "\nNo broker is usable.\n" in text


@on_loop()
def test_certificates_that_are_not_right(authority, tmpdir):
    stranger = Authority(str(tmpdir), "stranger")
    for name, settings, arguments, hint in (
        ("expired", {"expired": True}, ["--ca", authority.path], advice.CERTIFICATE),
        ("elsewhere", {"hosts": ["kafka.example"]}, ["--ca", authority.path], "openssl s_client -connect localhost:"),
        ("server", {}, ["--ca", stranger.path], "--ca is ca_certs."),
        ("server", {}, ["--tls"], "--ca is ca_certs."),
    ):
        with secured(authority.issue(name, **settings)) as broker:
            document, text = yield doctor(["localhost:%d" % broker.port], *arguments)
            assert stages(document["bootstrap"][0])[-1] == "tls" and not document["ok"]
            assert hint in text


@on_loop()
def test_a_port_that_speaks_tls_unasked(authority):
    with secured(authority.issue("server")) as broker:
        document, text = yield doctor(["localhost:%d" % broker.port])
        assert not document["ok"] and "--tls" in text


@on_loop()
def test_a_broker_that_wants_a_certificate(authority):
    with secured(authority.issue("server"), clients=authority) as broker:
        broker.advertised = "localhost", broker.port
        named = ["localhost:%d" % broker.port]
        document, text = yield doctor(named, "--ca", authority.path)
        assert stages(document["bootstrap"][0])[-1] == "tls"
        assert "--cert is certfile, --tls-key is keyfile" in text
        document, _ = yield doctor(named, "--ca", authority.path, "--cert", authority.issue("client"))
        assert document["ok"]


@pytest.mark.parametrize(
    "arguments, problem, hint",
    [
        (["PLAIN", "--username", "thief"], "Invalid username or password", advice.PASSWORD),
        (["SCRAM-SHA-512", "--username", "clerk"], "only PLAIN", advice.MECHANISM),
        ([], "requires SASL: only PLAIN", advice.NO_SASL),
    ],
)
@on_loop()
def test_credentials_that_are_refused(arguments, problem, hint):
    with ScriptedBroker() as broker:
        broker.accounts = Accounts({"clerk": PASSWORD})
        document, text = yield doctor([broker.address], *(["--sasl-mechanism"] + arguments if arguments else []))
        assert problem in document["bootstrap"][0]["problem"]
        assert document["bootstrap"][0]["advice"] == hint and hint in text


@on_loop()
def test_credentials_that_nobody_wants():
    with ScriptedBroker() as broker:
        _, text = yield doctor([broker.address], "--sasl-mechanism", "PLAIN", "--username", "clerk")
        assert "the listener does not use SASL" in text and "--sasl-mechanism is sasl." in text


def test_where_to_look_depends_on_the_mechanism():
    error = AuthenticationError("broker:9092", "the broker rejected the credentials: invalid with SASL mechanism X")
    for sasl, hint in (
        (Scram("clerk", PASSWORD), advice.SCRAM),
        (OAuthBearer(lambda: "token"), advice.TOKEN),
    ):
        assert advice.on("sasl", error, error.reason, "broker", connection.Settings(sasl=sasl)) == hint


# -- what the cluster tells its clients


@on_loop()
def test_an_advertised_address_that_cannot_be_reached():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.brokers[1].advertised = "nowhere.invalid", 9092
        document, text = yield doctor(cluster.addresses[:1])
        assert [finding["ok"] for finding in document["brokers"]] == [True, False]
        assert "nowhere.invalid:9092 (broker 2): cannot resolve the hostname" in text
        assert advice.ADVERTISED % 2 in text


@on_loop()
def test_address_map_replaces_advertised_address():
    with ScriptedBroker() as broker, ScriptedBroker() as stopped:
        stopped.down()
        broker.advertised = stopped.host, stopped.port
        document, text = yield doctor([broker.address], "--address-map", "%s=%s" % (stopped.address, broker.address))
        assert document["ok"], text


@pytest.mark.parametrize("source", ["variable", "ini", "properties"])
@on_loop()
def test_encrypted_key_in_home_directory(source, authority, ini, monkeypatch, tmpdir):
    home, name = os.path.split(authority.issue("encrypted", password=PASSWORD.encode("utf-8")))
    monkeypatch.setenv("HOME", home)
    arguments = ["--ca", authority.path]
    if source == "variable":
        monkeypatch.setenv(options.KEY_PASSWORD, PASSWORD)
        arguments += ["--cert", "~/" + name]
    elif source == "ini":
        ini.write('[DEFAULT]\ncert = "~/%s"\nkey-password = %s\n' % (name, PASSWORD))
    else:
        text = "security.protocol=SSL\nssl.certificate.location=~/%s\nssl.key.password=%s\n"
        tmpdir.join("client.properties").write(text % (name, PASSWORD))
        arguments += ["--command-config", str(tmpdir.join("client.properties"))]
    with secured(authority.issue("server"), clients=authority) as broker:
        broker.advertised = "localhost", broker.port
        document, text = yield doctor(["localhost:%d" % broker.port], *arguments)
        assert document["ok"], text


def test_an_advertised_address_that_is_everybodys_own():
    assert "own machine" in advice.on_advertised(1, "localhost", ["kafka.example"])
    assert advice.on_advertised(1, "localhost", ["localhost"]) == advice.ADVERTISED % 1


@on_loop()
def test_brokers_that_are_advertised_at_one_address():
    with ScriptedCluster(brokers=2) as cluster:
        first, second = cluster.brokers
        second.advertised = first.host, first.port
        document, text = yield doctor([first.address])
        assert not document["ok"]
        assert "2 brokers advertise" in text and advice.SHARED in text


@on_loop()
def test_brokers_of_different_clusters():
    with ScriptedCluster() as one, ScriptedCluster() as other:
        other.brokers[0].on("metadata", lambda call: _renamed(other.brokers[0].usual(call)))
        document, text = yield doctor(one.addresses + other.addresses)
        assert [finding["ok"] for finding in document["bootstrap"]] == [True, False]
        assert "belongs to cluster another" in text


def _renamed(response):
    response.cluster_id = u"another\x1b[2J"
    return response


@on_loop()
def test_a_broker_that_knows_no_brokers():
    with ScriptedBroker() as broker:
        broker.on("metadata", lambda call: _emptied(broker.usual(call)))
        document, text = yield doctor([broker.address])
        assert not document["ok"] and "no brokers" in text


def _emptied(response):
    response.brokers = []
    return response


@on_loop()
def test_a_broker_cannot_write_to_the_terminal_as_it_likes():
    with ScriptedCluster() as one, ScriptedCluster() as other:
        other.brokers[0].on("metadata", lambda call: _renamed(other.brokers[0].usual(call)))
        _, text = yield doctor(one.addresses + other.addresses)
        assert "another?[2J" in text and "\x1b" not in text


# -- the command


@pytest.mark.embedded
def test_the_command(capsys):
    with embedded_cluster(2) as cluster, embedded_cluster() as stopped:
        stopped.broker_down()
        assert cli.main(["doctor", "--brokers", cluster.bootstrap]) == 0
        assert "All brokers are usable.\n" in capsys.readouterr()[0]
        assert cli.main(["doctor", "--brokers", stopped.bootstrap + "," + cluster.brokers[0], "--json"]) == 1
        document = json.loads(capsys.readouterr()[0])
        assert [finding["ok"] for finding in document["bootstrap"]] == [False, True]
        assert [finding["ok"] for finding in document["brokers"]] == [True, True]


@pytest.mark.embedded
def test_the_process():
    with embedded_cluster() as cluster:
        command = [sys.executable, "-m", "kiel", "doctor", "--brokers", cluster.bootstrap]
        text = subprocess.check_output(command, stderr=subprocess.STDOUT, env=dict(os.environ, PYTHONPATH=ROOT))
        assert b"All brokers are usable.\n" in text


@pytest.mark.parametrize(
    "arguments, hint",
    [
        (["--brokers", "a:b"], "--brokers"),
        (["--brokers", "a", "--ca", "/nowhere.pem"], "/nowhere.pem"),
        (["--brokers", "a", "--username", "clerk"], "--sasl-mechanism"),
        (["--brokers", "a", "--sasl-mechanism", "PLAIN"], "--username"),
        (["--brokers", "a", "--timeout-ms", "0"], "--timeout-ms"),
    ],
)
def test_options_that_cannot_be(arguments, hint, capsys):
    assert cli.main(["doctor"] + arguments) == 1
    out, err = capsys.readouterr()
    assert out == "" and hint in err


def test_a_password_is_asked_for_only_on_a_terminal(monkeypatch, capsys):
    monkeypatch.delenv(options.PASSWORD)
    assert cli.main(["doctor", "--brokers", "a", "--sasl-mechanism", "PLAIN", "--username", "clerk"]) == 1
    assert "set the environment variable KIEL_PASSWORD" in capsys.readouterr()[1]
