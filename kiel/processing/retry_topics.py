"""Names, headers and creation of retry topics. There is one per delay, such as ``retry.GROUP.TOPIC.60s``.

A record keeps its partition number, key, value and headers. Additional headers identify the original record, and are
removed before a handler receives it. All records in a topic have the same delay, so they become due in order.

``retry.GROUP.TOPIC.0s`` holds replayed records, such as those from ``kiel replay``.
"""
from __future__ import annotations

import re
from typing import Any, Callable, Dict, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Tuple

from kiel.processing.failure_topics import DEAD_LETTERS, RETRIES, FailureTopics, name_of
from kiel.processing.partition import Partition

# Headers with the original record's topic, offset and timestamp, and its failed attempts so far
TOPIC, OFFSET = "kiel.record.topic", "kiel.record.offset"
TIMESTAMP, ATTEMPTS = "kiel.record.timestamp", "kiel.record.attempts"
# The header that identifies a replayed dead letter: "partition:offset:timestamp"
SENT_FROM = "kiel.sent.from"
OWN = TOPIC, OFFSET, TIMESTAMP, ATTEMPTS, SENT_FROM

# The delay of replayed records
AT_ONCE = 0


def topic_of(group: str, topic: str, delay: int) -> str:
    """Return the name of the retry topic for `delay`, in ms."""
    return name_of(RETRIES, group, topic, ".%ds" % (delay // 1000) if delay % 1000 == 0 else ".%dms" % delay)


def topic_for(dead_letters: str) -> Optional[str]:
    """Return the replay topic for a dead-letter topic, or None if the name is not that of a dead-letter topic."""
    kind, _, name = dead_letters.partition(".")
    group, _, topic = name.partition(".")
    return topic_of(group, topic, AT_ONCE) if kind == DEAD_LETTERS and topic else None


def headers_of(record: Any, attempts: int) -> List[Tuple[str, Optional[bytes]]]:
    """Return the record's headers followed by those that identify the original record."""
    fields = {OFFSET: record.offset, TIMESTAMP: record.timestamp, ATTEMPTS: attempts}
    numbers = [(name, b"%d" % number) for name, number in fields.items()]
    return _without_own(record.headers) + [(TOPIC, record.topic.encode("ascii"))] + numbers


def _without_own(headers: Iterable[Tuple[str, Optional[bytes]]]) -> List[Tuple[str, Optional[bytes]]]:
    return [(name, value) for name, value in headers if name not in OWN]


def _first_headers(headers: List[Tuple[str, Optional[bytes]]]) -> List[Tuple[str, Optional[bytes]]]:
    """Return the original headers. Those of `headers_of` follow them, and trace headers may follow those."""
    names = [name for name, _ in headers]
    return headers[: names.index(TOPIC)] if TOPIC in names else _without_own(headers)


class Original(NamedTuple):
    """A record restored from a retry topic, and its failed attempts so far."""

    record: Any
    attempts: int


def original(record: Any, topic: str) -> Optional[Original]:
    """Restore the original record of `topic`. Without kiel's headers, it keeps its own offset and timestamp.

    Returns None if it came from another topic: topic "a" of group "b.c" shares its retry topics with topic "c.a" of
    group "b".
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
    """The retry topics of a consumer group.

    :param group: the group's name
    :param delays: the configured delays in ms, ascending
    """

    def __init__(self, group: str, topics: FailureTopics, delays: Sequence[int]) -> None:
        self._group, self._topics, self._delays = group, topics, delays
        self._names: Dict[str, Dict[str, int]] = {}

    async def find(self, highest: Mapping[str, int], is_new: bool = False) -> Dict[str, Dict[str, Tuple[int, int]]]:
        """Return {source topic: {retry topic: (delay, partition count)}}.

        `highest` is {source topic: highest partition number}. The topics for the configured delays are created with all
        partitions. `is_new` means that some partitions came from another member, which may have used other delays.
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
        """Return {name: delay} of the topic's retry topics, including the replay topic and former delays."""
        found = {topic_of(self._group, topic, delay): delay for delay in (AT_ONCE, *self._delays)}
        beginning = topic_of(self._group, topic, AT_ONCE)[: -len("0s")]
        for name in existing:
            ending = re.match(r"(\d+)(m?)s$", name[len(beginning) :]) if name.startswith(beginning) else None
            if ending is not None:
                delay = int(ending.group(1)) * (1 if ending.group(2) else 1000)
                # A truncated name may belong to another topic.
                if topic_of(self._group, topic, delay) == name:
                    found[name] = delay
        return found

    def next_delay(self, delay: int) -> Optional[int]:
        """Return the next longer delay, or None if `delay` was the last."""
        return next((each for each in self._delays if each > delay), None)

    async def put(
        self, record: Any, attempts: int, delay: int, origin: Partition, stored: Callable[[Any], None]
    ) -> None:
        """Produce a record of `origin` to a retry topic and pass its RecordMetadata to `stored`.

        Raises KielError on failure.
        """
        name = topic_of(self._group, record.topic, delay)
        await self._topics.prepare({name: record.topic}, {name: delay}, {name: record.partition + 1})
        await self._topics.put(name, record, headers_of(record, attempts), origin, record.partition, stored)
