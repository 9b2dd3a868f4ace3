"""Keeps a recurring condition from flooding the log."""

import collections
import logging
from collections.abc import Hashable, Iterable
from typing import Any

from kiel.runtime import clock

# The usual `per_seconds` of a condition that can recur with every record or request
INTERVAL_SECONDS = 10.0

# A delay gets a warning after this long. A leader election or one step of a rolling restart takes less.
WARN_AFTER_SECONDS = 5.0

# With an interval, keys may be unbounded, such as error messages. The oldest are forgotten.
MAX_KEYS = 1000


class LogOnce:
    """Writes each message to `logger` once per key, or once `per_seconds` with a count of the suppressed ones.

    Pass ``key=`` to log once per topic, broker or the like. The default key is the message's format string.
    """

    def __init__(self, logger: logging.Logger, per_seconds: float | None = None) -> None:
        self._logger = logger
        self._seconds = per_seconds
        # {key: [when it may be logged again or None, suppressed occurrences]}
        self._keys: collections.OrderedDict[Hashable, list[Any]] = collections.OrderedDict()

    def __contains__(self, key: Hashable) -> bool:
        """Whether `key` is suppressed now."""
        state = self._keys.get(key)
        return state is not None and (state[0] is None or clock.now() < state[0])

    def admit(self, key: Hashable, count: int = 1) -> int | None:
        """Note `count` occurrences. Return None to suppress them, or else the number suppressed since the last log."""
        if key in self:
            self._keys[key][1] += count
            return None
        _, suppressed = self._keys.pop(key, (None, 0))
        self._keys[key] = [None if self._seconds is None else clock.now() + self._seconds, 0]
        if self._seconds is not None and len(self._keys) > MAX_KEYS:
            self._keys.popitem(last=False)
        return int(suppressed)

    def log(self, level: int, message: str, *args: Any, **options: Any) -> bool:
        """Like ``Logger.log``, unless the key is suppressed. Returns whether it logged."""
        suppressed = self.admit(options.pop("key", message))
        if suppressed is not None:
            suffix = " (%d similar warnings were suppressed)" % suppressed if suppressed else ""
            self._logger.log(level, message + suffix, *args, **options)
        return suppressed is not None

    def warning(self, message: str, *args: Any, **options: Any) -> bool:
        return self.log(logging.WARNING, message, *args, **options)

    def exception(self, message: str, *args: Any, **options: Any) -> None:
        """Log an error with the traceback of the exception that is being handled."""
        self.log(logging.ERROR, message, *args, exc_info=True, **options)

    def take_suppressed(self) -> list[tuple[Any, int]]:
        """Return (key, count) for the occurrences that no message has reported, and reset those counts."""
        found = [(key, state[1]) for key, state in self._keys.items() if state[1]]
        for key, _ in found:
            self._keys[key][1] = 0
        return found

    def discard(self, key: Hashable) -> None:
        """Log `key` again the next time, because its condition has ended."""
        self._keys.pop(key, None)

    def retain(self, keys: Iterable[Hashable]) -> None:
        """Discard all other keys."""
        for key in set(self._keys).difference(keys):
            self.discard(key)


_reported_mistakes: set[str] = set()


def warn_of_mistake(logger: logging.Logger, message: str, *args: Any) -> None:
    """Warn about an argument that is probably not what was meant. It may be, so each `message` is logged once."""
    if message not in _reported_mistakes:
        _reported_mistakes.add(message)
        logger.warning(message + " (further cases are not logged)", *args)
