"""Identifies the coroutine or thread that produces a record, so that its own flush() can report the failure.

Each task, thread and call of a ``gen.coroutine`` has its own context, which begins as a copy of its parent's. The value
of a context variable may therefore be inherited. A Token is not: only the context that created it can use it.
"""

import contextvars

lazy from kiel.producing.unseen_failures import FailureCount, UnseenFailures

# A callback that reschedules itself has ever more ancestors.
MAX_ANCESTORS = 8


class HelperCounts:
    """The failures that one Origin shares with its helpers.

    A coroutine may leave producing or flushing to a helper, which is another Origin. ``from_helpers`` has the counts of
    its descendants, for its next flush. ``for_helpers`` has those and its own, for the next flush of a descendant.
    """

    __slots__ = ("for_helpers", "from_helpers")

    def __init__(self) -> None:
        self.from_helpers: dict[FailureCount, UnseenFailures] = {}
        self.for_helpers: dict[FailureCount, UnseenFailures] = {}


class Origin:
    """A coroutine or thread that has produced, flushed or consumed. ``failures`` has its counts by producer.

    ``ancestors`` are the HelperCounts of the Origins that started it, the nearest first. An Origin refers to no other,
    because each would keep all earlier ones alive.
    """

    __slots__ = ("ancestors", "failures", "helpers")

    def __init__(self, parent: Origin | None) -> None:
        self.ancestors: tuple[HelperCounts, ...] = (parent.helpers, *parent.ancestors)[:MAX_ANCESTORS] if parent else ()
        self.failures: dict[UnseenFailures, FailureCount] = {}
        self.helpers: HelperCounts = HelperCounts()


class _Claim:
    """Ties an Origin to one context. The Origin has no Token, so that a record's Future keeps no context alive."""

    __slots__ = ("origin", "token")

    def __init__(self, parent: Origin | None) -> None:
        self.origin = Origin(parent)
        self.token = _probe.set(None)


_claim: contextvars.ContextVar[_Claim | None] = contextvars.ContextVar("kiel.origin", default=None)
_probe: contextvars.ContextVar[None] = contextvars.ContextVar("kiel.origin_probe")
# Every produce() calls these, and a method lookup is a measurable part of that.
_get_claim, _set_probe, _reset_probe = _claim.get, _probe.set, _probe.reset


def current() -> Origin:
    """Return the caller's Origin."""
    claim = _get_claim()
    if claim is not None:
        try:
            _reset_probe(claim.token)
        except ValueError, RuntimeError:  # The Token belongs to another context, which may be using it in its thread.
            pass
        else:
            claim.token = _set_probe(None)
            return claim.origin
    # Resetting a variable to the value that it has is much faster than removing it.
    _probe.set(None)
    claim = _Claim(None if claim is None else claim.origin)
    _claim.set(claim)
    return claim.origin
