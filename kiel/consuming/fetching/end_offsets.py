"""Looks up the end offsets of partitions that are not being fetched, for lag reporting."""

from collections.abc import Iterator
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.consuming.offsets import offsets
from kiel.exc import KielError
from kiel.protocol.list_offsets import LATEST
from kiel.runtime import clock, futures, loop_affinity
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.fetching.fetcher import Fetcher
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP

# The lookup interval, and how long lookups continue after lag was last requested.
INTERVAL_SECONDS = 1.0
KEEP_SECONDS = 60.0

# No fetch reports the end of a topic that is not in use, so its lookups then continue at this interval.
UNUSED_INTERVAL_SECONDS = 5.0

# Partitions per request.
MAX_PARTITIONS = 500

# How long a result stays valid.
FRESH_SECONDS = 2.0
UNUSED_FRESH_SECONDS = 30.0


class EndOffsets:
    """:param client: the consumer
    :param tasks: its BackgroundTasks
    :param fetcher: its Fetcher, which has the readers
    """

    def __init__(self, client: Consumer, tasks: BackgroundTasks, fetcher: Fetcher) -> None:
        self._client = client
        self._tasks = tasks
        self._fetcher = fetcher
        self._wanted_until = float("-inf")
        self._topics: set[str] = set()  # the unused topics whose lag was requested
        self._is_running = False
        self._refreshing: Future[None] | None = None

    def keep_refreshing(self, topic: str | None = None) -> None:
        """Start or extend the periodic lookups. They cover the topics in use, and `topic`."""
        self._wanted_until = clock.now() + KEEP_SECONDS
        if topic is not None and not self._fetcher.is_in_use(topic):
            self._topics.add(topic)
        if not self._is_running:
            self._is_running = True
            loop_affinity.call_on(self._client.loop, lambda: self._tasks.spawn(self._run()))

    @staticmethod
    def is_fresh(reader: PartitionReader) -> bool:
        seconds = FRESH_SECONDS if reader.is_in_use else UNUSED_FRESH_SECONDS
        return clock.now() < reader.leader.end_known_at + seconds

    @gen.coroutine
    def _run(self) -> Any:
        unused_due = float("-inf")
        try:
            while not self._client.closing:
                now = clock.now()
                is_wanted = now < self._wanted_until
                self._discard_obsolete_topics()
                if not (is_wanted or self._topics):
                    break
                if is_wanted or now >= unused_due:
                    unused_due = now + UNUSED_INTERVAL_SECONDS
                    yield self.refresh()
                yield self._tasks.sleep_unless_closing(INTERVAL_SECONDS)
        finally:
            self._is_running = False

    def _discard_obsolete_topics(self) -> None:
        for topic in list(self._topics):
            if self._fetcher.is_in_use(topic) or topic not in self._fetcher.readers:
                self._topics.discard(topic)

    def refresh(self) -> Future[None]:
        """Look up the unknown end offsets now, and return a Future. Concurrent calls share one lookup."""
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = self._refresh()
            self._tasks.spawn(self._refreshing)
        return self._refreshing

    @gen.coroutine
    def _refresh(self) -> Any:
        readers = yield futures.in_slices(self._unknown())
        for start in range(0, len(readers), MAX_PARTITIONS):
            chunk = readers[start : start + MAX_PARTITIONS]
            yield self._look_up({(reader.topic, reader.partition): reader for reader in chunk})

    def _unknown(self) -> Iterator[list[PartitionReader] | None]:
        """Incrementally collect the readers whose end offset no fetch reports."""
        found = []
        for topic, readers in list(self._fetcher.readers.items()):
            if not (self._fetcher.is_in_use(topic) or topic in self._topics):
                continue
            for reader in list(readers.values()):
                loop = reader.leader.loop
                is_unknown = reader.is_dormant if loop is None else not loop.knows_end(reader)
                if reader.position is not None and is_unknown:
                    found.append(reader)
                yield None
        yield found

    @gen.coroutine
    def _look_up(self, readers: dict[TP, PartitionReader]) -> Any:
        requested_at = clock.now()
        before = {tp: reader.leader.high_watermark for tp, reader in readers.items()}
        try:
            found, _ = yield offsets.ask(self._client, dict.fromkeys(readers, LATEST), uncommitted=True)
        except KielError:
            # The client is closing.
            return
        for tp, result in found.items():
            reader = readers[tp]
            if not isinstance(result, KielError) and (reader.leader.loop is not None or reader.is_dormant):
                # The lookup waits for its slowest broker, so a fetch may have reported a newer offset meanwhile.
                if reader.leader.high_watermark == before[tp]:
                    # A fetch session does not repeat the last stable offset while a transaction stays open.
                    stable = min(reader.end, result.offset) if reader.is_blocked else result.offset
                    reader.leader.set_end_offsets(result.offset, stable)
                reader.leader.note_end_lookup(requested_at)
