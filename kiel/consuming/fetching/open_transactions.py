"""Reports the partitions that an open transaction has blocked for long. They look idle, because no fetch fails."""

from collections.abc import Iterator
from typing import Any

from tornado import gen

from kiel.runtime import clock, escaping, futures
from kiel.runtime.log_once import LogOnce
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.fetching.fetcher import Fetcher
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.runtime.background_tasks import BackgroundTasks

log = escaping.logger(__name__)

# Kafka's default transaction timeout. A shorter wait is normal.
REPORT_AFTER_SECONDS = 60.0

SCAN_SECONDS = 5.0
REPEAT_SECONDS = 300.0

BLOCKED = (
    "An open transaction has blocked %s[%d] at offset %d for %d s%s. Later records are delivered when it commits or "
    "aborts. To find it, run `kiel transactions list --state ongoing` or `kiel transactions find-hanging --topic %s`"
)


class _Wait:
    """The wait for the transaction that begins at `offset`."""

    def __init__(self, offset: int) -> None:
        self.offset = offset
        self.since = clock.now()
        self.is_reported = False


class OpenTransactions:
    """It scans the readers periodically, because a fetch session omits the partitions that have not changed."""

    def __init__(self, client: Consumer, tasks: BackgroundTasks, fetcher: Fetcher) -> None:
        self.report_after_seconds = REPORT_AFTER_SECONDS
        self._client = client
        self._tasks = tasks
        self._fetcher = fetcher
        self._waits: dict[PartitionReader, _Wait] = {}
        self._warnings = LogOnce(log, REPEAT_SECONDS)

    def health(self) -> dict[str, dict[int, dict[str, float]]]:
        """Return {topic: {partition: {"offset", "blocked_ms"}}}."""
        found: dict[str, dict[int, dict[str, float]]] = {}
        for reader, wait in self._waits.items():
            if wait.is_reported and wait.offset == reader.end and _is_waiting(reader):
                entry = {"offset": wait.offset, "blocked_ms": 1000 * (clock.now() - wait.since)}
                found.setdefault(reader.topic, {})[reader.partition] = entry
        return found

    @gen.coroutine
    def watch(self) -> Any:
        while not self._client.closing:
            yield futures.in_slices(self._scan())
            yield self._tasks.sleep_unless_closing(SCAN_SECONDS)

    def _scan(self) -> Iterator[None]:
        waits = {}
        for readers in list(self._fetcher.readers.values()):
            overdue = []
            for reader in list(readers.values()):
                if _is_waiting(reader):
                    wait = self._waits.get(reader)
                    if wait is None or wait.offset != reader.end:
                        wait = _Wait(reader.end)
                    waits[reader] = wait
                    if clock.now() - wait.since >= self.report_after_seconds and _is_fetched(reader):
                        wait.is_reported = True
                        overdue.append(reader)
                yield None
            if overdue:
                self._warn(overdue, waits[overdue[0]])
        self._waits = waits

    def _warn(self, readers: list[PartitionReader], wait: _Wait) -> None:
        """Name the first of one topic's blocked partitions."""
        topic = readers[0].topic
        others = ", and %d more of the topic's partitions are blocked" % (len(readers) - 1) if readers[1:] else ""
        seconds = clock.now() - wait.since
        if topic not in self._warnings:
            self._warnings.warning(BLOCKED, topic, readers[0].partition, wait.offset, seconds, others, topic, key=topic)


def _is_waiting(reader: PartitionReader) -> bool:
    return bool(reader.is_blocked and not reader.paused)


def _is_fetched(reader: PartitionReader) -> bool:
    """Otherwise, the transaction may have ended unnoticed."""
    return reader.leader.loop is not None and bool(reader.leader.loop.knows_end(reader))
