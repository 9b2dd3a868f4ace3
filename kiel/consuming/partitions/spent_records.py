"""Frees an earlier batch's records step by step, while a call deserializes new ones.

Python collects garbage once it has allocated 2,000 more containers than it has freed. It therefore scans a batch that
is built at once and freed at once several times, which took a third of a backlog's CPU time. If each new record
replaces an old one, almost no collection starts.
"""

from typing import Any

lazy from kiel.runtime.background_tasks import BackgroundTasks

# Sizes are those of the decompressed records, plus this much for each.
RECORD_BYTES = 100

# Records of this size rarely have 2,000 containers. A smaller batch is not kept.
STEP_BYTES = 48 * 1024

# The limits for each of the two batches
MAX_BYTES = 2 * 1024 * 1024
MAX_SECONDS = 1.0


class SpentRecords:
    """Keeps the last two calls' records in lists of its own, so that the application's lists stay unchanged.

    The next call empties ``older``. It leaves the last batch alone, because the application's variable usually refers
    to that until the call returns.
    """

    def __init__(self) -> None:
        self.older: list[Any] = []
        self._last: list[Any] = []

    def call_ended(self, values: list[Any], size: float, tasks: BackgroundTasks) -> None:
        """A call returns `values`, which it has deserialized from `size` bytes."""
        self.older.clear()
        self.older = self._last
        self._last = []
        if size >= STEP_BYTES:
            fraction = MAX_BYTES / (size + RECORD_BYTES * len(values))
            kept = self._last = values[: int(fraction * len(values))]
            # No call may follow, or it may wait for a long time.
            tasks.sleep_unless_closing(MAX_SECONDS).add_done_callback(lambda _: kept.clear())
