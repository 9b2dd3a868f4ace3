"""Exchanges share session requests with one broker, one at a time on a dedicated connection."""

import contextvars
import functools
import math
from collections.abc import Iterator
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.connection.pending_requests import MAX_THROTTLE_SECONDS
from kiel.exc import BrokerConnectionError, BrokerError, KielError, ProtocolError
from kiel.protocol import errors
from kiel.runtime import clock, futures
from kiel.runtime.log_once import WARN_AFTER_SECONDS
from kiel.share.lock_tracker import AckRange, Acks, LockTracker, SharePartition
from kiel.share.record_decoder import ShareRecordDecoder
from kiel.share.session import ShareSession
lazy from kiel.connection import Connection
lazy from kiel.protocol.schema import Request
lazy from kiel.protocol.share_acknowledge import ShareAcknowledgePartitionData, ShareAcknowledgeResponse
lazy from kiel.protocol.share_fetch import ShareFetchPartitionData, ShareFetchResponse
lazy from kiel.share.fetcher import ShareFetcher

type ShareResponse = ShareFetchResponse | ShareAcknowledgeResponse
type PartitionData = ShareFetchPartitionData | ShareAcknowledgePartitionData

LANE = "share"

# No broker locks this many offsets for one request.
MAX_ACQUIRED_OFFSETS = 2**26

# Kafka's default quota.window.num times quota.window.size.seconds. A fetch within this time of a throttled one is
# measured against the same traffic, and is likely to be throttled too.
QUOTA_WINDOW_SECONDS = 11.0


