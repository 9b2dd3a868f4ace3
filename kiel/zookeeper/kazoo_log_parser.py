"""Extracts from kazoo's log messages the facts that its API does not expose."""

import logging
import re

if False:  # Python 2.7 has no typing module.
    from typing import Any, Optional, Tuple  # noqa: F401

SESSION_TIMEOUT = "negotiated session timeout"


class KazooLogParser(logging.LoggerAdapter):  # type: ignore[type-arg]  # generic at run time from Python 3.11
    """The logger of one KazooClient. It runs on kazoo's threads, so an unexpected message must not raise.

    ``session_seconds`` is the session timeout that ZooKeeper negotiated, or None if no message has reported it.
    ``refusals`` counts the consecutive connection attempts that were refused.
    """

    session_seconds = None  # type: Optional[float]
    refusals = 0

    def log(self, level, text, *arguments, **options):  # type: ignore[override]
        # type: (int, object, *Any, **Any) -> None
        template = text if isinstance(text, str) else ""
        if SESSION_TIMEOUT in template:
            found = re.search(SESSION_TIMEOUT + r": (\d+)$", _format(template, arguments), re.MULTILINE)
            self.session_seconds = int(found.group(1)) / 1000.0 if found else None
        if level >= logging.WARNING:
            is_refusal = template.startswith("Connection dropped") and "refused" in _format(template, arguments)
            self.refusals = self.refusals + 1 if is_refusal else 0
        self.logger.log(level, text, *arguments, **options)

    def warning(self, text, *arguments, **options):  # type: ignore[override]
        # type: (object, *Any, **Any) -> None
        """Python 2.7's LoggerAdapter would bypass ``log``."""
        self.log(logging.WARNING, text, *arguments, **options)


def _format(template, arguments):
    # type: (str, Tuple[Any, ...]) -> str
    try:
        return template % arguments
    except (TypeError, ValueError):  # The log handler reports a malformed message.
        return template
