"""Per-record work on keys, values and headers, in pure Python. ``contents.pxi`` has the same functions, compiled."""

from collections.abc import Callable, Iterable
from typing import Any

lazy from kiel.protocol.records.record_interface import Record


def convert(
    function: Callable[[Any], Any],
    values: Iterable[Any],
    is_obstacle: Callable[[Any], bool],
    clock: Callable[[], float],
    slice_end: float,
) -> tuple[list[Any], Any]:
    """Apply `function` to the values other than None, in order, until `slice_end` or an obstacle.

    Returns (results, obstacle or None). An obstacle is an exception that `function` raised, or a result for which
    `is_obstacle` is true. That test may depend only on the result's type.
    """
    results: list[Any] = []
    checked: type = dict
    try:
        for value in values:
            if value is not None:
                value = function(value)
                # Consecutive values nearly always have the same type, so most records cost one comparison.
                if type(value) is not checked:
                    if is_obstacle(value):
                        return results, value
                    checked = type(value)
            results.append(value)
            if clock() >= slice_end:
                break
    except BaseException as error:  # the caller needs the results before a CancelledError too
        return results, error
    return results, None


def with_content(raw: Record, key: Any, value: Any) -> Record:
    """Return a copy of a Record or ShareRecord with another key and value, and its own list of headers."""
    return raw._make(raw[:5] + (key, value, list(raw.headers)) + raw[8:])


def content_size(raw: Record) -> int:
    """Return the bytes in a raw record's key, value, header names and header values."""
    size = len(raw.key or b"") + len(raw.value or b"")
    for name, value in raw.headers:
        size += len(name.encode("utf-8")) + len(value or b"")
    return size
