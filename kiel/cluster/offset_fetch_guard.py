"""Keeps a starting broker's "unknown topic" from being read as "no committed offset".

OffsetFetch returns UNKNOWN_TOPIC_OR_PARTITION for these causes:

================================= ===================== ====================
Cause                             Offsets in ZooKeeper  Offsets in Kafka
================================= ===================== ====================
There is no committed offset      every version         never
The topic does not exist          every version         Kafka 0.8.2
The broker knows no topics yet    every version         Kafka 0.8.2
================================= ===================== ====================

In the last case, later brokers return NOT_COORDINATOR, which every reader retries. kiel substitutes that error.
"""

import copy
from typing import Any

from tornado import gen

from kiel.protocol import errors, releases
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic
from kiel.runtime import clock, futures
lazy from kiel.cluster.cluster import Cluster
lazy from kiel.connection import Connection
lazy from kiel.protocol.offset_fetch import OffsetFetchResponse
lazy from kiel.protocol.schema import Request

API = "offset_fetch"

_UNKNOWN = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code
_NOT_COORDINATOR = errors.named("NOT_COORDINATOR").code


def applies(connection: Connection, request: Request) -> bool:
    """Whether the response to this request could hide committed offsets."""
    if request.api != API or connection.has_shown_topics:
        return False
    return request.last_version() == 0 or connection.versions == releases.KAFKA_0_8_2


def send(cluster: Cluster, connection: Connection, request: Request, timeout_ms: float | None = None) -> Any:
    """Like ``connection.send``, for a request that may be an OffsetFetch."""
    if applies(connection, request):
        return _send_after_metadata(cluster, connection, request, timeout_ms)
    return connection.send(request, timeout_ms)


@gen.coroutine
def _send_after_metadata(cluster: Cluster, connection: Connection, request: Request, timeout_ms: float | None) -> Any:
    """A broker handles a connection's requests in order. It could finish starting before a later Metadata request."""
    groups = request.groups or [request]
    topics = [MetadataRequestTopic(name=topic.name) for group in groups for topic in group.topics or ()]
    lookup = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
    lookup.may_list_all = True
    lookup.reports_refusals = False
    # Only both responses together show whether this request was refused.
    unreported = copy.copy(request)
    unreported.reports_refusals = False
    sent_at = clock.now()
    looking_up = futures.keep_quiet(connection.send(lookup, timeout_ms))
    response = yield connection.send(unreported, timeout_ms)
    response.request = request
    metadata = yield looking_up
    if any(topic.partitions for topic in metadata.topics):
        connection.has_shown_topics = True
    elif not metadata.brokers or any(topic.name in cluster.topics for topic in topics):
        # A starting Kafka 2.8 lists itself. If the topics were deleted instead, the refresh ends the retries.
        cluster.heal()
        _mark_retriable(response)
    cluster.refusals.observe(response, sent_at)
    return response


def _mark_retriable(response: OffsetFetchResponse) -> None:
    for topic in response.topics:
        for partition in topic.partitions:
            if partition.error_code == _UNKNOWN:
                partition.error_code = _NOT_COORDINATOR
