"""Keeps a recurring condition from flooding the log."""

import collections
import logging

from kiel import clock

if False:  # Python 2.7 has no typing module.
    from typing import Any, Hashable, Iterable, List, Optional, Set, Tuple  # noqa: F401

# The usual `per_seconds` of a condition that can recur with every record or request
INTERVAL_SECONDS = 10.0

# A delay gets a warning after this long. A leader election or one step of a rolling restart takes less.
WARN_AFTER_SECONDS = 5.0

# With an interval, keys may be unbounded, such as error messages. The oldest are forgotten.
MAX_KEYS = 1000


class LogOnce(object):
    """Writes each message to `logger` once per key, or once `per_seconds` with a count of the suppressed ones.

    Pass ``key=`` to log once per topic, broker or the like. The default key is the message's format string.
    """

    def __init__(self, logger, per_seconds=None):
        # type: (logging.Logger, Optional[float]) -> None
        self._logger = logger
        self._seconds = per_seconds
        # {key: [when it may be logged again or None, suppressed occurrences]}
        self._keys = collections.OrderedDict()  # type: collections.OrderedDict[Hashable, List[Any]]

    def __contains__(self, key):
        # type: (Hashable) -> bool
        """Whether `key` is suppressed now."""
        state = self._keys.get(key)
        return state is not None and (state[0] is None or clock.now() < state[0])

    def admit(self, key, count=1):
        # type: (Hashable, int) -> Optional[int]
        """Note `count` occurrences. Return None to suppress them, or else the number suppressed since the last log."""
        if key in self:
            self._keys[key][1] += count
            return None
        _, suppressed = self._keys.pop(key, (None, 0))
        self._keys[key] = [None if self._seconds is None else clock.now() + self._seconds, 0]
        if self._seconds is not None and len(self._keys) > MAX_KEYS:
            self._keys.popitem(last=False)
        return int(suppressed)

    def log(self, level, message, *args, **options):
        # type: (int, str, *Any, **Any) -> bool
        """Like ``Logger.log``, unless the key is suppressed. Returns whether it logged."""
        suppressed = self.admit(options.pop("key", message))
        if suppressed is not None:
            suffix = " (%d similar warnings were suppressed)" % suppressed if suppressed else ""
            self._logger.log(level, message + suffix, *args, **options)
        return suppressed is not None

    def warning(self, message, *args, **options):
        # type: (str, *Any, **Any) -> bool
        return self.log(logging.WARNING, message, *args, **options)

    def exception(self, message, *args, **options):
        # type: (str, *Any, **Any) -> None
        """Log an error with the traceback of the exception that is being handled."""
        self.log(logging.ERROR, message, *args, exc_info=True, **options)

    def take_suppressed(self):
        # type: () -> List[Tuple[Any, int]]
        """Return (key, count) for the occurrences that no message has reported, and reset those counts."""
        found = [(key, state[1]) for key, state in self._keys.items() if state[1]]
        for key, _ in found:
            self._keys[key][1] = 0
        return found

    def discard(self, key):
        # type: (Hashable) -> None
        """Log `key` again the next time, because its condition has ended."""
        self._keys.pop(key, None)

    def retain(self, keys):
        # type: (Iterable[Hashable]) -> None
        """Discard all other keys."""
        for key in set(self._keys).difference(keys):
            self.discard(key)


_reported_mistakes = set()  # type: Set[str]


def warn_of_mistake(logger, message, *args):
    # type: (logging.Logger, str, *Any) -> None
    """Warn about an argument that is probably not what was meant. It may be, so each `message` is logged once."""
    if message not in _reported_mistakes:
        _reported_mistakes.add(message)
        logger.warning(message + " (further cases are not logged)", *args)
