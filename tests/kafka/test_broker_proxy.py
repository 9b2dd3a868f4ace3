"""Clients and the doctor reach a real secured broker through microsocks and tinyproxy."""

import uuid

import pytest

import kiel
from kiel.cli import advice
from tests.kafka.microsocks import Microsocks
from tests.support import secrets
from tests.support.clients import REAL_BROKER_TIMEOUTS
from tests.support.consulting import doctor
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.secrets import PASSWORD, WRONG_PASSWORD
from tests.support.secured import ONLY_LATEST, mechanism_of
from tests.support.tinyproxy import Tinyproxy
from tests.support.waiting import failure, until

pytestmark = [pytest.mark.slow, ONLY_LATEST]


@pytest.fixture(params=["socks5", "http"])
def proxy(request, secured_kafka, refusing_address):
    security = secured_kafka.security
    targets = security.brokers("SASL_SSL") + security.brokers("ELSEWHERE") + [refusing_address]
    if request.param == "socks5":
        server = Microsocks(PASSWORD)
    else:
        server = Tinyproxy(["//" + each for each in targets], PASSWORD)
    with server:
        yield server


@on_loop(timeout=110)
def test_group_with_tls_and_scram_survives_a_restart_of_the_proxy(secured_kafka, proxy, logbook):
    topic = uuid.uuid4().hex
    secured_kafka.create_topic(topic, partitions=2)
    options = secured_kafka.security.options("SASL_SSL", mechanism_of("SCRAM-SHA-512"))
    options.update(proxy=proxy.url)
    producer = kiel.Producer(**options)
    group = dict(REAL_BROKER_TIMEOUTS, group=topic, topics=[topic], auto_offset_reset="earliest", **options)
    members = [kiel.ManagedConsumer(**group) for _ in "ab"]
    yield [each.connect() for each in [producer] + members]
    apps = [App(each, topic) for each in members]
    yield until(lambda: all(len(each.allocation.get(topic, ())) == 1 for each in members), 60)
    yield [producer.produce(topic, number, partition=number % 2) for number in range(100)]
    proxy.kill()
    sending = [producer.produce(topic, number, partition=number % 2) for number in range(100, 200)]
    assert "is unreachable" in str((yield failure(kiel.Producer(**options).connect())))
    assert not any(each.done() for each in sending)
    proxy.start()
    yield sending
    yield until(lambda: sum(len(app.values) for app in apps) >= 200, 60)
    yield [producer.close()] + [app.stop() for app in apps]
    assert sorted(app.values for app in apps) == [list(range(0, 200, 2)), list(range(1, 200, 2))]
    logbook.allow("is unreachable")
    # The proxy can die during a handshake.
    logbook.allow("no broker could be reached")
    logbook.allow_tls_failures()


@on_loop(timeout=60)
def test_tls_verifies_the_broker_name(secured_kafka, proxy, logbook):
    error = yield failure(kiel.Producer(proxy=proxy.url, **secured_kafka.security.options("ELSEWHERE")).connect())
    assert "certificate is not valid for" in str(error)
    logbook.expect("no broker could be reached")
    logbook.allow_tls_failures()


@on_loop(timeout=60)
def test_doctor_distinguishes_the_failures(proxy, refusing_address):
    cases = {
        proxy.url: advice.BEHIND_PROXY,
        proxy.url.replace(PASSWORD, WRONG_PASSWORD): advice.PROXY_CREDENTIALS,
        proxy.url.replace("ann:%s@" % PASSWORD, ""): advice.PROXY_CREDENTIALS,
        "%s@%s" % (proxy.url.split("@")[0], refusing_address): advice.PROXY_ITSELF,
    }
    for url, expected in cases.items():
        document, text = yield doctor([refusing_address], "--proxy", url)
        assert expected in text
        assert not secrets.found_in(text, repr(document))
