"""Decides what a handler's exception means for its record, given `dont_retry` and `outage_errors`.

The docstring of ``kiel.Reject`` has the rules for wrapped errors.
"""

from typing import Any

from kiel.exc import ConfigurationError, DeserializationError, Reject, Retry
from kiel.handlers.failures.callback_results import ChildInterruptedError
from kiel.runtime.error_verdicts import ORDINARY, OUTAGE, PERMANENT, Verdict, judge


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
        return judge(error, self._own_kind)

    def _own_kind(self, error: BaseException) -> int:
        """Of two listed classes that match, the more specific one applies."""
        permanent = [each for each in self._permanent if isinstance(error, each)]
        for outage in self._outages:
            if isinstance(error, outage) and not any(issubclass(each, outage) for each in permanent):
                return OUTAGE
        if isinstance(error, Retry):
            permanent = [each for each in permanent if issubclass(each, Retry)]
        return PERMANENT if permanent else ORDINARY


def _error_classes(name: str, given: Any) -> tuple[type[Exception], ...]:
    classes = tuple(given) if isinstance(given, (tuple, list)) else (given,)
    if not all(isinstance(each, type) and issubclass(each, Exception) for each in classes):
        raise ConfigurationError("%s must be an exception class, or a tuple or list of them" % name)
    return classes
