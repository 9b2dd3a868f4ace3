"""Share sessions: ShareFetch and ShareAcknowledge."""

import collections
import datetime
from collections.abc import Generator
from typing import Any

from tornado import gen

from kiel.protocol import errors, share_acknowledge, share_fetch
from kiel.runtime import clock
from kiel.testing.apis.share_groups import share_group
from kiel.testing.state.errors import ApiError, attempt, codes
lazy from kiel.protocol.schema import Struct
lazy from kiel.protocol.share_acknowledge import (
    AcknowledgementBatch,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
)
lazy from kiel.protocol.share_fetch import ShareFetchRequest, ShareFetchResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode
lazy from kiel.testing.state.errors import InjectedError
lazy from kiel.testing.state.share_group import DeliveryWindow

type Key = tuple[bytes, int]  # topic id and partition
type ShareRequest = ShareFetchRequest | ShareAcknowledgeRequest

OPEN = 0
CLOSE = -1


class BrokerShareSession:
    """A member's session at one broker. Closing it, or its ``connection``, releases the member's records."""

    def __init__(self, broker: BrokerNode, request: ShareRequest) -> None:
        self._broker = broker
        self._group_id = request.group_id
        self._member_id = request.member_id
        self.connection = 0
        self.epoch = 0
        self.is_closed = False
        self.partitions: collections.deque[Key] = collections.deque()
        self._windows: set[DeliveryWindow] = set()

    def close(self) -> None:
        self.is_closed = True
        del self._broker.share_sessions[self._group_id, self._member_id]
        for window in self._windows:
            window.release(self._member_id)

    def _window(self, key: Key, error: InjectedError) -> DeliveryWindow:
        cluster = self._broker.cluster
        tp = cluster.names_by_id().get(key[0], ""), key[1]
        code = (error.code_for(*tp) or self._broker.partition_error(*tp)) if tp[0] else codes.UNKNOWN_TOPIC_ID
        if code:
            raise ApiError(code)
        window = share_group(cluster, self._group_id).window(tp)
        self._windows.add(window)
        return window

    def acknowledge(self, request: ShareRequest, error: InjectedError) -> dict[Key, dict[str, Any]]:
        def apply(key: Key, batches: list[AcknowledgementBatch]) -> None:
            self._window(key, error).acknowledge(self._member_id, batches)

        return {key: attempt(0, apply, key, batches) for key, batches in _named(request) if batches}

    def acquire(self, request: ShareRequest, error: InjectedError) -> dict[Key, dict[str, Any]]:
        results: dict[Key, dict[str, Any]] = {}
        count = request.max_records
        size = request.max_bytes
        for key in self.partitions:
            try:
                data, ranges = self._window(key, error).acquire(self._member_id, count if size > 0 else 0, size)
            except ApiError as failure:
                results[key] = dict(error_code=failure.code)
                continue
            if ranges:
                count = count - sum(last - first + 1 for first, last, _ in ranges)
                size = size - len(data)
                acquired = [
                    share_fetch.AcquiredRecords(first_offset=first, last_offset=last, delivery_count=deliveries)
                    for first, last, deliveries in ranges
                ]
                results[key] = dict(records=data, acquired_records=acquired)
        self.partitions.rotate(-1)
        return results


def _named(request: ShareRequest) -> list[tuple[Key, list[AcknowledgementBatch]]]:
    return [
        ((topic.topic_id, each.partition_index), each.acknowledgement_batches)
        for topic in request.topics
        for each in topic.partitions
    ]


