"""Holds newly assigned partitions until the consumer's ``determine_offsets`` has chosen their positions."""

import functools
import itertools
from collections.abc import Callable, Iterable
from typing import Any
lazy import datetime

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.consuming.subclass_overrides import SLOW_SECONDS
from kiel.runtime import futures
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP

type Start = int | datetime.datetime | datetime.timedelta | None
type OnStarted = Callable[[list[PartitionReader]], object]


class StartingPartitions:
    """Runs one ``determine_offsets`` per topic at a time.

    ``steps`` is {topic: the readers that its running call covers}. A reader that starts meanwhile waits for the next
    call, because this one may have loaded its offset while another member owned the partition.

    ``offsets`` means something else to an override of ``commit_offsets``, so the two steps take turns:
    ``running_commit`` is the Future of a running one, and it does not begin while there are ``steps``.
    """

    def __init__(self, consumer: Consumer, tasks: BackgroundTasks, assignment: Assignment) -> None:
        self._consumer = consumer
        self._tasks = tasks
        self._assignment = assignment
        self.steps: dict[str, set[PartitionReader]] = {}
        self.running_commit: Future[None] | None = None
        self._queued: dict[str, set[PartitionReader]] = {}
        self._running: dict[str, Future[None]] = {}
        self._retrying: set[str] = set()
        self._postponed: dict[PartitionReader, tuple[int, int | None]] = {}

    def partitions(self) -> set[TP]:
        """Return the starting partitions."""
        readers = itertools.chain.from_iterable(held.values() for held in self._assignment.fetcher.readers.values())
        return {(each.topic, each.partition) for each in readers if each.progress.is_starting}

    def live(self, readers: Iterable[PartitionReader]) -> list[PartitionReader]:
        """Return those of `readers` that have not been revoked."""
        return [each for each in readers if self._assignment.reader((each.topic, each.partition)) is each]

    def postpone(self, reader: PartitionReader, offset: int, timestamp: int | None) -> bool:
        """Keep a looked-up offset from being committed while an override may replace it. Returns whether it is kept."""
        if reader.progress.is_starting:
            self._postponed[reader] = offset, timestamp
        return bool(reader.progress.is_starting)

    def release(self, readers: Iterable[PartitionReader]) -> None:
        """Let these readers fetch."""
        for reader in readers:
            reader.progress.set_starting(False)
            if reader.position is not None:
                self._assignment.fetcher.changed(reader)
            offset, timestamp = self._postponed.pop(reader, (-1, None))
            if reader.position == offset:
                self._assignment.positions.started((reader.topic, reader.partition), offset, timestamp)
        self._postponed = {each: self._postponed[each] for each in self.live(self._postponed)}
        self._assignment.fetcher.wake()

    def queue(self, topic: str, readers: Iterable[PartitionReader]) -> None:
        """Include starting readers in the topic's next call."""
        self._queued.setdefault(topic, set()).update(readers)

    def attempt(self, topic: str, start: Start, then: OnStarted) -> Future[None]:
        """Call ``determine_offsets`` unless it is running, and return a Future.

        On success, the queued readers are released and passed to `then`, which positions the ones that need it.
        """
        if topic not in self.steps:
            self._running[topic] = futures.keep_quiet(self._attempt(topic, start, then))
            self._tasks.when_ended(self._running[topic], lambda ended: self._forget(topic, ended))
        return self._running[topic]

    def next_step_end(self) -> Future[None]:
        """Return a Future that resolves when a running call ends or the consumer begins to close."""
        pause = self._tasks.sleep_unless_closing(SLOW_SECONDS)
        self._running[next(iter(self.steps))].add_done_callback(functools.partial(futures.resolve, pause))
        return pause

    def _forget(self, topic: str, ended: Future[None]) -> None:
        if self._running.get(topic) is ended:
            del self._running[topic]

    @gen.coroutine
    def _attempt(self, topic: str, start: Start, then: OnStarted) -> Any:
        readers = set(self.live(self._queued.pop(topic, ())))
        self.steps[topic] = readers
        try:
            if self.running_commit is not None:
                yield self.running_commit
            self._assignment.fetcher.note_change()
            yield self._assignment.overrides.call("determine_offsets", topic, start)
        except Exception:  # the override may raise anything
            self.queue(topic, readers)
            raise
        finally:
            del self.steps[topic]
            self._assignment.fetcher.note_change()
        if not self._consumer.closing:
            started = sorted(self.live(readers), key=lambda reader: reader.partition)
            self.release(started)
            then(started)

    def start(self, topic: str, start: Start, then: OnStarted, report: Callable[[Exception], None]) -> None:
        """Repeat ``attempt`` in the background until no reader is queued. Each error goes to `report`."""
        if topic not in self._retrying:
            self._retrying.add(topic)
            self._tasks.spawn(self._retry(topic, start, then, report))

    @gen.coroutine
    def _retry(self, topic: str, start: Start, then: OnStarted, report: Callable[[Exception], None]) -> Any:
        failures = 0
        while self.live(self._queued.get(topic, ())) and not self._consumer.closing:
            try:
                yield self.attempt(topic, start, then)
            except Exception as error:  # the override may raise anything
                if not self._consumer.closing:
                    self._assignment.overrides.warn("determine_offsets", topic, error)
                    report(error)
                yield self._tasks.sleep_unless_closing(self._tasks.backoff(failures))
                failures += 1
        self._retrying.discard(topic)
        self._queued.pop(topic, None)
