"""Fetches the record of a reader's Fingerprint again, to find out whether the broker still has the same log.

A reader is suspect once it is assigned, and after a fetch error or a leader change. It then delivers its buffered
records, and is not fetched until this check has ended. A missing record proves nothing, because compaction and
retention delete records too. A log that ends before the record was replaced.

A reader that has caught up without a Fingerprint, such as one at an untagged commit, gets one from a sample: a fetch of
the record before its position.

A deletion fails no fetch if the topic is recreated and refilled during one long poll, or between two fetches. If there
was time for that, the reader's next records are accepted only after a probe, which compares the Header of an earlier
batch or message. Compaction and recompression change a Header too, so a failed probe only makes the reader suspect.

If the record differs, or the log ends before it, kiel logs a warning and by default reads the partition from the
beginning. The policies ``"latest"`` and ``"nearest"`` keep an offset that the new log contains, which skips the records
before it. ``"none"`` raises ``NoOffsetsError``.

kiel keeps the offset in these cases, even if the log was replaced:

- The record is identical, or compaction or retention has deleted it.
- The commit has no tag, and the log was replaced before the consumer first fetched from it. Offsets in ZooKeeper, your
  own metadata, ``kiel groups reset`` and kiel 0.19 and earlier have no tag.
- You chose the offset after the log was replaced, for example with ``seek()``.
- The log was replaced faster than kiel assumes below.

A topic can also be recreated and refilled without a failed fetch: during one long poll, or while its partition is
paused. kiel assumes that this takes 50 ms, and 1 s more per million records before the position. After such an
interval, it probes the log before it accepts the partition's next records: it compares the header of an earlier message
or batch, and starts the check if that has changed.

- Before Kafka 0.11, a probe fetches 16 bytes per partition. On a quiet topic, this adds one small request to each
  response that has records.
- From Kafka 0.11, a probe fetches a whole batch. kiel sends one only if the interval exceeds 1.5 s, or the next batch
  starts before the position. A consumer that keeps fetching with the default ``max_wait_time`` sends none.

If a probe fails or shows a change, but the check finds the same record, kiel accepts the next records without another
probe.
"""

import collections
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from tornado import gen

from kiel.constants import MAX_FETCH_BYTES
from kiel.consuming.fetching.fetch_requests import BOUNDED, RESPONSE_BYTES
from kiel.consuming.offsets import offsets, retriable_errors
from kiel.consuming.partitions import fingerprints
from kiel.exc import BrokerConnectionError, KielError
from kiel.protocol import errors, records
from kiel.protocol.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from kiel.protocol.list_offsets import EARLIEST
from kiel.protocol.primitives import NO_UUID
from kiel.protocol.records.batch import LENGTH_FROM
from kiel.runtime import clock, escaping, futures
lazy from kiel.connection import Connection
lazy from kiel.consuming.fetching.fetcher import Fetcher
lazy from kiel.consuming.offsets.positions import Positions
lazy from kiel.consuming.partitions.fingerprints import Fingerprint, Header
lazy from kiel.consuming.partitions.partition import PartitionReader

log = escaping.logger(__name__)

# The partitions in one request, and the fetch size of each. A larger batch needs a request of its own.
MAX_PARTITIONS = 100
FETCH_BYTES = 16 * 1024

# The outcomes of a check
TRUSTED = "trusted"  # The record is the same, or missing.
DIFFERENT = "different"  # The record has changed, or lies beyond the end of a log that may contain the position.
BEYOND_END = "beyond the end"  # The log ends before the position. It could grow back before the next fetch.
RETRY = "retry"


class Reading(NamedTuple):
    """What a fetch at one offset has found."""

    error_code: int
    fingerprint: Fingerprint | None
    header: Header | None


_NOTHING = Reading(0, None, None)


class ProbeRequest(FetchRequest):
    """Only these versions return the beginning of a message that exceeds the fetch size (KIP-74)."""

    def last_version(self) -> int:
        return BOUNDED - 1


