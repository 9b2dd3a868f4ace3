"""Bounds the memory of compressed batches that are decompressed but only partly delivered."""
import collections

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict  # noqa: F401


class OpenBatches(object):
    """Each reader has at most one open batch. ``size`` is their total in decompressed bytes.

    Partitions take turns, so small calls would open a batch in every partition. From `limit` on, a topic's open batches
    are finished before another is opened.
    """

    def __init__(self, limit=float("inf")):
        # type: (float) -> None
        self.size, self.limit = 0, limit
        # Small batches are decompressed in runs. Each run gets a small share, so that many partitions can take turns.
        self.run_budget = limit / 32.0
        self._topics = {}  # type: Dict[str, Dict[Any, None]]

    def resize(self, reader, size):
        # type: (Any, int) -> None
        """Set the size of the reader's open batch; 0 means that it has none."""
        if size and not reader.open_bytes:
            self._topics.setdefault(reader.topic, collections.OrderedDict())[reader] = None
        elif reader.open_bytes and not size:
            del self._topics[reader.topic][reader]
            if not self._topics[reader.topic]:
                del self._topics[reader.topic]
        self.size += size - reader.open_bytes
        reader.open_bytes = size

    def next_to_finish(self, topic):
        # type: (str) -> Any
        """Return the reader that must deliver next to get below the limit, or None.

        Readers that cannot deliver release their batch instead, and decompress it again later.
        """
        while self.size >= self.limit and topic in self._topics:
            reader = next(iter(self._topics[topic]))
            if reader.can_deliver:
                return reader
            reader.release_batch()
        return None
