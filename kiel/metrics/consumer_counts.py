"""Per-partition consumer counters for ``metrics()``. Revoked partitions are kept, so that totals are monotonic."""

from collections.abc import Callable, Mapping

from kiel.metrics.expired_offsets import ExpiredOffsets
lazy from kiel.metrics.counted_interface import CountedReader

type Counts = dict[str, dict[int, dict[str, int | None]]]

NAMES = "records", "bytes", "fetches"


class ConsumerCounts:
    """Preserves the counters of partition readers after they are removed."""

    def __init__(self) -> None:
        self._past: dict[str, dict[int, tuple[int, ...]]] = {}
        self.expired = ExpiredOffsets()

    def keep(self, reader: CountedReader) -> None:
        """Save the counters of a reader that is being removed."""
        held = self._past.setdefault(reader.topic, {})
        held[reader.partition] = self._sums(reader)

    def _sums(self, reader: CountedReader) -> tuple[int, ...]:
        before = self._past.get(reader.topic, {}).get(reader.partition, (0, 0, 0))
        now = reader.progress.taken_records, reader.buffer.fetched_bytes, reader.buffer.fetched_chunks
        return tuple(past + current for past, current in zip(before, now))

    def forget(self, topic: str) -> None:
        self._past.pop(topic, None)
        self.expired.forget(topic)

    def snapshot[R: CountedReader](
        self, readers: Mapping[str, Mapping[int, R]], lag: Callable[[R], int | None] | None
    ) -> Counts:
        """Return {topic: {partition: {"records", "bytes", "fetches", "lag"}}}; only active readers have "lag".

        `lag` returns a reader's lag. Pass None to omit it.
        """
        found: Counts = {
            topic: {partition: dict(zip(NAMES, sums)) for partition, sums in held.items()}
            for topic, held in self._past.items()
        }
        for topic, held in readers.items():
            entry = found.setdefault(topic, {})
            for partition, reader in held.items():
                entry[partition] = dict(zip(NAMES, self._sums(reader)))
                if lag is not None:
                    entry[partition]["lag"] = lag(reader)
        return found