class LogCheck:
    """The checks of one BrokerLoop. Their responses bypass ``handle_fetch_response``, which would deliver them."""

    def __init__(self, client: Any, fetcher: Fetcher, positions: Positions, broker_id: int) -> None:
        self._client = client
        self._fetcher = fetcher
        self._positions = positions
        self._broker_id = broker_id

    @gen.coroutine
    def probe(self, readers: list[PartitionReader]) -> Any:
        """Trust the readers whose Header is unchanged. Return the BrokerConnectionError of the request, or None."""
        wanted = {reader: reader.header for reader in readers if reader.header is not None}
        started_at = clock.now()
        try:
            connection = yield self._client.cluster.connection(self._broker_id)
            if connection.version_for(FetchRequest()) < fingerprints.KAFKA_0_11_FETCH:
                starts = {reader: (header.offset, fingerprints.HEADER.size) for reader, header in wanted.items()}
                fetched = yield self._fetch(connection, starts, ProbeRequest)
            else:
                # A ProbeRequest would make the broker convert its record batches, which it may refuse.
                batches = {reader: (header.offset, LENGTH_FROM + header.size) for reader, header in wanted.items()}
                fetched = yield self._fetch(connection, batches)
        except KielError as error:
            log.debug("cannot probe the logs of broker %d: %s", self._broker_id, error)
            for reader in wanted:
                reader.header = None
            self._fetcher.heal()
            # The check that follows reports any other error.
            return error if isinstance(error, BrokerConnectionError) else None
        for reader, header in wanted.items():
            if fingerprints.first_header(fetched[reader].records) != header:
                reader.header = None
            elif not reader.is_suspect:
                # A suspect reader still needs the check of its last record, because its log may have been truncated.
                reader.trust_log(started_at, reader.header)

    @gen.coroutine
    def sample(self, readers: list[PartitionReader]) -> Any:
        """Give these readers the Fingerprint of the record before their position. Each gets one attempt."""
        stood = {reader: _standing(reader) for reader in readers}
        started_at = clock.now()
        try:
            read = yield self._read({reader: reader.position - 1 for reader in readers})
        except KielError as error:
            # The next ordinary fetch reports the error.
            log.debug("cannot sample the logs of broker %d: %s", self._broker_id, error)
            read = {}
        for reader in self._unchanged(stood):
            _, fingerprint, header = read.get(reader, _NOTHING)
            reader.adopt_sample(fingerprint, header, started_at)

    @gen.coroutine
    def run(self, readers: list[PartitionReader]) -> Any:
        """Check these suspect readers. Return the KielError of a failed request, or None."""
        stood = {reader: _standing(reader) for reader in readers}
        started_at = clock.now()
        try:
            outcomes, headers = yield self._compare(readers)
        except KielError as error:
            self._fetcher.heal()
            if not retriable_errors.passes(error):
                for reader in self._unchanged(stood):
                    self._fetcher.fail(reader, error)
            return error
        invalid = collections.defaultdict(list)
        for reader in self._unchanged(stood):
            outcome = outcomes.get(reader, TRUSTED)
            if outcome == TRUSTED:
                reader.trust_log(started_at, headers.get(reader))
            elif reader.leader.replica is not None:
                # A follower may be behind, so its leader decides.
                self._fetcher.leave_replicas([reader])
            elif outcome == RETRY:
                self._fetcher.put_off(reader)
                self._fetcher.heal()
            else:
                invalid[outcome].append(reader)
        stood = {reader: stood[reader] for reader in invalid[BEYOND_END]}
        yield self._positions.out_of_range(self._broker_id, invalid[DIFFERENT], is_replaced=True)
        yield self._positions.out_of_range(self._broker_id, self._unchanged(stood))

    def _unchanged(self, stood: dict[PartitionReader, Any]) -> list[PartitionReader]:
        return [reader for reader in stood if stood[reader] == _standing(reader) and not self._client.closing]

    @gen.coroutine
    def _compare(self, readers: list[PartitionReader]) -> Any:
        """Return {reader: outcome} and {reader: Header} for those that the broker was asked about."""
        known = {reader: reader.fingerprint for reader in readers if reader.topic_id == NO_UUID}
        wanted = {reader: fingerprint for reader, fingerprint in known.items() if fingerprint is not None}
        outcomes: dict[PartitionReader, str] = {}
        out_of_range = {}
        read = yield self._read({reader: fingerprint.offset for reader, fingerprint in wanted.items()})
        for reader, fingerprint in wanted.items():
            code, found, _ = read[reader]
            # The ordinary fetch reports any other error, and the reader is then suspect again.
            reaction = errors.lookup(code).reaction
            if found is not None:
                outcomes[reader] = TRUSTED if found == fingerprint else DIFFERENT
            elif reaction == errors.REFRESH_METADATA:
                outcomes[reader] = RETRY
            elif reaction == errors.RESET_OFFSET:
                out_of_range[reader] = fingerprint
        # A fetch at the end of a log succeeds. Only the next offset shows that the log lacks this one.
        empty = [reader for reader in wanted if read[reader] == _NOTHING and _is_ahead(reader, wanted[reader])]
        following = yield self._read({reader: wanted[reader].offset + 1 for reader in empty})
        for reader in empty:
            if errors.lookup(following[reader].error_code).reaction == errors.RESET_OFFSET:
                out_of_range[reader] = wanted[reader]
        if out_of_range:
            outcomes.update((yield self._compare_with_log_starts(out_of_range)))
        return (outcomes, {reader: each.header for reader, each in read.items()})

    @gen.coroutine
    def _read(self, wanted: Mapping[PartitionReader, int]) -> Any:
        """Return {reader: Reading} of the records at these offsets."""
        read: dict[PartitionReader, Reading] = {}
        if not wanted:
            return read
        connection = yield self._client.cluster.connection(self._broker_id)
        fetched = yield self._fetch(connection, {reader: (offset, FETCH_BYTES) for reader, offset in wanted.items()})
        for reader, offset in wanted.items():
            data = fetched[reader]
            size = _size_needed(data, offset)
            if size is not None:
                data = (yield self._fetch(connection, {reader: (offset, size)}))[reader]
            steps = _search(offset, None if data.error_code else data.records, self._client.max_decompressed_bytes)
            found = yield futures.in_slices(steps)
            read[reader] = Reading(data.error_code, found, fingerprints.first_header(data.records))
        return read

    @gen.coroutine
    def _compare_with_log_starts(self, out_of_range: dict[PartitionReader, Fingerprint]) -> Any:
        """Each of these records has either expired, or lies beyond the end. Return {reader: outcome}."""
        tps = {reader: (reader.topic, reader.partition) for reader in out_of_range}
        starts, _ = yield offsets.ask(self._client, dict.fromkeys(tps.values(), EARLIEST))
        outcomes = {}
        for reader, fingerprint in out_of_range.items():
            start = starts[tps[reader]]
            if isinstance(start, KielError):
                outcomes[reader] = RETRY if retriable_errors.passes(start) else TRUSTED
            elif fingerprint.offset < start.offset:
                outcomes[reader] = TRUSTED
            else:
                outcomes[reader] = DIFFERENT if _is_ahead(reader, fingerprint) else BEYOND_END
        return outcomes

    @gen.coroutine
    def _fetch(
        self,
        connection: Connection,
        wanted: Mapping[PartitionReader, tuple[int, int]],
        request_class: type[FetchRequest] = FetchRequest,
    ) -> Any:
        """Return {reader: PartitionData}, given {reader: (offset, fetch size)}. This sees open transactions too."""
        by_topic = collections.defaultdict(list)
        for reader, (offset, size) in wanted.items():
            asked = FetchPartition(partition=reader.partition, fetch_offset=offset, partition_max_bytes=size)
            # A new leader must refuse this, because the leader epochs locate a truncation without a full replay.
            asked.current_leader_epoch = reader.leader.epoch
            by_topic[reader.topic].append(asked)
        topics = [FetchTopic(topic=topic, partitions=partitions) for topic, partitions in by_topic.items()]
        request = request_class(max_wait_ms=0, min_bytes=0, max_bytes=2 * RESPONSE_BYTES, topics=topics)
        # It reads an earlier offset, so its success says nothing about the fetch at the position.
        request.ends_refusals = False
        # A link that is fast enough for an ordinary fetch must be fast enough for this one.
        timeout_ms = self._client.max_wait_time + self._client.request_timeout_ms
        response = yield connection.send(request, timeout_ms)
        if response.throttle_time_ms and not response.responses:
            # From Kafka 2.0, a throttled fetch is empty. The connection holds this one for the throttle time.
            response = yield connection.send(request, timeout_ms + response.throttle_time_ms)
        found = {(topic.topic, each.partition_index): each for topic in response.responses for each in topic.partitions}
        omitted = PartitionData(error_code=offsets.LEADER_NOT_AVAILABLE)
        return {reader: found.get((reader.topic, reader.partition), omitted) for reader in wanted}