def _session[R: ShareRequest](broker: BrokerNode, call: Call[R], error: InjectedError) -> BrokerShareSession:
    """Return the request's session, with its epoch advanced, or raise ApiError."""
    request = call.body
    code = error.request_code
    key = (request.group_id, request.member_id)
    epoch = request.share_session_epoch
    session = broker.share_sessions.get(key)
    if code == codes.SHARE_SESSION_NOT_FOUND and session is not None:
        session.close()
    if code and code != codes.INVALID_RECORD_STATE and errors.lookup(code).reaction != errors.REFRESH_METADATA:
        raise ApiError(code)
    if epoch == OPEN and call.api == "share_fetch":
        if any(batches for _, batches in _named(request)):
            raise ApiError(codes.INVALID_REQUEST, "A request that opens a session cannot acknowledge.")
        session = broker.share_sessions.setdefault(key, BrokerShareSession(broker, request))
        session.connection = call.connection
        session.partitions.clear()
    elif session is None and epoch != OPEN:
        raise ApiError(codes.SHARE_SESSION_NOT_FOUND)
    elif session is None or epoch == OPEN or epoch not in (CLOSE, session.epoch):
        raise ApiError(codes.INVALID_SHARE_SESSION_EPOCH)
    session.epoch = epoch + 1
    return session


def _response(
    broker: BrokerNode,
    request: ShareRequest,
    results: dict[Key, dict[str, Any]],
    topic_class: type[Struct],
    partition_class: type[Struct],
    **defaults: object,
) -> Any:
    topics = collections.defaultdict(list)
    defaults["current_leader"] = share_acknowledge.ShareLeader(leader_id=-1, leader_epoch=-1)
    for (topic_id, partition), fields in sorted(results.items()):
        topics[topic_id].append(partition_class(partition_index=partition, **dict(defaults, **fields)))
    return request.response(
        acquisition_lock_timeout_ms=int(broker.cluster.group_config(request.group_id, "share.record.lock.duration.ms")),
        responses=[topic_class(topic_id=topic_id, partitions=each) for topic_id, each in topics.items()],
    )


@gen.coroutine
def handle_share_fetch(
    broker: BrokerNode, call: Call[ShareFetchRequest], error: InjectedError
) -> Generator[Any, Any, ShareFetchResponse]:
    request = call.body
    deadline = clock.now() + call.body.max_wait_ms / 1000.0
    try:
        session = _session(broker, call, error)
    except ApiError as refusal:
        return request.response(error_code=refusal.code, error_message=refusal.message)
    acknowledged = session.acknowledge(request, error)
    forgotten = {(topic.topic_id, each) for topic in request.forgotten_topics_data for each in topic.partitions}
    keys = dict.fromkeys(list(session.partitions) + [key for key, _ in _named(request)])
    session.partitions = collections.deque(key for key in keys if key not in forgotten)
    if request.share_session_epoch == CLOSE:
        session.close()
    results: dict[Key, dict[str, Any]] = {}
    while not (session.is_closed or request.is_renew_ack):
        results = session.acquire(request, error)
        wait = datetime.timedelta(seconds=deadline - clock.now())
        if results or wait.total_seconds() <= 0 or not (yield broker.cluster.changed.wait(wait)):
            break
    for key, fields in acknowledged.items():
        results.setdefault(key, {}).update(("acknowledge_" + name, value) for name, value in fields.items())
    classes = share_fetch.ShareFetchableTopicResponse, share_fetch.ShareFetchPartitionData
    return _response(broker, request, results, *classes, records=b"")


def handle_share_acknowledge(
    broker: BrokerNode, call: Call[ShareAcknowledgeRequest], error: InjectedError
) -> ShareAcknowledgeResponse:
    try:
        session = _session(broker, call, error)
    except ApiError as refusal:
        return call.body.response(error_code=refusal.code, error_message=refusal.message)
    results = session.acknowledge(call.body, error)
    if call.body.share_session_epoch == CLOSE:
        session.close()
    classes = share_acknowledge.ShareAcknowledgeTopicResponse, share_acknowledge.ShareAcknowledgePartitionData
    return _response(broker, call.body, results, *classes)


APIS = (
    (share_fetch.ShareFetchRequest, 2, handle_share_fetch),
    (share_acknowledge.ShareAcknowledgeRequest, 2, handle_share_acknowledge),
)
