"""Limits the damage of a request above ``socket.request.max.bytes``, on which a broker disconnects without an error.

An unreliable network looks the same, so these rules change only what is sent and for how long. The batch stays in
doubt. A record above ``batch_bytes`` is *oversized*: it has its own batch, and smaller records do not depend on it.
"""

import itertools

from kiel.exc import BrokerConnectionError, RecordTooLargeError, RequestTimeoutError

if False:  # Python 2.7 has no typing module.
    from kiel.exc import KielError  # noqa: F401
    from kiel.producing.batch import Batch, Queue  # noqa: F401

# After this many disconnects, a batch's size is a likely cause.
SUSPECT_DISCONNECTS = 5

# A broker with a lower limit could not serve ordinary metadata and group requests.
ALWAYS_ACCEPTED_BYTES = 4096


def is_disconnect(error):
    # type: (KielError) -> bool
    """Whether the broker closed an established connection."""
    if not isinstance(error, BrokerConnectionError) or isinstance(error, RequestTimeoutError):
        return False
    return error.stage in ("read", "write") and not error.permanent


def request_bytes(batch, max_request_bytes):
    # type: (Batch, int) -> int
    """Return the size up to which the batch shares a request with others. Each disconnect halves it."""
    return max_request_bytes >> batch.disconnects


def is_suspect(batch, accepted_bytes, now):
    # type: (Batch, int, float) -> bool
    """Whether a batch whose latest attempt ended in a disconnect may be too large for the broker.

    `accepted_bytes` is the size of the largest acknowledged batch. A smaller one is suspected only when time runs out,
    in case the limit was lowered.
    """
    if batch.disconnects >= SUSPECT_DISCONNECTS and batch.sent_bytes > max(accepted_bytes, ALWAYS_ACCEPTED_BYTES):
        return True
    return batch.is_oversized and now > (batch.created + batch.deadline) / 2.0


def blocks_smaller_records(queue, batch):
    # type: (Queue, Batch) -> bool
    """Whether retrying an oversized record until its deadline would make smaller records expire behind it."""
    return batch.is_oversized and any(not each.is_oversized for each in itertools.chain(queue.in_flight, queue.waiting))


def explain(batch, error):
    # type: (Batch, KielError) -> KielError
    """Return the disconnect `error` with the batch's size and the remedy."""
    text = (
        "a %s of %d bytes for %s may exceed the broker's socket.request.max.bytes; set max_request_bytes below that "
        "limit" % ("record" if batch.builder.count == 1 else "batch", batch.sent_bytes, batch.partition_name)
    )
    if batch.is_oversized:
        return RecordTooLargeError("%s (%s)" % (text, error))
    assert isinstance(error, BrokerConnectionError)
    return BrokerConnectionError(error.address, error.stage, "%s; %s" % (error.reason, text))
