"""The values of `on_error` and `on_failure`, which mean the same in every way to consume."""

from collections.abc import Callable
from typing import Any

from kiel import settings

HOLD = "hold"
DEAD_LETTER = "dead-letter"
SKIP = "skip"
RAISE = "raise"

type FailureAction = str | Callable[..., Any]


def check(name: str, value: Any) -> FailureAction:
    """Return the value of the setting `name`, or raise ConfigurationError."""
    if not callable(value):
        settings.one_of(name, value, (HOLD, DEAD_LETTER, SKIP, RAISE), alternative="a callback")
    action: FailureAction = value
    return action


def without_dead_letters(name: str, obstacle: str) -> str:
    """Return the advice for a record that is held because `obstacle` rules out a dead letter."""
    return "No dead letter can be written, because %s; set %s to a callback that stores such records" % (obstacle, name)
