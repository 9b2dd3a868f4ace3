"""Estimates a topic's max.message.bytes from the batches that brokers accept and reject.

Brokers rarely report the limit, and it applies after compression. This module therefore estimates both a compressed
size and the compression ratio. Callers pass the time in seconds.
"""

# The limit may have been raised, so the target size doubles after this long without a rejection.
RETRY_SECONDS = 60.0

# Compression ratios vary: a batch within this factor of the target size is sent without splitting.
_TOLERANCE = 1.125


class MaxMessageBytesEstimator(object):
    """One topic's estimated limit, created when a batch is rejected.

    :param configured: the configured maximum batch size before compression

    ``most_bytes`` is the current maximum for this topic.
    """

    __slots__ = ("_configured", "_target", "_accepted", "_refused", "_ratio", "_retry_at")

    def __init__(self, configured):
        # type: (int) -> None
        self._configured = configured
        self._target = configured
        # The largest accepted and the smallest rejected size. Like _target, both are after compression.
        self._accepted = 0  # type: int
        self._refused = float("inf")  # type: float
        self._ratio = 0.0
        self._retry_at = 0.0

    @property
    def most_bytes(self):
        # type: () -> int
        return max(1, min(self._configured, int(self._target / (self._ratio or 1))))

    @property
    def is_over(self):
        # type: () -> bool
        """Whether batches are back at the configured size."""
        return self._refused == float("inf") and self.most_bytes == self._configured

    def refuse(self, raw, sent, now):
        # type: (int, int, float) -> None
        """Record that a batch of `raw` bytes, `sent` after compression, was too large."""
        self._note_ratio(raw, sent)
        if sent <= self._accepted:
            # The limit was lowered.
            self._accepted = 0
        self._refused = min(sent, self._refused)
        self._target = max(self._accepted, int(self._refused) // 2, 1)
        self._retry_at = now + RETRY_SECONDS

    def accept(self, raw, sent, now):
        # type: (int, int, float) -> None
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

    def parts(self, sent):
        # type: (int) -> int
        """Return how many batches a batch of `sent` compressed bytes must be split into."""
        if sent < self._refused and sent <= self._target * _TOLERANCE:
            return 1
        return max(2, -(-sent // self._target))

    def _note_ratio(self, raw, sent):
        # type: (int, int) -> None
        # Rise immediately and fall slowly: a rejected batch costs more than a small one.
        ratio = float(sent) / raw
        self._ratio = max(ratio, self._ratio + (ratio - self._ratio) / 4)
