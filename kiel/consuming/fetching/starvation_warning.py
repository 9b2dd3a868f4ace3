"""Reports a loop that calls several topics in turn, and so makes one topic's backlog wait for the idle ones."""

from collections.abc import Iterable

from kiel.runtime import clock, escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.consuming.fetching.fetcher import Fetcher

log = escaping.logger(__name__)

# A backlog is reported if it spends most of such a period behind calls that time out.
PERIOD_SECONDS = 20.0

STARVED = (
    "topic %s has a backlog, but its loop spent %d of the last %d s waiting for records of %s; run one loop per topic, "
    "call consume_records() without a topic, or pass a short timeout_ms (logged once)"
)


class _Backlog:
    def __init__(self) -> None:
        self.since = clock.now()
        self.waited = 0.0
        self.idle_topics: set[str] = set()  # whose calls have timed out since this topic's last batch
        self.ends: dict[int, int] = {}  # the end offsets after the previous round


class StarvationWarning:
    """Follows the calls that name a topic. Only calls that alternate without overlapping count as one loop."""

    def __init__(self, fetcher: Fetcher) -> None:
        self._fetcher = fetcher
        self._backlogs: dict[str, _Backlog] = {}
        self._log_once = LogOnce(log)

    def timed_out(self, topic: str, seconds: float) -> None:
        """A call has returned no records after `seconds`."""
        self._backlogs.pop(topic, None)
        for name, backlog in list(self._backlogs.items()):
            if topic in backlog.idle_topics:
                # The loop has skipped that topic, so the application reads it only occasionally, or elsewhere.
                del self._backlogs[name]
            else:
                backlog.idle_topics.add(topic)
                backlog.waited += seconds

    def delivered(self, topic: str, partitions: Iterable[int], was_concurrent: bool) -> None:
        """A call has returned records of `partitions`. It `was_concurrent` if it began during another call."""
        if was_concurrent or not self._has_backlog(topic, partitions):
            self._backlogs.pop(topic, None)
            return
        backlog = self._backlogs.get(topic)
        if backlog is None:
            self._backlogs[topic] = _Backlog()
        elif backlog.idle_topics:
            self._check(topic, backlog)
            backlog.idle_topics.clear()

    def _has_backlog(self, topic: str, partitions: Iterable[int]) -> bool:
        readers = self._fetcher.readers.get(topic, {})
        for partition in partitions:
            if partition in readers and readers[partition].lag:
                return True
        return bool(self._fetcher.has_buffered(topic))

    def _check(self, topic: str, backlog: _Backlog) -> None:
        readers = self._fetcher.readers.get(topic, {}).values()
        active = [each for each in readers if not (each.paused or each.position is None)]
        # Records also arrive during a call, so a loop keeps up if it reaches the previous round's end offsets.
        if backlog.ends and all(each.position >= backlog.ends.get(each.partition, 0) for each in active):
            del self._backlogs[topic]
            return
        backlog.ends = {each.partition: each.end or 0 for each in active}
        seconds = clock.now() - backlog.since
        if seconds < PERIOD_SECONDS:
            return
        del self._backlogs[topic]
        if backlog.waited > seconds / 2:
            idle = ", ".join(sorted(backlog.idle_topics))
            # Concurrent calls wait at the same time.
            self._log_once.warning(STARVED, topic, min(backlog.waited, seconds), seconds, idle, key=topic)
