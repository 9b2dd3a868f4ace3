"""kiel's dependencies on kazoo's internals: each is checked against the installed kazoo, and has a safe fallback."""

import logging

import pytest

from kiel.zookeeper import bridge, link
from kiel.zookeeper.bridge import Bridge
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.zookeeper.test_allocator import SOON, joined, stop


def ignore(*_):
    pass


@pytest.fixture
def log():
    logger = logging.Logger("kazoo.example")
    logger.addHandler(logging.NullHandler())
    return bridge.KazooLogParser(logger, {})


@pytest.mark.slow
@on_loop()
def test_kazoo_logs_the_negotiated_session_timeout(zookeeper):
    timeouts = []
    bridge = Bridge(zookeeper.address, 90, {}, lambda state, session_id, seconds: timeouts.append(seconds))
    bridge.start()
    yield until(lambda: timeouts, SOON)
    yield bridge.stop()
    assert timeouts[0] == 60  # the test server's maxSessionTimeout


@pytest.mark.slow
@on_loop()
def test_unreported_session_timeout_falls_back_to_zookeepers_minimum(zookeeper, group, monkeypatch, logbook):
    monkeypatch.setattr(bridge, "SESSION_TIMEOUT", "a text that kazoo does not log")
    member = yield joined(zookeeper.address, group, session_timeout_ms=90000)
    assert member.allocator.link.session.timeout == link.MIN_SESSION_SECONDS
    yield until(lambda: member.numbers == [0, 1, 2, 3], SOON)
    yield stop(member)
    logbook.expect("does not report the negotiated session timeout")
    # A busy machine can stall for longer than that timeout.
    logbook.allow("ZooKeeper at")


@on_loop()
def test_kazoo_logs_refused_connections():
    bridge = Bridge("127.0.0.1:%d" % free_ports(1)[0], 2, {}, ignore)
    bridge.start()
    yield until(lambda: bridge.is_nobody_there, SOON)
    assert not bridge.has_given_up
    yield bridge.stop()


@on_loop()
def test_kazoo_exposes_that_it_has_stopped_reconnecting():
    bridge = Bridge("127.0.0.1:%d" % free_ports(1)[0], 2, {"connection_retry": {"max_tries": 1}}, ignore)
    bridge.start()
    yield until(lambda: bridge.has_given_up, SOON)
    yield bridge.stop()


def test_without_kazoos_connection_attribute_only_an_authentication_failure_counts_as_stopped():
    bridge = Bridge("127.0.0.1:%d" % free_ports(1)[0], 2, {}, ignore)
    del bridge._client._connection
    assert not bridge.has_given_up
    bridge.was_refused = True
    assert bridge.has_given_up


def test_session_timeout_is_found_whatever_the_order_of_the_log_arguments(log):
    log.log(5, "negotiated session timeout: %d\nsession_id: %r", 6000, 1)
    assert log.session_seconds == 6


@pytest.mark.parametrize(
    "message",
    [
        ("negotiated session timeout: %s", "six seconds"),
        ("negotiated session timeout: %s", 6.5),
        ("negotiated session timeout: %s s", 6),
        ("negotiated session timeout: %s %s", 6000),
        ("Connection dropped",),
        (ValueError("not a string"),),
    ],
    ids=repr,
)
def test_unexpected_log_message_reports_nothing_and_does_not_raise(log, message):
    log.warning(*message)
    assert (log.session_seconds, log.refusals) == (None, 0)


@on_loop()
def test_each_startup_error_is_a_warning_once(refusing_address, no_dns, caplog):
    caplog.set_level(logging.INFO, "kazoo")
    bridge = Bridge(refusing_address + ",misspelled.invalid:2181", 2, {}, ignore)
    bridge.start()
    yield until(lambda: caplog.text.count("Cannot resolve misspelled.invalid") >= 3)
    yield bridge.stop()
    assert "Connection dropped" in caplog.text
    assert bridge.connection_error_suffix[2:-1] in caplog.messages
    unresolved, refused = sorted(each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING)
    assert "misspelled.invalid" in unresolved
    assert "refused" in refused
