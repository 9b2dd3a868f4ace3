"""Headers, creation and scanning of retry topics. There is one per delay, such as ``retry.GROUP.TOPIC.60s``.

A record keeps its partition number, key, value and headers. Additional headers identify the original record, and are
removed before a handler receives it. All failed records in a topic have the same delay, so they become due in order.
A record that only follows an older one of its key has no delay of its own.

``retry.GROUP.TOPIC.0s`` holds replayed records, such as those from ``kiel replay``.

- A new owner scans a partition's retry topics for waiting keys before it starts that partition. It waits for a
  transaction that is open there.
- If you change to ``ordering="partition"``, a partition's new records also go through the retry topic until its waiting
  retries are finished.
- After an offset reset, kiel skips the retry copies of the records that it reads again, which keeps key order.
- kiel warns about records that expired before their retry, and about a deleted retry topic. It also warns about records
  left waiting when the group returns to ``consume()``, which does not read retry topics.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple

from kiel.handlers.failures.failure_producer import FailureProducer
from kiel.handlers.failures.failure_topic_admin import TopicSpec
from kiel.handlers.failures.failure_topic_names import REPLAY_DELAY, FailureTopicNames
from kiel.handlers.tracker.partition_state import Task
from kiel.runtime import clock
lazy from kiel.producing.producer_interface import RecordMetadata
lazy from kiel.protocol.records.record_interface import Record

# Headers with the original record's topic, offset and timestamp, and its failed attempts so far
TOPIC = "kiel.record.topic"
OFFSET = "kiel.record.offset"
TIMESTAMP = "kiel.record.timestamp"
ATTEMPTS = "kiel.record.attempts"
# Optional headers: the consumer group that the record is for, and its last error
GROUP = "kiel.record.group"
ERROR = "kiel.record.error"
# The header that identifies a replayed dead letter: "partition:offset:timestamp"
SENT_FROM = "kiel.sent.from"
OWN = frozenset((TOPIC, OFFSET, TIMESTAMP, ATTEMPTS, GROUP, ERROR, SENT_FROM))

# The ERROR header keeps this much of the error.
ERROR_CHARACTERS = 512

# How often to look for the topics of former delays again, in case both brokers had outdated metadata
LIST_SECONDS = 300.0


def headers_of(
    record: Record, attempts: int, group: str | None = None, error: str | None = None
) -> list[tuple[str, bytes | None]]:
    """Return the record's headers followed by those that identify the original record."""
    fields = {
        TOPIC: record.topic,
        OFFSET: record.offset,
        TIMESTAMP: record.timestamp,
        ATTEMPTS: attempts,
        GROUP: group,
        ERROR: error and error[:ERROR_CHARACTERS],
    }
    own = [(name, str(value).encode("utf-8", "replace")) for name, value in fields.items() if value is not None]
    return [*_without_own(record.headers), *own]


def _without_own(headers: Iterable[tuple[str, bytes | None]]) -> list[tuple[str, bytes | None]]:
    return [(name, value) for name, value in headers if name not in OWN]


def _first_headers(headers: list[tuple[str, bytes | None]]) -> list[tuple[str, bytes | None]]:
    """Return the original headers. Those of `headers_of` follow them, and trace headers may follow those."""
    names = [name for name, _ in headers]
    return headers[: names.index(TOPIC)] if TOPIC in names else _without_own(headers)


class Original(NamedTuple):
    """A record restored from a retry topic, its failed attempts so far, and the last error."""

    record: Record
    attempts: int
    error: str | None


def is_for(headers: Mapping[str, bytes | None], topic: bytes, group: bytes) -> bool:
    """Whether a retry record belongs to this source topic and group.

    Groups may share a retry topic: by a custom name, or as topic "a" of group "b.c" and topic "c.a" of group "b".
    """
    return headers.get(TOPIC) in (topic, None) and headers.get(GROUP) in (group, None)


def original(record: Record, topic: str, group: str) -> Original | None:
    """Restore the original record, or return None if it is for another topic or group.

    Without kiel's headers, it keeps its own offset and timestamp.
    """
    fields = dict(record.headers)
    if not is_for(fields, topic.encode(), group.encode()):
        return None
    offset, timestamp, attempts = [header_number(fields.get(name)) for name in (OFFSET, TIMESTAMP, ATTEMPTS)]
    return Original(
        record._replace(
            topic=topic,
            offset=record.offset if offset is None or offset < 0 else offset,
            timestamp=record.timestamp if timestamp is None else timestamp,
            headers=_first_headers(record.headers),
        ),
        max(0, attempts or 0),
        (fields.get(ERROR) or b"").decode("utf-8", "replace") or None,
    )


def is_follower(record: Record) -> bool:
    """Whether a retry record has never failed: it only follows an older record of its key."""
    headers = dict(record.headers)
    # An outage uses no attempts, but leaves its error.
    return headers.get(ATTEMPTS) == b"0" and ERROR not in headers


def header_number(value: bytes | None) -> int | None:
    """Return a header's offset, timestamp or count, or None if it is missing or invalid. -1 means no timestamp."""
    try:
        number = int(value) if value is not None and len(value) <= 20 else None
    except ValueError:
        return None
    return number if number is not None and -1 <= number < 2**63 else None


