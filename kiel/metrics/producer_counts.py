"""Per-partition record and batch counters for the producer's ``metrics()``."""

from collections import Counter, OrderedDict
from collections.abc import Iterable
from typing import Any

lazy from kiel.metrics.counted_interface import CountedBatch
lazy from kiel.type_aliases import TP


class _Partition:
    __slots__ = ("records", "bytes", "batches", "retries", "queued_seconds", "errors")

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.batches = 0
        self.retries = 0
        self.queued_seconds = 0.0
        self.errors: Counter[str] = Counter()

    def snapshot(self) -> dict[str, Any]:
        found = {name: getattr(self, name) for name in self.__slots__}
        return dict(found, errors=dict(self.errors))


# The maximum number of idle topics whose counters are kept.
MAX_IDLE_TOPICS = 1000


class ProducerCounts:
    """Monotonic counters. The number of topics is unbounded, so the oldest idle ones are evicted.

    ``refused`` is {error name: count} of the records that never entered a batch.
    """

    def __init__(self) -> None:
        self.refused: Counter[str] = Counter()
        self._partitions: dict[TP, _Partition] = {}
        self._idle: OrderedDict[str, None] = OrderedDict()
        self._failed_in_batches = 0

    def _of(self, topic: str, partition: int) -> _Partition:
        found = self._partitions.get((topic, partition))
        if found is None:
            found = _Partition()
            self._partitions[topic, partition] = found
        return found

    def sent(self, batches: Iterable[CountedBatch], now: float) -> None:
        """Count batches that are being sent or retried."""
        for batch in batches:
            if self._idle:
                self._idle.pop(batch.topic, None)
            counts = self._of(batch.topic, batch.partition)
            counts.bytes += batch.sent_bytes
            if batch.was_sent:
                counts.retries += 1
            else:
                # Earlier attempts without a connection sent nothing, so this is not a retry.
                batch.was_sent = True
                counts.batches += 1
                counts.queued_seconds += now - batch.created

    def acknowledged(self, topic: str, partition: int, count: int) -> None:
        self._of(topic, partition).records += count

    def failed(self, topic: str, partition: int, count: int, error_name: str) -> None:
        self._of(topic, partition).errors[error_name] += count
        self._failed_in_batches += count

    @property
    def failed_records(self) -> int:
        """The total of accepted records that failed. A call that raises BufferFullError has not accepted its record."""
        return self._failed_in_batches + sum(self.refused.values()) - self.refused["BufferFullError"]

    def rest(self, topics: set[str]) -> None:
        """Mark topics as idle, and evict the oldest beyond MAX_IDLE_TOPICS."""
        for topic in topics:
            self._idle[topic] = None
        evicted: set[str] = set()
        while len(self._idle) > MAX_IDLE_TOPICS:
            evicted.add(self._idle.popitem(last=False)[0])
        for tp in [tp for tp in self._partitions if tp[0] in evicted] if evicted else ():
            del self._partitions[tp]

    def snapshot(self) -> dict[str, dict[int, dict[str, Any]]]:
        """{topic: {partition: {name: number}}}"""
        found: dict[str, dict[int, dict[str, Any]]] = {}
        for (topic, partition), counts in list(self._partitions.items()):
            found.setdefault(topic, {})[partition] = counts.snapshot()
        return found
