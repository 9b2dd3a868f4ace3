"""LogOnce, which keeps a recurring condition from flooding the log."""

import logging

import pytest

from kiel.log_once import LogOnce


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
