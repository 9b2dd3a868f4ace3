"""LogOnce, which keeps a recurring condition from flooding the log."""

import logging

import pytest

from kiel.runtime import clock
from kiel.runtime.log_once import MAX_KEYS, LogOnce


@pytest.fixture
def log_once(caplog):
    caplog.set_level(logging.INFO, "kiel.example")
    return LogOnce(logging.getLogger("kiel.example"))


def test_message_is_logged_once_whatever_its_arguments(log_once, caplog):
    for size in (1, 2):
        log_once.log(logging.INFO, "%d bytes", size)
        log_once.log(logging.INFO, "%d records", size)
    assert caplog.messages == ["1 bytes", "1 records"]


def test_message_with_keys_is_logged_once_per_key(log_once, caplog):
    for topic in "aba":
        log_once.log(logging.INFO, "topic %s", topic, key=topic)
    assert caplog.messages == ["topic a", "topic b"]
    assert "a" in log_once and "c" not in log_once


def test_discarded_and_unretained_keys_are_logged_again(log_once, caplog):
    for topic in "abc":
        log_once.log(logging.INFO, "first %s", topic, key=topic)
    log_once.discard("a")
    log_once.retain(["a", "b"])
    for topic in "abc":
        log_once.log(logging.INFO, "second %s", topic, key=topic)
    assert caplog.messages[3:] == ["second a", "second c"]


def test_exception_is_logged_once_with_its_traceback(log_once, caplog, logbook):
    for _ in range(2):
        try:
            raise ValueError("bad")
        except ValueError:
            log_once.exception("callback failed")
    assert [(record.levelno, record.exc_info[0]) for record in caplog.records] == [(logging.ERROR, ValueError)]
    logbook.expect("callback failed")


def test_interval_counts_suppressed_warnings_per_key(logbook, monkeypatch):
    now = [0]
    monkeypatch.setattr(clock, "now", lambda: now[0])
    log_once = LogOnce(logging.getLogger("kiel.example"), 10)
    assert [log_once.warning("invalid in %s", key, key=key) for key in "aaabb"] == [True, False, False, True, False]
    now[0] += 10
    log_once.warning("invalid in %s", "a", key="a")
    first, other, summary = logbook.expect("invalid in")
    assert (first, other) == ("invalid in a", "invalid in b") and "2 similar" in summary
    assert log_once.take_suppressed() == [("b", 1)] and log_once.take_suppressed() == []


def test_interval_remembers_a_bounded_number_of_keys():
    log_once = LogOnce(logging.getLogger("kiel.example"), 3600)
    for key in range(MAX_KEYS + 1):
        log_once.admit(key)
    assert 0 not in log_once and 1 in log_once
