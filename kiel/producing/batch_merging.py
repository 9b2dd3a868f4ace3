"""Decides which waiting batches of a partition are sent as one. Callers pass the time in seconds.

A batch's records expire together, so a batch closes at a tenth of the delivery timeout. But a request carries one batch
per partition, and a broker that needs longer than that for a request would fall ever further behind. Batches that only
their age has closed therefore merge when they are sent.

A merged batch expires with its newest record, which postpones the deadlines of the others. That must not prolong the
wait for a broker that has failed, so a batch is absorbed only if the broker has acknowledged records since it opened.

Merged batches stay within ``batch_size`` and ``batch_bytes``, and nothing is merged with ``required_acks=0``. When a
broker becomes slow, records can still expire until it has answered the requests that were already in flight.

A batch that has headers does not merge with one that has none, until the partition has accepted headers. Before Kafka
2.4, such flushes also get separate batches. That limits the failures in a topic with an old message format.
"""

import itertools

from kiel.producing import invalid_records
lazy from kiel.producing.batch import ProducerBatch, Queue

# A batch accepts records for this part of the delivery timeout, which limits how late its first one fails.
MAX_OPEN_FRACTION = 0.1

# In another batch, a record's offset delta, timestamp delta and length grow by at most this much.
_DELTA_BYTES = 14

# The Java client's default batch size, which a topic's max.message.bytes is unlikely to be below
_SAFE_BYTES = 16384


def limit_growth(batches: list[ProducerBatch], accepted_bytes: int, response_at: float) -> list[ProducerBatch]:
    """Return the first of the `mergeable` batches, as many as should be sent together.

    A batch above the topic's unknown max.message.bytes stops a partition for several round trips. It therefore exceeds
    the partition's `accepted_bytes` only as far as it must to outlast its response, expected at `response_at`.
    """
    size = batches[0].builder.size
    for count in range(1, len(batches)):
        size += _absorbed_bytes(batches[count])
        if size > max(accepted_bytes, _SAFE_BYTES) and response_at < batches[count - 1].deadline:
            return batches[:count]
    return batches


def mergeable(
    queue: Queue,
    max_records: int,
    max_bytes: int,
    acknowledged_at: float,
    separates_headers: bool,
    separates_timestamps: bool,
) -> list[ProducerBatch]:
    """Return the queue's first waiting batch, and those that it can absorb.

    `acknowledged_at` is when the partition's leader last acknowledged a batch of any partition.
    With `separates_headers`, a batch that has headers does not merge with one that has none.
    With `separates_timestamps`, batches whose timestamps are far apart do not merge.
    """
    first = queue.waiting[0]
    found = [first]
    is_healthy = queue.confirmed is not None and first.failure is None
    if not (is_healthy and first.spans_flushes):
        return found
    count = first.builder.count
    size = first.builder.size
    for later in itertools.islice(queue.waiting, 1, None):
        if not found[-1].is_aged or later.created > acknowledged_at:
            break
        if later.builder.magic != first.builder.magic or not first.accepts_generation(later.generation):
            break
        if separates_headers and later.has_headers != first.has_headers:
            break
        count += later.builder.count
        size += _absorbed_bytes(later)
        if count > max_records or size > max_bytes:
            break
        if separates_timestamps and invalid_records.are_far_apart(first.timestamps + later.timestamps):
            break
        found.append(later)
    return found


def merged_bytes(batch: ProducerBatch) -> int:
    """Return an upper bound of the batch's uncompressed size, once it has encoded the batches that it absorbed."""
    return batch.builder.size + sum(_absorbed_bytes(later) for _, later in batch.absorbed)


def _absorbed_bytes(batch: ProducerBatch) -> int:
    builder = batch.builder
    return builder.size + (builder.count * _DELTA_BYTES if builder.magic == 2 else 0)
