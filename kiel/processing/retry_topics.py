"""Where records wait that are to be tried much later: a topic for each delay, ``retry.GROUP.TOPIC.60s``.

A record keeps its partition's number, its key, value and headers there. More headers say which record it was, and go
before a handler gets it again. What is due first comes first, since all in a topic have waited equally long.

``retry.GROUP.TOPIC.0s`` is for records that somebody sends once more, as ``kiel replay`` does.
"""
from __future__ import annotations

import re
from typing import Any, Callable, Dict, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Tuple

from kiel.processing.failure_topics import DEAD_LETTERS, RETRIES, FailureTopics, name_of
from kiel.processing.partition import Partition

# Which record it was: its topic, offset and timestamp, and how often it has failed since it was read there
TOPIC, OFFSET = "kiel.record.topic", "kiel.record.offset"
TIMESTAMP, ATTEMPTS = "kiel.record.timestamp", "kiel.record.attempts"
# Which of the dead letters it is that was sent once more: "partition:offset:timestamp"
SENT_FROM = "kiel.sent.from"
OWN = TOPIC, OFFSET, TIMESTAMP, ATTEMPTS, SENT_FROM

# The delay of records that are sent once more
AT_ONCE = 0


def topic_of(group: str, topic: str, delay: int) -> str:
    """The name of the topic for that delay in ms."""
    return name_of(RETRIES, group, topic, ".%ds" % (delay // 1000) if delay % 1000 == 0 else ".%dms" % delay)


def topic_for(dead_letters: str) -> Optional[str]:
    """The name of the topic for those that are sent once more, of a topic of dead letters; None if it isn't one."""
    kind, _, name = dead_letters.partition(".")
    group, _, topic = name.partition(".")
    return topic_of(group, topic, AT_ONCE) if kind == DEAD_LETTERS and topic else None


def headers_of(record: Any, attempts: int) -> List[Tuple[str, Optional[bytes]]]:
    """The record's own headers, with which record it is on top."""
    fields = {OFFSET: record.offset, TIMESTAMP: record.timestamp, ATTEMPTS: attempts}
    numbers = [(name, b"%d" % number) for name, number in fields.items()]
    return _without_own(record.headers) + [(TOPIC, record.topic.encode("ascii"))] + numbers


def _without_own(headers: Iterable[Tuple[str, Optional[bytes]]]) -> List[Tuple[str, Optional[bytes]]]:
    return [(name, value) for name, value in headers if name not in OWN]


def _first_headers(headers: List[Tuple[str, Optional[bytes]]]) -> List[Tuple[str, Optional[bytes]]]:
    """Those that the record had: `headers_of` puts its own behind them, and a trace may have come behind these."""
    names = [name for name, _ in headers]
    return headers[: names.index(TOPIC)] if TOPIC in names else _without_own(headers)


class Original(NamedTuple):
    """A record from a retry topic: as it was read first, and how often it has failed since."""

    record: Any
    attempts: int


def original(record: Any, topic: str) -> Optional[Original]:
    """The record that was put off, from `topic`; as it is here where somebody else has put it there.

    None for one of another topic: "a" of the group "b.c" has the same retry topics as "c.a" of the group "b".
    """
    fields = {name: value for name, value in record.headers if name in OWN}
    if fields.get(TOPIC) not in (None, topic.encode("ascii")):
        return None
    offset, timestamp, attempts = [_number(fields.get(name)) for name in (OFFSET, TIMESTAMP, ATTEMPTS)]
    return Original(
        record._replace(
            topic=topic,
            offset=record.offset if offset is None else offset,
            timestamp=record.timestamp if timestamp is None else timestamp,
            headers=_first_headers(record.headers),
        ),
        attempts or 0,
    )


def _number(value: Optional[bytes]) -> Optional[int]:
    return int(value) if value is not None and re.match(rb"-?\d{1,19}$", value) else None


class RetryTopics:
    """:param group: the group's name
    :param delays: of those that records are put off to, in ms, the shortest first
    """

    def __init__(self, group: str, topics: FailureTopics, delays: Sequence[int]) -> None:
        self._group, self._topics, self._delays = group, topics, delays
        self._names: Dict[str, Dict[str, int]] = {}

    async def find(self, highest: Mapping[str, int], is_new: bool = False) -> Dict[str, Dict[str, Tuple[int, int]]]:
        """{topic: {name: (delay, number of partitions)}} of all that may have records of some topics.

        `highest` is {topic: the highest number that one of its partitions has}. Topics that records are put off to are
        made, and are there with all partitions then. `is_new`: some of the partitions were another member's, which may
        have had other delays.
        """
        if not self._topics.are_possible:
            return {topic: {} for topic in highest}
        if is_new or any(topic not in self._names for topic in highest):
            existing = await self._topics.list()
            self._names.update({topic: self._named(topic, existing) for topic in highest})
        named = {topic_of(self._group, topic, delay): (topic, delay) for topic in highest for delay in self._delays}
        needed = {name: highest[topic] + 1 for name, (topic, _) in named.items()}
        await self._topics.prepare(
            {name: topic for name, (topic, _) in named.items()},
            {name: delay for name, (_, delay) in named.items()},
            needed,
        )
        names = [name for topic in highest for name in self._names[topic]]
        partitions = await self._topics.find(names, needed)
        return {
            topic: {name: (delay, partitions[name]) for name, delay in self._names[topic].items() if name in partitions}
            for topic in highest
        }

    def _named(self, topic: str, existing: List[str]) -> Dict[str, int]:
        """{name: delay} of its retry topics, with that of records that are sent once more, and those of old delays."""
        found = {topic_of(self._group, topic, delay): delay for delay in (AT_ONCE, *self._delays)}
        beginning = topic_of(self._group, topic, AT_ONCE)[: -len("0s")]
        for name in existing:
            ending = re.match(r"(\d+)(m?)s$", name[len(beginning) :]) if name.startswith(beginning) else None
            if ending is not None:
                delay = int(ending.group(1)) * (1 if ending.group(2) else 1000)
                # (A long name that was cut may be another topic's.)
                if topic_of(self._group, topic, delay) == name:
                    found[name] = delay
        return found

    def next_delay(self, delay: int) -> Optional[int]:
        """Where a record goes that has failed after `delay`; None if it has had them all."""
        return next((each for each in self._delays if each > delay), None)

    async def put(
        self, record: Any, attempts: int, delay: int, origin: Partition, stored: Callable[[Any], None]
    ) -> None:
        """Put a record of `origin` off; `stored` is called with its RecordMetadata. KielError if that can't be now."""
        name = topic_of(self._group, record.topic, delay)
        await self._topics.prepare({name: record.topic}, {name: delay}, {name: record.partition + 1})
        await self._topics.put(name, record, headers_of(record, attempts), origin, record.partition, stored)
