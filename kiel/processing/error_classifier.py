"""Decides what a handler's exception means for its record, however a library or the handler has wrapped it."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from kiel.exc import ConfigurationError, DeserializationError, KielError, Reject, Retry
from kiel.processing.callback_results import ChildInterruptedError

# The kinds of Verdict, in ascending precedence among the errors that one exception wraps
ORDINARY = 0  # it uses an attempt
PERMANENT = 1  # the record is not retried
OUTAGE = 2  # it uses no attempt

# The search of one exception stops after this many errors, well before Python's recursion limit.
MAX_ERRORS = 200


class Verdict(NamedTuple):
    """``after`` is the minimum delay that a Retry requests, in seconds."""

    kind: int
    after: float = 0.0


class ErrorClassifier:
    """Raises ConfigurationError if `dont_retry` or `outage_errors` is invalid."""

    def __init__(self, dont_retry: object, outage_errors: object) -> None:
        self._permanent = (Reject, DeserializationError, *_error_classes("dont_retry", dont_retry))
        self._outages = _error_classes("outage_errors", outage_errors) + (ChildInterruptedError,)
        both = [each.__name__ for each in self._outages if each in self._permanent]
        if both:
            text = "%s is non-retriable (by default, or through dont_retry), so it cannot also be in outage_errors"
            raise ConfigurationError(text % both[0])

    def classify(self, error: BaseException) -> Verdict:
        """Return the verdict of the outermost error that is permanent or an outage, or else an ordinary one."""
        return self._classify(error, True, set())

    def _classify(self, error: BaseException, may_be_permanent: bool, seen: set[int]) -> Verdict:
        seen.add(id(error))
        kind = self._own_kind(error)
        if kind == PERMANENT and not grouped_errors(error):
            return Verdict(PERMANENT if may_be_permanent else ORDINARY)
        after = 0.0
        if isinstance(error, Retry):
            after = error.after_ms / 1000.0
            may_be_permanent = False
        for inner, is_wrapped in _inner_errors(error):
            if id(inner) not in seen and len(seen) < MAX_ERRORS:
                verdict = self._classify(inner, may_be_permanent and is_wrapped, seen)
                kind = max(kind, verdict.kind)
                after = max(after, verdict.after)
        return Verdict(kind if may_be_permanent or kind == OUTAGE else ORDINARY, after)

    def _own_kind(self, error: BaseException) -> int:
        """Of two listed classes that match, the more specific one applies."""
        permanent = [each for each in self._permanent if isinstance(error, each)]
        for outage in self._outages:
            if isinstance(error, outage) and not any(issubclass(each, outage) for each in permanent):
                return OUTAGE
        if isinstance(error, Retry):
            permanent = [each for each in permanent if issubclass(each, Retry)]
        return PERMANENT if permanent else ORDINARY


def grouped_errors(error: BaseException) -> Sequence[BaseException]:
    """Return the errors of an exception group, and none for any other error."""
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def _inner_errors(error: BaseException) -> Iterator[tuple[BaseException, bool]]:
    """Yield (inner error, whether `error` wraps it explicitly).

    Python also chains an error to the one that was being handled when it occurred. In ``except KeyError: fetch()``,
    the KeyError is not why the fetch failed, so it must not fail the record permanently. An outage still counts,
    because a rollback or a fallback typically fails for the same reason.
    """
    kiel_cause = getattr(error, "cause", None) if isinstance(error, KielError) else None
    for each in (*grouped_errors(error), error.__cause__, kiel_cause, *error.args):
        if isinstance(each, BaseException):
            yield each, True
    if error.__context__ is not None and not error.__suppress_context__:
        yield error.__context__, False


def _error_classes(name: str, given: Any) -> tuple[type[Exception], ...]:
    classes = tuple(given) if isinstance(given, (tuple, list)) else (given,)
    if not all(isinstance(each, type) and issubclass(each, Exception) for each in classes):
        raise ConfigurationError("%s must be an exception class, or a tuple or list of them" % name)
    return classes