class RetryTopics:
    """The retry topics of a consumer group.

    :param delays: the configured delays in ms, ascending
    :param subscribed: returns the source topics
    """

    def __init__(
        self,
        names: FailureTopicNames,
        topics: FailureProducer,
        delays: Sequence[int],
        subscribed: Callable[[], list[str]],
    ) -> None:
        self._names = names
        self._topics = topics
        self._delays = delays
        self._subscribed = subscribed
        # {source topic: {name: delay}}, including the replay topic and former delays
        self._candidates: dict[str, dict[str, int]] = {}
        self._list_at = clock.now() + LIST_SECONDS

    def check_names(self, topics: Collection[str], delays: Iterable[int] = ()) -> None:
        """Raise ConfigurationError if source topics would share a retry topic, for a configured delay or `delays`."""
        self._names.check_retry_topics(topics, {*self._delays, *delays})

    async def find(self, highest: Mapping[str, int], is_new: bool = False) -> dict[str, dict[str, tuple[int, int]]]:
        """Return {source topic: {retry topic: (delay, partition count)}}.

        `highest` is {source topic: highest partition number}. The topics for the configured delays are created with all
        partitions. `is_new` means that some partitions came from another member, which may have used other delays.
        """
        admin = self._topics.admin
        name_of = self._names.retry
        if not admin.has_headers:
            return {topic: {} for topic in highest}
        is_due = not is_new and clock.now() >= self._list_at
        listed: set[str] = set()
        if is_new or is_due or any(topic not in self._candidates for topic in highest):
            listed = await self._list_candidates(highest)
        if is_due:
            self._list_at = clock.now() + LIST_SECONDS
        # A topic may be unsubscribed during the requests.
        candidates = {topic: self._candidates[topic] for topic in highest}
        specs = [
            TopicSpec(name_of(topic, delay), topic, delay, highest[topic] + 1)
            for topic in highest
            for delay in self._delays
        ]
        await admin.prepare(specs)
        delays = {name: delay for topic in highest for name, delay in candidates[topic].items()}
        needed = {spec.name: spec.partitions for spec in specs}
        counts = await admin.find(delays, needed)
        if not listed.issubset(counts):
            # The broker that omitted a topic may have answered. The next refresh goes to another one.
            counts = await admin.find(delays, needed)
        self.check_names(self._subscribed(), (delays[name] for name in counts))
        return {
            topic: {name: (delay, counts[name]) for name, delay in candidates[topic].items() if name in counts}
            for topic in highest
        }

    async def _list_candidates(self, topics: Collection[str]) -> set[str]:
        """Add the possible retry topics of these source topics, and return the names of those that a broker lists."""
        found = self._names.retry_topics(topics, await self._topics.admin.list_at_two_brokers())
        for topic, listed in found.items():
            own = {self._names.retry(topic, delay): delay for delay in (REPLAY_DELAY, *self._delays)}
            self._candidates[topic] = self._candidates.get(topic, {}) | listed | own
        return set().union(*found.values())

    def forget(self, topic: str) -> list[str]:
        """Forget an unsubscribed topic, and return the names of its retry topics."""
        return list(self._candidates.pop(topic, ()))

    def next_delay(self, delay: int) -> int | None:
        """Return the next longer delay, or None if `delay` was the last."""
        return next((each for each in self._delays if each > delay), None)

    async def put(self, task: Task, delay: int, stored: Callable[[RecordMetadata], None]) -> None:
        """Produce a record to a retry topic and pass its RecordMetadata to `stored`. Raises KielError on failure."""
        record = task.record
        name = self._names.retry(task.record.topic, delay)
        await self._topics.admin.prepare([TopicSpec(name, record.topic, delay, record.partition + 1)])
        headers = headers_of(record, task.all_attempts, self._names.group, task.error)
        await self._topics.put(name, record, headers, origin=task, partition=record.partition, stored=stored)


class PendingRetryScan:
    """Scans a newly assigned retry partition up to the offset ``end``, to learn which records are waiting in it.

    - ``keys``: {key: offset of its last record}. Later records of these keys must follow them.
    - ``forwarded``: {source offset: timestamp} of uncommitted source records, which must not be handled twice.
    - ``stale``: half-open offset ranges of copies whose source records an offset reset redelivers. They are discarded,
      because they would overtake older records of their key.

    :param topic: the source topic
    :param committed: the source partition's committed offset
    :param redelivered: the source offsets that are read again after an offset reset
    :param key_of: returns a record's ordering key. The members that wrote the records may have used another ordering
    """

    def __init__(
        self, topic: str, group: str, end: int, committed: int, redelivered: range, key_of: Callable[[Record], Hashable]
    ) -> None:
        self._topic = topic.encode()
        self._group = group.encode()
        self._key_of = key_of
        self.end = end
        self._committed = committed
        self._redelivered = redelivered
        self.keys: dict[Hashable, int] = {}
        self.forwarded: dict[int, int | None] = {}
        self.stale: list[tuple[int, int]] = []
        self._is_in_stale_range = False

    def add(self, records: Iterable[Record]) -> None:
        """Scan the partition's next records."""
        for record in records:
            headers = dict(record.headers)
            if not is_for(headers, self._topic, self._group):
                continue
            offset = header_number(headers.get(OFFSET))
            if offset is not None and offset >= self._committed:
                if offset in self._redelivered:
                    first = self.stale.pop()[0] if self._is_in_stale_range else record.offset
                    self.stale.append((first, record.offset + 1))
                    self._is_in_stale_range = True
                    continue
                self.forwarded[offset] = header_number(headers.get(TIMESTAMP))
            self.keys[self._key_of(record)] = record.offset
            self._is_in_stale_range = False
