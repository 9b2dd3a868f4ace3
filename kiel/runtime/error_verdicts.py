"""Judges the exception of a handler or a deserializer, however a library or the application has wrapped it."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from kiel.exc import KielError, Retry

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


def judge(error: BaseException, own_kind: Callable[[BaseException], int], follows_context: bool = True) -> Verdict:
    """Return the verdict of the outermost error that is permanent or an outage, or else an ordinary one.

    `own_kind` judges one error without those that it wraps. Python also chains an error to the one that was being
    handled when it occurred. In ``except KeyError: fetch()``, the KeyError is not why the fetch failed, so it never
    fails the record permanently. With `follows_context`, an outage there still counts, because a rollback or a
    fallback typically fails for the same reason.
    """
    seen: set[int] = set()

    def search(error: BaseException, may_be_permanent: bool) -> Verdict:
        seen.add(id(error))
        kind = own_kind(error)
        if kind == PERMANENT and not grouped_errors(error):
            return Verdict(PERMANENT if may_be_permanent else ORDINARY)
        after = 0.0
        if isinstance(error, Retry):
            after = error.after_ms / 1000.0
            may_be_permanent = False
        for inner, is_wrapped in _inner_errors(error):
            if (is_wrapped or follows_context) and id(inner) not in seen and len(seen) < MAX_ERRORS:
                verdict = search(inner, may_be_permanent and is_wrapped)
                kind = max(kind, verdict.kind)
                after = max(after, verdict.after)
        return Verdict(kind if may_be_permanent or kind == OUTAGE else ORDINARY, after)

    return search(error, True)


def grouped_errors(error: BaseException) -> Sequence[BaseException]:
    """Return the errors of an exception group, and none for any other error."""
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def _inner_errors(error: BaseException) -> Iterator[tuple[BaseException, bool]]:
    """Yield (inner error, whether `error` wraps it explicitly)."""
    kiel_cause = getattr(error, "cause", None) if isinstance(error, KielError) else None
    for each in (*grouped_errors(error), error.__cause__, kiel_cause, *error.args):
        if isinstance(each, BaseException):
            yield each, True
    if error.__context__ is not None and not error.__suppress_context__:
        yield error.__context__, False
