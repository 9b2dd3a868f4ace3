"""Applies a deserializer to a batch's values. ``compiled.pyx`` includes this file, so it must be valid Cython too."""

from collections.abc import Callable, Iterable
from typing import Any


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
            # With these annotations, Cython compares two C doubles.
            now: float = clock()
            if now >= slice_end:
                break
    except BaseException as error:  # the caller needs the results before a CancelledError too
        return results, error
    return results, None
