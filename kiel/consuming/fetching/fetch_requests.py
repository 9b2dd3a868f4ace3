"""Builds the Fetch requests of one BrokerLoop, with or without a fetch session."""

import collections
import math
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Mapping

from kiel.constants import MAX_FETCH_BYTES
from kiel.protocol.fetch import FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState
from kiel.protocol.primitives import NO_UUID
from kiel.protocol.structs import constructor
lazy from kiel.connection.connection import Connection
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.type_aliases import TP

# The minimum broker-side wait, so that a short max_wait_time does not cause busy polling.
MIN_WAIT_MS = 50

# The response size limit, unless `max_bytes` is larger. It bounds what one broker can deliver per round trip.
RESPONSE_BYTES = 2 * 1024 * 1024

# With a round trip this long, waiting for a response takes longer than decoding it, so the limit is doubled.
HIGH_LATENCY_SECONDS = 0.005

# Limits encoding and decoding time, which blocks the event loop. A session gets the remaining partitions in the
# following requests. Without a session, requests rotate through the partitions. The limit does not count partitions
# that have just returned records, whose number the response has bounded.
MAX_PARTITIONS = 250

# The first Fetch versions with a total response limit (KIP-74) and with sessions (KIP-227)
BOUNDED = 3
SESSIONS_VERSION = 7

# The session id and epoch of a fetch outside of any session
NO_SESSION = (0, -1)

FetchEntry = collections.namedtuple("FetchEntry", "reader moves fetch_offset leader_epoch topic_id max_bytes")

LAST_EPOCH = 0x7FFFFFFF

_new_request = constructor(FetchRequest)
_new_topic = constructor(FetchTopic)
_new_partition = constructor(FetchPartition)
_NO_REPLICA = ReplicaState()


