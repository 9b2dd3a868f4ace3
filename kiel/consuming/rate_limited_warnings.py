"""Rate-limits a warning that could otherwise be logged for every record."""

from kiel import clock

if False:  # Python 2.7 has no typing module.
    import logging  # noqa: F401
    from typing import Callable, Dict, Tuple  # noqa: F401

INTERVAL_SECONDS = 10.0


class RateLimitedWarnings(object):
    """Logs one kind of warning at most once per topic and interval, and counts the rest."""

    def __init__(self, log, now=clock.now):
        # type: (logging.Logger, Callable[[], float]) -> None
        self._log = log
        self._now = now
        self._topics = {}  # type: Dict[str, Tuple[float, int]]  # {topic: (quiet until, warnings suppressed)}

    def warn(self, topic, message, *args):
        # type: (str, str, *object) -> bool
        """Log the warning or count it. Returns whether it was logged."""
        now = self._now()
        quiet_until, suppressed = self._topics.get(topic, (now, 0))
        if now < quiet_until:
            self._topics[topic] = quiet_until, suppressed + 1
            return False
        self._topics[topic] = now + INTERVAL_SECONDS, 0
        if suppressed:
            message += " (%d similar warnings for this topic were suppressed)" % suppressed
        self._log.warning(message, *args)
        return True

    def forget(self, topic):
        # type: (str) -> None
        self._topics.pop(topic, None)