def _standing(reader: PartitionReader) -> tuple[Any, ...]:
    """An outcome applies only while these stay the same."""
    return reader.progress.moves, reader.buffer.fetch_offset, reader.leader.loop


def _is_ahead(reader: PartitionReader, fingerprint: Fingerprint) -> bool:
    """Whether the record is yet to be delivered again, so that a fetch at the position can succeed without it."""
    return fingerprint.offset >= (reader.position or 0)


def _size_needed(data: PartitionData, offset: int) -> int | None:
    """Return the size of a second fetch for this partition alone, or None if that would not return more."""
    if data.error_code:
        return None
    if not data.records:
        # From Kafka 0.10.1, only a request's first partition gets a batch that exceeds the fetch size (KIP-74).
        return FETCH_BYTES if offset < data.high_watermark else None
    size: int = records.first_size(data.records) or 0
    return size if len(data.records) < size <= MAX_FETCH_BYTES else None


def _search(offset: int, span: Any, max_decompressed_bytes: int) -> Iterator[Fingerprint | None]:
    """Look for the record at `offset` in short steps. The result is its Fingerprint, or None if it is missing."""
    try:
        for batch in records.batches(span):
            for columns in batch.columns(max_decompressed_bytes=max_decompressed_bytes):
                if columns is not None and columns.find(offset) < columns.count:
                    found = fingerprints.of(columns, columns.find(offset))
                    yield found if found.offset == offset else None
                    return
                yield None
    except KielError as error:
        log.debug("cannot read the record at offset %d again: %s", offset, error)
    yield None
