"""Names the class of a failure, to which a range skip is limited. Members and the command compare these names."""

from kiel.exc import DeserializationError
from kiel.runtime.error_verdicts import grouped_errors

# Two tokens with this much, in hexadecimal, fit in a report's commit metadata beside its offsets.
MAX_BYTES = 150

# Causes can form a cycle.
MAX_DEPTH = 5


def name(error: BaseException) -> str:
    """Return a name such as "KeyError" or "app.StoreError from sqlite3.OperationalError".

    It includes the explicit causes, because one wrapper may stand for both a bad record and an outage.
    """
    return _name(error, MAX_DEPTH).encode(errors="replace")[:MAX_BYTES].decode(errors="ignore")


def _name(error: BaseException, depth: int) -> str:
    kind = type(error)
    own = kind.__qualname__ if kind.__module__ == "builtins" else "%s.%s" % (kind.__module__, kind.__qualname__)
    if depth == 0:
        return own
    if isinstance(error, DeserializationError) and isinstance(error.cause, BaseException):
        return _name(error.cause, depth - 1)
    if grouped_errors(error):
        return " and ".join(sorted({_name(each, depth - 1) for each in grouped_errors(error)}))
    if error.__cause__ is not None:
        return "%s from %s" % (own, _name(error.__cause__, depth - 1))
    return own
