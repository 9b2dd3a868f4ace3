"""One function classifies a handler's exception, however it is wrapped."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.handlers.failures.error_classifier import ORDINARY, OUTAGE, PERMANENT, ErrorClassifier, Verdict
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders
from tests.support.waiting import until

classify = ErrorClassifier(dont_retry=KeyError, outage_errors=ConnectionError).classify

MEANINGS = [
    (lambda: kiel.Retry(after_ms=2000), Verdict(ORDINARY, 2.0)),
    (lambda: kiel.Reject("no total"), Verdict(PERMANENT)),
    (KeyError, Verdict(PERMANENT)),
    (ConnectionRefusedError, Verdict(OUTAGE)),
    (ValueError, Verdict(ORDINARY)),
]


def caught(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        return error
    raise AssertionError("nothing was raised")


def throw(error):
    raise error


def with_cause(inner, outer=None):
    raise (outer or RuntimeError("wrapped")) from inner


def in_except_block(inner):
    try:
        throw(inner)
    except Exception:
        raise RuntimeError("wrapped")


def in_context_manager(inner):
    @contextlib.contextmanager
    def translated():
        try:
            yield
        except Exception:
            raise RuntimeError("wrapped")

    with translated():
        throw(inner)


def as_argument(inner):
    raise RuntimeError(inner) from None


def in_group(inner):
    raise ExceptionGroup("tasks", [ValueError("sibling"), inner])


def twice(inner):
    with_cause(caught(as_argument, inner))


@pytest.mark.parametrize("wrap", [throw, with_cause, as_argument, in_group, twice])
@pytest.mark.parametrize("make, verdict", MEANINGS)
def test_wrapping_does_not_change_the_verdict(wrap, make, verdict):
    assert classify(caught(wrap, make())) == verdict


@pytest.mark.parametrize("chain", [in_except_block, in_context_manager])
@pytest.mark.parametrize("make, verdict", MEANINGS)
def test_implicit_chaining_keeps_every_verdict_except_permanent(chain, make, verdict):
    expected = Verdict(ORDINARY) if verdict.kind == PERMANENT else verdict
    assert classify(caught(chain, make())) == expected
    assert classify(caught(with_cause, caught(chain, make()))) == expected
    assert classify(caught(chain, caught(with_cause, make()))) == expected


@pytest.mark.parametrize(
    "outer, inner, verdict",
    [
        (kiel.Reject("gone for good"), ConnectionError(), Verdict(PERMANENT)),
        (KeyError(), ConnectionError(), Verdict(PERMANENT)),
        (KeyError(), kiel.Retry(after_ms=5), Verdict(PERMANENT)),
        (ConnectionError(), KeyError(), Verdict(OUTAGE)),
        (kiel.Retry(after_ms=1000), KeyError(), Verdict(ORDINARY, 1.0)),
        (kiel.Retry(after_ms=1000), ConnectionError(), Verdict(OUTAGE, 1.0)),
    ],
)
def test_outer_error_decides_between_two_meanings(outer, inner, verdict):
    assert classify(caught(with_cause, inner, outer)) == verdict


@pytest.mark.parametrize("handled, kind", [(KeyError("not cached"), ORDINARY), (ConnectionError(), OUTAGE)])
def test_failure_of_a_fallback_is_never_permanent_because_of_the_handled_error(handled, kind):
    def handler():
        try:
            throw(handled)
        except Exception:
            throw(RuntimeError("HTTP 500"))

    assert classify(caught(handler)).kind == kind


def test_raise_from_none_hides_an_outage():
    def handler():
        try:
            throw(ConnectionError())
        except ConnectionError:
            raise ValueError("the customer's server is gone") from None

    assert classify(caught(handler)).kind == ORDINARY


def test_retry_is_more_specific_than_dont_retry_exception():
    assert ErrorClassifier(Exception, ()).classify(kiel.Retry(after_ms=500)) == Verdict(ORDINARY, 0.5)


def test_cyclic_and_long_chains_end():
    first = ValueError()
    last = first
    for _ in range(5000):
        last = caught(with_cause, last)
    first.__cause__ = last
    assert classify(last) == Verdict(ORDINARY)


@pytest.mark.embedded
@pytest.mark.parametrize("is_listed", [False, True])
def test_timeout_is_an_outage_only_if_handler_timeout_error_is_listed(orders, logbook, is_listed):
    async def scenario():
        await produce_orders(orders, 1)
        consumer = member(orders)
        listed = (TimeoutError, kiel.HandlerTimeoutError) if is_listed else TimeoutError
        options = dict(SHORT_BACKOFF, handler_timeout_ms=10, max_attempts=1, outage_errors=listed)
        processing = consumer.process(lambda record: asyncio.sleep(60), **options)
        events = []
        await until(lambda: events.append(consumer.health()["processing"]["events"]) or sum(events[-1].values()) > 1)
        await consumer.close()
        await processing
        assert len(await dead_letters(orders)) == (not is_listed)

    asyncio.run(scenario())
    logbook.expect("HandlerTimeoutError")
    logbook.allow("cancelling")
