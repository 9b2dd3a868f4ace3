"""Searches a partition's log for a batch that the broker's duplicate detection no longer recognizes.

Each stored batch has its producer id, epoch and sequence number in its header, so a match proves that it was written.
A miss proves nothing: compaction or retention may have removed the batch.
"""

from collections.abc import Iterator
from typing import Any

from tornado import gen

from kiel.exc import KielError, UncertainError
from kiel.producing.batch_completion import ACKNOWLEDGED, FAILED, NO_TIMESTAMP, RETRIABLE, Result
from kiel.producing.batching import may_pass
from kiel.protocol import errors, records
from kiel.protocol.fetch import FetchPartition, FetchRequest, FetchTopic
from kiel.protocol.records.batch import APPEND_TIME
from kiel.runtime import futures
lazy from kiel.producing.batch import ProducerBatch
lazy from kiel.producing.producer_interface import Producer
lazy from kiel.protocol.fetch import FetchResponse
lazy from kiel.protocol.primitives import Span

# A dedicated connection, so that a fetch quota cannot throttle produce requests.
LANE = "log search"

FETCH_BYTES = 1024 * 1024


@gen.coroutine
def search(client: Producer, batch: ProducerBatch) -> Any:
    """Read the offsets in ``batch.search_range`` from the batch's broker, and return this attempt's Result."""
    cluster = client.cluster
    ids = cluster.cluster_id, cluster.topic_ids.get(batch.topic)
    try:
        stored = yield _find(client, batch)
        # The search has its own connection. In a cluster that has replaced this one, the producer id is another's.
        yield cluster.verify(batch.broker_id, [batch.topic])
        if ids != (cluster.cluster_id, cluster.topic_ids.get(batch.topic)):
            raise KielError("%s: the topic or cluster was replaced during a search of its log" % batch.partition_name)
    except KielError as error:
        if not may_pass(error):
            return Result(FAILED, UncertainError(error), None)
        yield cluster.heal()
        return Result(RETRIABLE, error, None)
    append_time = stored.max_timestamp if stored.timestamp_type == APPEND_TIME else NO_TIMESTAMP
    return Result(ACKNOWLEDGED, None, (stored.base_offset, append_time))


@gen.coroutine
def _find(client: Producer, batch: ProducerBatch) -> Any:
    """Return the stored batch or raise KielError. Narrows ``search_range``, so that a retry resumes the search."""
    offset, end = batch.search_range
    while offset < end and batch.waiters:
        (response,) = (yield client.send({batch.broker_id: _fetch_request(batch, offset)}, lane=LANE)).values()
        if isinstance(response, KielError):
            raise response
        stored = yield futures.in_slices(_scan(batch, _read_records(batch, response)))
        if stored is None or stored.next_offset <= offset:
            # The fetch was throttled, or a new leader's high watermark is behind.
            raise errors.exception(errors.named("OFFSET_NOT_AVAILABLE").code, about=batch.partition_name)
        if _matches(batch, stored) and stored.base_offset < end:
            return stored
        offset = stored.next_offset
        batch.search_range = offset, end
    raise KielError("%s: the broker acknowledged a later batch, but this one is not in its log" % batch.partition_name)


def _fetch_request(batch: ProducerBatch, offset: int) -> FetchRequest:
    """Return a read_uncommitted fetch, because the batch may belong to an open transaction."""
    partition = FetchPartition(partition=batch.partition, fetch_offset=offset, partition_max_bytes=FETCH_BYTES)
    topic = FetchTopic(topic=batch.topic, partitions=[partition])
    return FetchRequest(max_wait_ms=0, min_bytes=1, isolation_level=0, topics=[topic], forgotten_topics_data=[])


def _read_records(batch: ProducerBatch, response: FetchResponse) -> Span | None:
    """Return the response's records, or None if it has none. Raise its error."""
    partitions = [each for topic in response.responses for each in topic.partitions]
    for each in [response] + partitions:
        if each.error_code:
            about = "reading %s to verify a batch whose acknowledgement was lost" % batch.partition_name
            raise errors.exception(each.error_code, about=about)
    return partitions[0].records if partitions else None


def _scan(batch: ProducerBatch, span: Span | None) -> Iterator[records.Batch]:
    """Yield the stored batches, up to and including the one that matches."""
    for stored in records.batches(span):
        yield stored
        if _matches(batch, stored):
            return


def _matches(batch: ProducerBatch, stored: records.Batch) -> bool:
    return (stored.producer_id, stored.producer_epoch) == batch.identity and stored.base_sequence == batch.sequence
