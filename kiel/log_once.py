"""Logs a recurring condition only the first time that it occurs."""

import logging

if False:  # Python 2.7 has no typing module.
    from typing import Any, Hashable, Iterable, Set  # noqa: F401


class LogOnce(object):
    """Writes each message to `logger` once per key.

    Pass ``key=`` to log once per topic, broker or the like. The default key is the message's format string.
    """

    def __init__(self, logger):
        # type: (logging.Logger) -> None
        self._logger = logger
        self._keys = set()  # type: Set[Hashable]

    def __contains__(self, key):
        # type: (Hashable) -> bool
        return key in self._keys

    def log(self, level, message, *args, **options):
        # type: (int, str, *Any, **Any) -> None
        """Like ``Logger.log``, unless the key was already logged."""
        key = options.pop("key", message)
        if key not in self._keys:
            self._keys.add(key)
            self._logger.log(level, message, *args, **options)

    def warning(self, message, *args, **options):
        # type: (str, *Any, **Any) -> None
        self.log(logging.WARNING, message, *args, **options)

    def exception(self, message, *args, **options):
        # type: (str, *Any, **Any) -> None
        """Log an error with the traceback of the exception that is being handled."""
        self.log(logging.ERROR, message, *args, exc_info=True, **options)

    def discard(self, key):
        # type: (Hashable) -> None
        """Log `key` again the next time, because its condition has ended."""
        self._keys.discard(key)

    def retain(self, keys):
        # type: (Iterable[Hashable]) -> None
        """Discard all other keys."""
        self._keys.intersection_update(keys)
