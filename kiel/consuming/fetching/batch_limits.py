"""Limits the batch size of a consume loop that was too slow for a batch, and would otherwise repeat it forever.

- The limit also applies to a larger ``max_records`` or ``max_poll_records``, but not to ``process()``.
- It doubles after each full batch that takes less than a quarter of the timeout that the slow batch exceeded.
- Each consumer learns its own limit, and a restart forgets it.
"""

from kiel.runtime import escaping

log = escaping.logger(__name__)

# A limited batch should take this fraction of the timeout that the slow one exceeded.
TARGET_FRACTION = 1 / 3.0

# The limit doubles after a full batch that took less than this fraction.
FAST_FRACTION = 1 / 4.0


class BatchLimits:
    """``max_records`` is {topic: limit}, and empty while the application keeps up. A share group's topic is None."""

    def __init__(self, group_name: str) -> None:
        self._group_name = group_name
        self.max_records: dict[str | None, int] = {}
        self._timeouts: dict[str | None, float] = {}

    def too_slow(self, topic: str | None, count: int, seconds: float, setting: str, timeout: float) -> None:
        """The member lost a batch of `count` records that took `seconds`, because `setting` is `timeout` seconds."""
        if count <= 1:
            return
        limit = max(1, int(count * timeout * TARGET_FRACTION / seconds))
        self.max_records[topic] = limit
        self._timeouts[topic] = timeout
        log.warning(
            "group %s: a batch of %d records%s took %.1f s, too long for %s (%g s), and may be redelivered; batches "
            "are now limited to %d records. Set max_poll_records to prevent this",
            self._group_name,
            count,
            "" if topic is None else " from topic %s" % topic,
            seconds,
            setting,
            timeout,
            limit,
        )

    def handled(self, topic: str | None, count: int, seconds: float) -> None:
        """The application has handled a batch in time."""
        if count == self.max_records.get(topic) and seconds < self._timeouts[topic] * FAST_FRACTION:
            self.max_records[topic] *= 2

    def forget(self, topic: str | None) -> None:
        self.max_records.pop(topic, None)
        self._timeouts.pop(topic, None)
