"""Warns about records that wait for a topic that does not exist."""

import collections

from kiel import escaping
from kiel.log_once import INTERVAL_SECONDS, LogOnce
from kiel.producing.producer_buffer import list_topics

if False:  # Python 2.7 has no typing module.
    from typing import Callable, Dict, Set  # noqa: F401

    from kiel.producing.intake import TopicState  # noqa: F401

log = escaping.logger(__name__)

# Brokers also report a topic as unknown while they auto-create it, so only its duration shows that it is missing.
CREATION_SECONDS = 5.0

_MISSING = (
    "%s not exist; records wait for up to delivery_timeout_ms and then fail. Create the topic, or correct its name."
)


class MissingTopicLog(object):
    """Reports each absence of a topic once. Topics that are due together share a warning.

    :param has_records: returns whether records still wait for a topic
    """

    def __init__(self, has_records):
        # type: (Callable[[TopicState], bool]) -> None
        self._has_records = has_records
        # {topic: when to report it}, the earliest first
        self._due = collections.OrderedDict()  # type: Dict[TopicState, float]
        self._reported = set()  # type: Set[TopicState]
        self._log_once = LogOnce(log, INTERVAL_SECONDS)

    def add(self, topic, now):
        # type: (TopicState, float) -> None
        """Note that a broker reports the topic as unknown."""
        if topic not in self._reported and self._has_records(topic):
            self._due.setdefault(topic, now + CREATION_SECONDS)

    def discard(self, topic):
        # type: (TopicState) -> None
        """Note that the topic exists, or is no longer used."""
        self._due.pop(topic, None)
        self._reported.discard(topic)

    def warn(self, now):
        # type: (float) -> None
        """Log the topics that are due, unless the previous warning is too recent."""
        names = []
        while self._due and _MISSING not in self._log_once:
            topic = next(iter(self._due))
            if self._due[topic] > now:
                break
            del self._due[topic]
            if self._has_records(topic):
                self._reported.add(topic)
                names.append(topic.name)
        if names:
            subject = "Topic %s does" if len(names) == 1 else "%d topics (%%s) do" % len(names)
            self._log_once.warning(_MISSING, subject % list_topics(names))
