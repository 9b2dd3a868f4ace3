"""Per-partition consumer counters for ``metrics()``. Revoked partitions are kept, so that totals are monotonic."""

from kiel.metrics.expired_offsets import ExpiredOffsets

if False:  # Python 2.7 has no typing module.
    from typing import Callable, Dict, Mapping, Optional, Tuple, TypeVar  # noqa: F401

    from kiel.metrics.counted_interface import CountedReader  # noqa: F401

    R = TypeVar("R", bound=CountedReader)
    Counts = Dict[str, Dict[int, Dict[str, Optional[int]]]]

NAMES = "records", "bytes", "fetches"


class ConsumerCounts(object):
    """Preserves the counters of partition readers after they are removed."""

    def __init__(self):
        # type: () -> None
        self._past = {}  # type: Dict[str, Dict[int, Tuple[int, ...]]]
        self.expired = ExpiredOffsets()

    def keep(self, reader):
        # type: (CountedReader) -> None
        """Save the counters of a reader that is being removed."""
        held = self._past.setdefault(reader.topic, {})
        held[reader.partition] = self._sums(reader)

    def _sums(self, reader):
        # type: (CountedReader) -> Tuple[int, ...]
        before = self._past.get(reader.topic, {}).get(reader.partition, (0, 0, 0))
        now = reader.progress.taken_records, reader.buffer.fetched_bytes, reader.buffer.fetched_chunks
        return tuple(past + current for past, current in zip(before, now))

    def forget(self, topic):
        # type: (str) -> None
        self._past.pop(topic, None)
        self.expired.forget(topic)

    def snapshot(self, readers, lag):
        # type: (Mapping[str, Mapping[int, R]], Optional[Callable[[R], Optional[int]]]) -> Counts
        """Return {topic: {partition: {"records", "bytes", "fetches", "lag"}}}; only active readers have "lag".

        `lag` returns a reader's lag. Pass None to omit it.
        """
        found = {
            topic: {partition: dict(zip(NAMES, sums)) for partition, sums in held.items()}
            for topic, held in self._past.items()
        }  # type: Counts
        for topic, held in readers.items():
            entry = found.setdefault(topic, {})
            for partition, reader in held.items():
                entry[partition] = dict(zip(NAMES, self._sums(reader)))
                if lag is not None:
                    entry[partition]["lag"] = lag(reader)
        return found
