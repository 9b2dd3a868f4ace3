"""What was read of partitions, for ``metrics()``: also of those that are another's by now, so that sums only grow."""

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Mapping, Optional, Tuple  # noqa: F401

NAMES = "records", "bytes", "fetches"


class ConsumerCounts(object):
    """The readers count by themselves; this keeps it when they go."""

    def __init__(self):
        # type: () -> None
        self._past = {}  # type: Dict[str, Dict[int, Tuple[int, ...]]]

    def keep(self, reader):
        # type: (Any) -> None
        """The reader goes."""
        held = self._past.setdefault(reader.topic, {})
        held[reader.partition] = self._sums(reader)

    def _sums(self, reader):
        # type: (Any) -> Tuple[int, ...]
        before = self._past.get(reader.topic, {}).get(reader.partition, (0, 0, 0))
        now = reader.taken_records, reader.fetched_bytes, reader.fetched_chunks
        return tuple(had + more for had, more in zip(before, now))

    def forget(self, topic):
        # type: (str) -> None
        self._past.pop(topic, None)

    def told(self, readers, lag):
        # type: (Mapping[str, Mapping[int, Any]], Optional[Callable[[Any], Any]]) -> Dict[str, Dict[int, Dict[str, Any]]]
        """{topic: {partition: {"records", "bytes", "fetches", "lag"}}}, no "lag" where it isn't read any more.

        `lag` gives a reader's; None: there is none to tell now.
        """
        found = {
            topic: {partition: dict(zip(NAMES, sums)) for partition, sums in held.items()}
            for topic, held in self._past.items()
        }  # type: Dict[str, Dict[int, Dict[str, Any]]]
        for topic, held in readers.items():
            entry = found.setdefault(topic, {})
            for partition, reader in held.items():
                entry[partition] = dict(zip(NAMES, self._sums(reader)))
                if lag is not None:
                    entry[partition]["lag"] = lag(reader)
        return found