class FetchRequests:
    """The request state for one broker.

    ``asked`` is {(topic, partition): FetchEntry} for the request in flight. ``has_more`` means that some partitions
    did not fit into it. ``returned_records`` has the partitions whose records the latest response carried.

    :param client: the consumer
    :param reads_committed: returns whether the isolation level is read_committed
    """

    def __init__(self, client: Consumer, broker_id: int, reads_committed: Callable[[], bool]) -> None:
        self.asked: dict[TP, FetchEntry] = {}
        self.session = FetchSession()
        self._client = client
        self._broker_id = broker_id
        self._reads_committed = reads_committed
        self._pending_changes: OrderedDict[TP, PartitionReader | None] = OrderedDict()
        self.returned_records: list[TP] = []
        self.has_more = False
        self._turn = 0
        # {topic id: name} for the session, and for the last sessionless request
        self._names: dict[bytes, str] = {}
        self._sessionless_names: dict[bytes, str] = {}

    @property
    def max_partition_bytes(self) -> int:
        """The largest fetch size for a truncated batch. In a session, every partition has the same size."""
        return self._client.max_bytes if self.session.is_open else MAX_FETCH_BYTES

    def changed(self, reader: PartitionReader, is_ready: bool) -> None:
        """Record a change in a reader's readiness or fetch parameters."""
        self._pending_changes[reader.topic, reader.partition] = reader if is_ready else None

    def over(self) -> dict[TP, FetchEntry]:
        """End the request in flight and return the partitions that it covered."""
        asked = self.asked
        self.asked = {}
        return asked

    def name_of(self, topic_id: bytes) -> str:
        """Return the name of a topic that was requested by id, or an empty string."""
        return self._sessionless_names.get(topic_id) or self._names.get(topic_id, "")

    def next(
        self,
        readers: Collection[PartitionReader],
        is_complete: bool,
        is_urgent: bool,
        free: int,
        rack: str = "",
        pause_seconds: float = 0,
    ) -> FetchRequest:
        """Build the FetchRequest for `readers`. In a session, it lists only the changes.

        `is_complete`: these are all the fetchable readers. `is_urgent`: the broker must not wait for records. `free`:
        the total free buffer space in bytes. `pause_seconds`: the broker collects records for this long, or until the
        response is full.
        """
        client = self._client
        session = self.session
        forgotten: dict[TP, FetchEntry] = {}
        self._sessionless_names = {}
        connection = client.cluster.connected(self._broker_id)
        if is_complete and self._has_sessions(connection):
            listed, forgotten = self._session_changes(readers)
            self.asked = session.wishes
            names = self._names
            session_id = session.id
            epoch = session.epoch
            has_topic_ids = session.has_topic_ids
        else:
            listed = self._entries(readers)
            self.asked = listed
            (session_id, epoch) = NO_SESSION
            has_topic_ids = _have_topic_ids(listed)
            names = self._sessionless_names
        self.returned_records.clear()
        is_distant = connection is not None and connection.round_trip >= HIGH_LATENCY_SECONDS
        limit = max(client.max_bytes, 2 * RESPONSE_BYTES if is_distant else RESPONSE_BYTES)
        max_bytes = min(free if free > 0 else client.max_bytes, client.max_bytes * len(readers), limit)
        if pause_seconds and not self.has_more:
            wait_ms = math.ceil(1000 * pause_seconds)
            min_bytes = min(max_bytes, client.max_bytes)
        else:
            wait_ms = 0 if is_urgent or not is_complete else self._wait_ms(len(readers))
            # With 0, the broker would answer immediately, and prefetching would become a busy loop.
            min_bytes = max(1, client.min_bytes)
        request: FetchRequest = _new_request(
            cluster_id=None,
            replica_id=-1,
            replica_state=_NO_REPLICA,
            max_wait_ms=wait_ms,
            min_bytes=min_bytes,
            max_bytes=max_bytes,
            isolation_level=int(self._reads_committed()),
            session_id=session_id,
            session_epoch=epoch,
            topics=_fetch_topics(listed) if listed else [],
            forgotten_topics_data=_forgotten_topics(forgotten) if forgotten else [],
            rack_id=rack,
        )
        request.has_topic_ids = has_topic_ids
        for topic in request.topics if has_topic_ids else ():
            names[topic.topic_id] = topic.topic
        for topic in request.forgotten_topics_data:
            if topic.topic not in session.topics:
                names.pop(topic.topic_id, None)
        return request

    def _wait_ms(self, count: int) -> int:
        """Return the broker-side wait for `count` fetchable partitions."""
        wait_ms = max(MIN_WAIT_MS, self._client.max_wait_time / 2.0)
        if not self.has_more:
            return int(wait_ms)
        # A session gets the remaining partitions immediately. Otherwise a full rotation must fit into the wait.
        return 0 if self.session.is_open else int(wait_ms * MAX_PARTITIONS / count)

    def _session_changes(
        self, readers: Collection[PartitionReader]
    ) -> tuple[dict[TP, FetchEntry], dict[TP, FetchEntry]]:
        """Return the updated and the forgotten partitions of the session's next request, each as {tp: FetchEntry}."""
        session = self.session
        if session.is_new:
            # Queue the partitions that the first request left out. Doing so before the broker grants a session could
            # cost a full scan per request.
            for each in readers:
                if (each.topic, each.partition) not in session.wishes:
                    self._pending_changes.setdefault((each.topic, each.partition), each)
        changes: dict[TP, FetchEntry | None] = {}
        limit = MAX_PARTITIONS
        if len(self._pending_changes) > limit:
            # The broker repeats a partition's records in every response until it learns the new offset.
            for tp in reversed(self.returned_records):
                if tp in self._pending_changes:
                    self._pending_changes.move_to_end(tp, last=False)
                    limit += 1
        while self._pending_changes and len(changes) < limit:
            tp, reader = self._pending_changes.popitem(last=False)
            changes[tp] = None if reader is None else self._entry(reader)
            if reader is not None and self._needs_new_session(tp, reader):
                session.renew()
        if session.is_open:
            self.has_more = bool(self._pending_changes)
            return session.go_on(changes)
        listed = self._entries(readers)
        self._pending_changes.clear()
        session.begin(listed, _have_topic_ids(listed))
        self._names = {}
        return listed, {}

    def _needs_new_session(self, tp: TP, reader: PartitionReader) -> bool:
        """Whether this reader is incompatible with the current session.

        A session reports an unchanged end offset only once, so a replacement reader would miss it. Topic ids cannot
        change in a session, and either all of its topics have one or none does.
        """
        entry = self.session.wishes.get(tp)
        if entry is None:
            return self.session.has_topic_ids and reader.topic_id == NO_UUID
        return entry.reader is not reader or entry.topic_id != reader.topic_id

    def _has_sessions(self, connection: Connection | None) -> bool:
        """Whether the broker supports sessions. A disconnected broker needs a new session in any case."""
        if connection is not None and connection.versions.get(FetchRequest.key, (0, 0))[1] >= SESSIONS_VERSION:
            return True
        self.session.renew()
        self._pending_changes.clear()
        return False

    def _entries(self, readers: Collection[PartitionReader]) -> dict[TP, FetchEntry]:
        """Return {tp: FetchEntry} for as many readers as fit, rotating the first one for fairness."""
        entries: dict[TP, FetchEntry] = {}
        limit = self._partition_bytes(min(len(readers), MAX_PARTITIONS))
        max_extra = max(self._client.max_bytes, RESPONSE_BYTES)
        extra = 0
        self.has_more = len(readers) > MAX_PARTITIONS
        self._turn += MAX_PARTITIONS if self.has_more else 1
        for reader in _rotated(list(readers), self._turn)[:MAX_PARTITIONS]:
            size = min(limit, reader.retry_bytes or limit)
            if reader.buffer.cut_size > limit:
                if extra and extra + reader.buffer.cut_size > max_extra:
                    # Its large batch is fetched in a later rotation.
                    continue
                extra += reader.buffer.cut_size
            entries[reader.topic, reader.partition] = self._entry(reader, max(size, reader.buffer.cut_size))
        return entries

    def _entry(self, reader: PartitionReader, max_bytes: int | None = None) -> FetchEntry:
        if max_bytes is None:
            max_bytes = self._client.max_bytes
            if reader.retry_bytes:
                max_bytes = min(max_bytes, max(reader.retry_bytes, reader.buffer.cut_size))
        return FetchEntry(
            reader, reader.progress.moves, reader.buffer.fetch_offset, reader.leader.epoch, reader.topic_id, max_bytes
        )

    def _partition_bytes(self, count: int) -> int:
        """Return the fetch size for each of `count` partitions.

        Before Kafka 0.10.1 (Fetch 3), this is the only limit on a response, and larger batches are truncated.
        """
        cluster = self._client.cluster
        limit = self._client.max_bytes
        own = cluster.api_versions(self._broker_id, FetchRequest.key)
        supported = own[1] if own else cluster.spoken_by_all(FetchRequest.key)
        return limit if supported is None or supported >= BOUNDED else min(limit, max(limit, RESPONSE_BYTES) // count)


def _have_topic_ids(entries: dict[TP, FetchEntry]) -> bool:
    return all(entry.topic_id != NO_UUID for entry in entries.values())


def _rotated(readers: list[PartitionReader], turn: int) -> list[PartitionReader]:
    first = turn % len(readers)
    return readers[first:] + readers[:first]


def _fetch_topics(entries: dict[TP, FetchEntry]) -> list[FetchTopic]:
    topics: dict[str, FetchTopic] = {}
    for (topic, partition), entry in entries.items():
        if topic not in topics:
            topics[topic] = _new_topic(topic=topic, topic_id=entry.topic_id, partitions=[])
        topics[topic].partitions.append(
            _new_partition(
                partition=partition,
                current_leader_epoch=entry.leader_epoch,
                fetch_offset=entry.fetch_offset,
                last_fetched_epoch=-1,
                log_start_offset=-1,
                partition_max_bytes=entry.max_bytes,
            )
        )
    return list(topics.values())


def _forgotten_topics(entries: dict[TP, FetchEntry]) -> list[ForgottenTopic]:
    topics: dict[str, ForgottenTopic] = {}
    for (topic, partition), entry in entries.items():
        if topic not in topics:
            topics[topic] = ForgottenTopic(topic=topic, topic_id=entry.topic_id, partitions=[])
        topics[topic].partitions.append(partition)
    return list(topics.values())


class FetchSession:
    """The client's side of a fetch session (KIP-227) with one broker. It has no I/O.

    ``wishes`` is {(topic, partition): FetchEntry}: what the broker fetches once it has the latest request. A full
    request lists all partitions (``begin``). If the broker creates a session, each incremental request lists the
    changes and has the next epoch (``go_on``). If the broker's state is uncertain, a new session is needed (``renew``).
    ``has_topic_ids`` is whether the session uses topic ids or names, which cannot be mixed (KIP-516).
    ``topics`` is {topic: its number of partitions in the session}.
    """

    def __init__(self) -> None:
        self.wishes: dict[TP, FetchEntry] = {}
        self.topics: Counter[str] = collections.Counter()
        self.id = self.epoch = 0
        self.has_topic_ids = False

    @property
    def is_open(self) -> bool:
        """Whether the broker has the session, so that the next request can be incremental."""
        return self.epoch > 0

    @property
    def is_new(self) -> bool:
        """Whether the broker has created the session, and has answered no incremental request yet."""
        return self.epoch == 1

    def begin(self, wishes: dict[TP, FetchEntry], has_topic_ids: bool = False) -> None:
        """Prepare a full request, which closes any previous session."""
        self.wishes, self.epoch, self.has_topic_ids = dict(wishes), 0, has_topic_ids
        self.topics = collections.Counter(topic for topic, _ in wishes)

    def go_on(self, changes: Mapping[TP, FetchEntry | None]) -> tuple[dict[TP, FetchEntry], dict[TP, FetchEntry]]:
        """Prepare an incremental request, given {tp: its new entry, or None to remove the partition}.

        Return the updated and the forgotten partitions, each as {tp: FetchEntry}.
        """
        told, forgotten = {}, {}
        for tp, wish in changes.items():
            if wish is None:
                if tp in self.wishes:
                    forgotten[tp] = self.wishes.pop(tp)
                    self._count(tp[0], -1)
            elif self.wishes.get(tp) != wish:
                if tp not in self.wishes:
                    self._count(tp[0], 1)
                self.wishes[tp] = told[tp] = wish
        return told, forgotten

    def _count(self, topic: str, change: int) -> None:
        self.topics[topic] += change
        if not self.topics[topic]:
            del self.topics[topic]

    def answered(self, session_id: int) -> None:
        """Apply a successful response. `session_id` is 0 if the broker keeps no session."""
        self.id = session_id
        if not session_id:
            self.epoch = 0
        else:
            self.epoch = self.epoch + 1 if self.epoch < LAST_EPOCH else 1

    def renew(self) -> None:
        """Make the next request a full one."""
        self.epoch = 0
