"""Adapts to the size limits that brokers rarely report. Callers pass the time in seconds.

A broker rejects a batch above the topic's ``max.message.bytes``. That limit applies after compression, so
MaxMessageBytesEstimator estimates both a compressed size and the compression ratio.

A broker disconnects without an error on a request above ``socket.request.max.bytes``. An unreliable network looks the
same, so the functions here change only what is sent and for how long. The batch stays in doubt. A record above
``batch_bytes`` is *oversized*: it has its own batch, and smaller records do not depend on it.

kiel splits a batch that exceeds ``max.message.bytes``, keeps that topic's batches smaller, and tries larger ones after
a minute.

An oversized record that smaller ones wait behind, in its partition or for buffer space, fails after five disconnects if
the brokers have never acknowledged a batch that large. Otherwise it fails after a disconnect in the second half of its
delivery timeout.
"""

from kiel.exc import BrokerConnectionError, RecordTooLargeError, RequestTimeoutError
lazy from kiel.exc import KielError
lazy from kiel.producing.batch import ProducerBatch

# The limit may have been raised, so the target size doubles after this long without a rejection.
RETRY_SECONDS = 60.0

# Compression ratios vary: a batch within this factor of the target size is sent without splitting.
_TOLERANCE = 1.125

# After this many disconnects, a batch's size is a likely cause.
SUSPECT_DISCONNECTS = 5

# A broker with a lower limit could not serve ordinary metadata and group requests.
ALWAYS_ACCEPTED_BYTES = 4096


class MaxMessageBytesEstimator:
    """One topic's estimated limit, created when a batch is rejected.

    :param configured: the configured maximum batch size before compression

    ``most_bytes`` is the current maximum for this topic.
    """

    __slots__ = ("_configured", "_target", "_accepted", "_refused", "_ratio", "_retry_at")

    def __init__(self, configured: int) -> None:
        self._configured = configured
        self._target = configured
        # The largest accepted and the smallest rejected size. Like _target, both are after compression.
        self._accepted: int = 0
        self._refused: float = float("inf")
        self._ratio = 0.0
        self._retry_at = 0.0

    @property
    def most_bytes(self) -> int:
        return max(1, min(self._configured, int(self._target / (self._ratio or 1))))

    @property
    def is_over(self) -> bool:
        """Whether batches are back at the configured size."""
        return self._refused == float("inf") and self.most_bytes == self._configured

    def refuse(self, raw: int, sent: int, now: float) -> None:
        """Record that a batch of `raw` bytes, `sent` after compression, was too large."""
        self._note_ratio(raw, sent)
        if sent <= self._accepted:
            # The limit was lowered.
            self._accepted = 0
        self._refused = min(sent, self._refused)
        self._target = max(self._accepted, int(self._refused) // 2, 1)
        self._retry_at = now + RETRY_SECONDS

    def accept(self, raw: int, sent: int, now: float) -> None:
        """Record that a batch was accepted."""
        self._note_ratio(raw, sent)
        self._accepted = max(sent, self._accepted)
        if sent >= self._refused:
            self._refused = float("inf")
        self._target = max(self._target, self._accepted)
        if now >= self._retry_at:
            self._target *= 2
            self._refused = float("inf")
            self._retry_at = now + RETRY_SECONDS

    def parts(self, sent: int) -> int:
        """Return how many batches a batch of `sent` compressed bytes must be split into."""
        if sent < self._refused and sent <= self._target * _TOLERANCE:
            return 1
        return max(2, -(-sent // self._target))

    def _note_ratio(self, raw: int, sent: int) -> None:
        # Rise immediately and fall slowly: a rejected batch costs more than a small one.
        ratio = sent / raw
        self._ratio = max(ratio, self._ratio + (ratio - self._ratio) / 4)


def is_disconnect(error: KielError) -> bool:
    """Whether the broker closed an established connection."""
    if not isinstance(error, BrokerConnectionError) or isinstance(error, RequestTimeoutError):
        return False
    return error.stage in ("read", "write") and not error.permanent


def is_suspect(batch: ProducerBatch, accepted_bytes: int, now: float, delivery_timeout: float) -> bool:
    """Whether a batch whose latest attempt ended in a disconnect may be too large for the broker.

    `accepted_bytes` is the size of the largest acknowledged batch. A smaller one is suspected only when time runs out,
    in case the limit was lowered.
    """
    if batch.disconnects >= SUSPECT_DISCONNECTS and batch.sent_bytes > max(accepted_bytes, ALWAYS_ACCEPTED_BYTES):
        return True
    return batch.is_oversized and now > batch.deadline - delivery_timeout / 2.0


def explain(batch: ProducerBatch, error: KielError) -> KielError:
    """Return the disconnect `error` with the batch's size and the remedy."""
    text = (
        "a %s of %d bytes for %s may exceed the broker's socket.request.max.bytes; set max_request_bytes below that "
        "limit" % ("record" if batch.builder.count == 1 else "batch", batch.sent_bytes, batch.partition_name)
    )
    if batch.is_oversized:
        return RecordTooLargeError("%s (%s)" % (text, error))
    assert isinstance(error, BrokerConnectionError)
    return BrokerConnectionError(error.address, error.stage, "%s; %s" % (error.reason, text))