class ShareSessionHandler:
    """The session and locks at one leader. Its ShareFetcher decides when it sends and how much it acquires.

    ``requested`` is the record limit of the fetch in flight. ``had_records`` and ``is_drained`` describe the previous
    fetch, if any. No request is sent before ``not_before``, and no fetch before ``next_fetch``.
    """

    def __init__(self, fetcher: ShareFetcher, broker_id: int, session: ShareSession, locks: LockTracker) -> None:
        self._fetcher = fetcher
        self._client = fetcher.client
        self._broker_id = broker_id
        self.session = session
        self.locks = locks
        self.assigned: frozenset[SharePartition] = frozenset()
        self.is_busy = False
        self.had_records = False
        self.is_drained = False
        self.requested = 0
        self._failures = 0
        self._warn_at = math.inf  # if the current failures last until then
        self.not_before = -math.inf
        self.next_fetch = self.not_before
        self.fetched_at = self.not_before
        self.sent_at = self.not_before
        self._quiet_since = clock.now()
        self.connection: Connection | None = None
        self._unanswered: Request | None = None
        self._acks: Acks = {}
        self._decoders: list[ShareRecordDecoder] = []

    def connect(self) -> None:
        self.is_busy = True
        self._fetcher.tasks.when_ended(self._client.cluster.connection(self._broker_id, LANE), self._connected)

    def _connected(self, opening: Future[Connection]) -> None:
        error = opening.exception() or opening.result().cause
        if error is None:
            self.connection = opening.result()
            self.connection.on_fail.append(self._disconnected)
            self.connection.has_locks = lambda: bool(self.locks)
        else:
            self._fail(error)
            self._fetcher.refresh_metadata()
        self._finish()
        self._fetcher.wake()

    def _disconnected(self, connection: Connection) -> None:
        """The session ends with its connection, and the broker releases its records."""
        self.connection = None
        self.session.reset()
        self.locks.lose(self.locks.acquisitions(), str(connection.cause))
        self._fetcher.wake()

    # -- requests

    def fetch(
        self, acks: Acks, count: int, wait: float, idle_interval: float, only: frozenset[SharePartition] = frozenset()
    ) -> None:
        """Acquire up to `count` records. If there are none, the next fetch follows after at least `idle_interval`."""
        self.requested = count
        self.fetched_at = clock.now()
        self.next_fetch = self.fetched_at + idle_interval
        self._send(self.session.fetch(only or self.assigned, acks, count, wait, self._client.max_bytes), acks, wait)

    def acknowledge(self, acks: Acks) -> None:
        if self.session.is_open:
            self._send(self.session.acknowledge(acks), acks)
        else:
            # Locks outlive a session on the same connection, but an opening request cannot acknowledge.
            self._send(self.session.open(), {})

    def close_session(self) -> None:
        self._send(self.session.close(), {})

    def _send(self, request: Request, acks: Acks, wait: float = 0.0) -> None:
        self.is_busy = True
        self._acks = acks
        self.sent_at = clock.now()
        timeout_ms = self._client.request_timeout_ms + 1000 * wait
        self._unanswered = request
        # Deserializers and handlers see the sender's context variables, not those of the connection.
        self._context = contextvars.copy_context()
        sending = self._client.send({self._broker_id: request}, timeout_ms, LANE)
        self._fetcher.tasks.when_ended(sending, functools.partial(self._sent, request))

    def _sent(self, request: Request, sending: Future[dict[int, KielError | None]]) -> None:
        """If `read` has delivered the response, the application may already have caused the next request."""
        error = sending.exception() or sending.result()[self._broker_id]
        if error is not None:
            self._fail(error)
        if self._unanswered is request:
            self._decode()
        if not self.is_busy:
            self._fetcher.wake()

    def _decoding_steps(self) -> Iterator[None]:
        for decoder in self._decoders:
            yield from decoder.steps()
            yield None

    def _decode(self) -> None:
        self._unanswered = None
        steps = self._decoding_steps()
        if futures.are_taken(steps):
            self._finish()
        else:
            self._fetcher.tasks.spawn(self._finish_after(steps))

    @gen.coroutine
    def _finish_after(self, steps: Iterator[None]) -> Any:
        try:
            yield gen.moment
            yield futures.in_slices(steps)
        finally:
            try:
                self._finish()
            except Exception as error:
                # As for an error in `read`: records that the receiver did not take must not stay locked.
                self._fail(error)
            self._fetcher.wake()

    def _finish(self) -> None:
        decoders = self._decoders
        self._decoders = []
        if self.requested:
            self.had_records = bool(decoders)
            self.is_drained = not decoders
        if decoders:
            self.next_fetch = -math.inf
        self.is_busy = False
        self.requested = 0
        self._acks = {}
        self._fetcher.receive(decoders)

    # -- responses

    def read(self, response: ShareResponse) -> KielError | None:
        """Apply a ShareFetch or ShareAcknowledge response. Return the error if the whole request failed."""
        if response.error_code:
            return self._error(response.error_code, response.error_message)
        if response.acquisition_lock_timeout_ms > 0:
            self.locks.lock_seconds = response.acquisition_lock_timeout_ms / 1000.0
        # These may belong to a deleted topic, which the metadata no longer names.
        acknowledged = {tp.topic_id: tp.topic for tp in self._acks}
        results: dict[SharePartition, PartitionData] = {}
        for topic in response.responses:
            name = acknowledged.get(topic.topic_id) or self._client.cluster.topic_names.get(topic.topic_id)
            for each in topic.partitions if name else ():
                results[SharePartition(name, each.partition_index, topic.topic_id)] = each
        is_fetch = response.api == "share_fetch"
        failures = self._failures
        # Confirmations go first, because a failure also expires the old locks of other partitions.
        refused = []
        for tp, ranges in self._acks.items():
            if tp in results and not _acknowledge_code(results[tp], is_fetch):
                self.locks.confirm(ranges, self.sent_at)
            else:
                refused.append(tp)
        for tp in refused:
            self._acknowledgement_failed(tp, self._acks[tp], results.get(tp), is_fetch, response)
        failed = set()
        for tp, result in results.items() if is_fetch else ():
            if result.error_code:
                failed.add(tp)
                self._partition_failed(tp, self._error(result.error_code, result.error_message, tp), result, response)
            elif result.acquired_records:
                self._acquired(tp, result, response.request.max_wait_ms / 1000.0)
        if is_fetch:
            self._fetcher.fetch_answered(self.session.partitions, failed)
        if self._decoders:
            self._quiet_since = self.sent_at
        elif is_fetch:
            self._client.cluster.isolation.note_empty_fetch(self._broker_id, self._quiet_since)
        if self.requested and response.throttle_time_ms > 0 and not self._decoders:
            # The broker acquires records before it checks the quota, and then omits them from its response.
            pause = QUOTA_WINDOW_SECONDS + min(response.throttle_time_ms / 1000.0, MAX_THROTTLE_SECONDS)
            self.next_fetch = clock.now() + pause
            self._fetcher.throttled(self._broker_id, pause)
        if self._failures == failures and (self._acks or self.requested):
            self._failures = 0
        # Waiting for the result of send() would cost each batch an event-loop iteration.
        self._context.run(self._decode)
        return None

    def _acknowledgement_failed(
        self,
        tp: SharePartition,
        ranges: list[AckRange],
        result: PartitionData | None,
        is_fetch: bool,
        response: ShareResponse,
    ) -> None:
        if result is None:
            return self.locks.lose({each.acquisition for each in ranges}, "the response omitted the partition")
        code = _acknowledge_code(result, is_fetch)
        error = self._error(code, result.acknowledge_error_message if is_fetch else result.error_message, tp)
        if error.name == "INVALID_RECORD_STATE":
            if self.locks.refuse(ranges, clock.now()):
                self._fetcher.renewal_refused(error)
        elif _is_leader_error(error):
            self._partition_failed(tp, error, result, response)
        elif error.retriable:
            self._back_off()
        else:
            self.locks.lose({each.acquisition for each in ranges}, str(error))

    def _acquired(self, tp: SharePartition, result: PartitionData, wait: float) -> None:
        ranges = sorted((each.first_offset, each.last_offset, each.delivery_count) for each in result.acquired_records)
        end = ranges[0][0]
        count = 0
        for first, last, _ in ranges:
            count += last + 1 - first
            if not end <= first <= last + 1 or count > MAX_ACQUIRED_OFFSETS:
                raise ProtocolError("invalid acquired offsets for %s[%d]" % tp[:2], "share_fetch")
            end = last + 1
        # After a blocked event loop, the locks are older than the response seems.
        acquisitions = self.locks.acquire(tp, ranges, min(clock.now(), self.sent_at + wait))
        self._decoders.append(ShareRecordDecoder(result.records, acquisitions, self._client.max_decompressed_bytes))

    def _partition_failed(
        self, tp: SharePartition, error: BrokerError, result: PartitionData, response: ShareResponse
    ) -> None:
        cluster = self._client.cluster
        if _is_leader_error(error):
            # Locks do not move with the leadership.
            self.locks.lose(self.locks.acquisitions(tp), str(error))
            cluster.follow({tp[:2]: result.current_leader}, response.node_endpoints)
            if cluster.leader(*tp[:2]) not in (self._broker_id, None):
                return
            self._fetcher.refresh_metadata()
        self._fetcher.back_off(tp, error)

    def _fail(self, error: BaseException) -> None:
        self.session.reset()
        is_retriable = is_retriable_error(error)
        if not is_retriable or getattr(error, "name", None) == "SHARE_SESSION_NOT_FOUND":
            self.locks.lose(self.locks.acquisitions(), str(error))
        if not is_retriable:
            self._client.cluster.disconnect(self._broker_id, LANE)
            self._fetcher.report(error)
        self._back_off()
        # RefusalTracker reports the brokers' errors.
        if is_retriable and not isinstance(error, BrokerError) and clock.now() >= self._warn_at:
            self._warn_at = math.inf
            self._fetcher.unreachable(error)

    def _back_off(self) -> None:
        # The Cluster logs an outage of all brokers.
        if not self._failures or self._client.cluster.is_out_of_reach:
            self._warn_at = clock.now() + WARN_AFTER_SECONDS
        self.locks.expire(clock.now())
        self.not_before = clock.now() + self._fetcher.tasks.backoff(self._failures)
        self._failures += 1

    def _error(self, code: int, message: str | None, tp: SharePartition | None = None) -> BrokerError:
        about = "broker %d" % self._broker_id if tp is None else "%s[%d]" % tp[:2]
        return errors.exception(code, "share group %s, %s" % (self._client.group_name, about), message)


def is_retriable_error(result: object) -> bool:
    if isinstance(result, BrokerConnectionError):
        return not result.permanent
    return bool(getattr(result, "retriable", False))


def _acknowledge_code(result: PartitionData, is_fetch: bool) -> int:
    code: int = result.acknowledge_error_code if is_fetch else result.error_code
    return code


def _is_leader_error(error: BrokerError) -> bool:
    return bool(errors.lookup(error.code).reaction == errors.REFRESH_METADATA or error.name == "FENCED_STATE_EPOCH")
