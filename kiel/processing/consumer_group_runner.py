"""Runs ``process()`` for a consumer group: adds offset commits, rebalances, retry topics and transactions."""

from __future__ import annotations

import asyncio
import contextlib
import operator
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Dict, Hashable, List, Optional

from kiel import clock, escaping
from kiel.background_tasks import BackgroundTasks
from kiel.consuming.record_deserializer import RecordDeserializer
from kiel.metrics.latency_histograms import LatencyHistograms
from kiel.processing.base_runner import BaseRunner, new_schedule
from kiel.processing.buffer_usage import BufferUsage
from kiel.processing.committer import Committer, TransactionalCommitter
from kiel.processing.dead_letters import DeadLetters
from kiel.processing.options import Options
from kiel.processing.output_records import to_messages, with_schema_ids
from kiel.processing.partition_state import Task
from kiel.processing.rebalance_listener import RebalanceListener
from kiel.processing.record_feeder import RETRY_SECONDS, RecordFeeder
from kiel.processing.record_tracker import RecordTracker
from kiel.processing.retry_consumer import RetryConsumer
from kiel.processing.retry_topics import Original, RetryTopics
from kiel.processing.transactional_output import TransactionalOutput
from kiel.type_aliases import TP

if TYPE_CHECKING:
    from kiel.coordination.group_context import GroupContext
    from kiel.processing.client_interfaces import GroupConsumer, RetryTopicReader
    from kiel.protocol.records.record_interface import Record

log = escaping.logger(__name__)

# How often to warn while failing records block a partition's other keys
BLOCKED_WARNING_SECONDS = 30.0

# The buffer holds this many records, or twice as many as can run if that is more. One partition gets at most half.
MIN_BUFFERED_RECORDS = 1000

# Parked records are limited by `prefetch_bytes` instead. Each takes about this much memory besides its contents.
PARKED_RECORD_BYTES = 512

# A record's ordering key, by `ordering`
_KEY_FUNCTIONS: Dict[str, Callable[[Record], Optional[Hashable]]] = {
    "key": operator.attrgetter("key"),
    "partition": lambda _: True,
    "unordered": lambda _: None,
}


async def wait_or_close(tasks: BackgroundTasks, task: asyncio.Future[None]) -> None:
    """Wait until `task` is done or the close() of the owner of `tasks` ends, for at most RETRY_SECONDS."""
    sleep = tasks.sleep_unless_closed(RETRY_SECONDS)
    try:
        await asyncio.wait([task, sleep], return_when=asyncio.FIRST_COMPLETED)
    finally:
        sleep.cancel()


class ConsumerGroupRunner(BaseRunner):
    """Connects and runs the components of one ``process()`` call.

    :param consumer: the group consumer
    :param group: its GroupContext
    :param take: returns a Future of the next raw Records of any topic
    :param deserialize: the application's deserializer
    :param dead_letters: None unless `on_failure` is "dead-letter"
    :param reader: an unconnected RetryTopicReader for the retry topics
    :param transactions: carries all output and offset commits; None without a `transactional_id`
    """

    def __init__(
        self,
        consumer: GroupConsumer,
        durations: LatencyHistograms,
        group: GroupContext,
        take: Callable[[int], Awaitable[List[Record]]],
        deserialize: RecordDeserializer,
        handler: Callable[..., Any],
        options: Options,
        dead_letters: Optional[DeadLetters],
        retries: RetryTopics,
        reader: RetryTopicReader,
        transactions: Optional[TransactionalOutput] = None,
    ) -> None:
        active = options.concurrency * (options.batch_size or 1)
        limit = max(MIN_BUFFERED_RECORDS, 2 * active)
        # Transactions must commit every finished record, and a partition that is one key has no others to let pass.
        can_defer = transactions is None and options.ordering == "key"
        buffer = BufferUsage(limit, min(1.0, PARKED_RECORD_BYTES * limit / consumer.prefetch_bytes), can_defer)
        tracker = RecordTracker(
            active, options.max_attempts, new_schedule(options), is_exact=transactions is not None, buffer=buffer
        )
        super().__init__(
            consumer,
            durations,
            tracker,
            deserialize,
            group.assignment.fetcher.holds,
            handler,
            options,
            dead_letters,
            retries,
            self._send if transactions is not None else None,
        )
        self._tasks = group.tasks
        self._key_of = _KEY_FUNCTIONS[options.ordering]
        self._committer = Committer(consumer, group, tracker)
        self._outbox = None
        if transactions is not None:
            self._serialize = transactions.serialize
            self._topics = transactions.topics
            self._outbox = transactions.outbox(tracker, lambda: committer.hurry(), self._stop)
            committer = TransactionalCommitter(consumer, group, tracker, self._outbox)
            self._committer = committer
        self._retry_consumer = RetryConsumer(
            retries,
            reader,
            group,
            tracker,
            limit,
            lambda tp: self.rebalancer.is_owned(tp),
            self._add_original,
            lambda tps: self.rebalancer.abandon(tps),
            self._key_of,
            self._start_soon,
        )
        self.feeder = RecordFeeder(
            consumer,
            group,
            take,
            tracker,
            limit,
            self._key_of,
            self._retry_consumer.forwarded,
            lambda tp: self.rebalancer.abandon([tp]),
            self._start_soon,
        )
        self.rebalancer: RebalanceListener = RebalanceListener(
            group,
            tracker,
            self.feeder,
            self._retry_consumer,
            self._handlers,
            self._failure_policy,
            self._committer,
            consumer.rebalance_drain_ms / 1000.0,
            self._start_soon,
            self._stop,
        )

    async def run(self, connect: Callable[[], Awaitable[None]]) -> None:
        """Call `connect`, then process records until the consumer closes or a fatal error is raised."""
        jobs: List[asyncio.Future[None]] = []
        try:
            await connect()
            if self._consumer.closing and not self._tracker.sources():
                return
            work = (
                self.feeder.run,
                lambda: self._committer.run(self._start),
                self._enforce_timeouts,
                self._retry_consumer.run,
                self._warn_while_blocked,
            )
            jobs += [asyncio.ensure_future(each()) for each in work]
            await self._until_stopped(jobs)
            # The consumer is closing. It revokes its partitions, which waits for the handlers.
            jobs.append(asyncio.ensure_future(self.rebalancer.until_all_dropped()))
            while not (jobs[-1].done() or self._consumer.cluster.stopped):
                await wait_or_close(self._tasks, jobs[-1])
        finally:
            jobs += self.rebalancer.close()
            self._halt(jobs)
            async with contextlib.AsyncExitStack() as cleanup:
                # These run in reverse order, each of them even if process() is cancelled during an earlier step.
                cleanup.push_async_callback(self._reporter.close)
                cleanup.push_async_callback(self._retry_consumer.close)
                cleanup.callback(self._release_partitions)
                if self._outbox is not None:
                    cleanup.push_async_callback(self._outbox.close)
                cleanup.callback(self._failure_policy.cancel)
                await self._handlers.end()
                await asyncio.gather(*jobs, *self._failure_policy.cancel(), return_exceptions=True)
                if self.feeder.begun and not self._consumer.cluster.stopped:
                    self._tracker.close(self._tracker.of(self._tracker.sources()))
                    await self._committer.commit_final()

    async def _warn_while_blocked(self) -> None:
        while True:
            await asyncio.sleep(BLOCKED_WARNING_SECONDS)
            blocked = self._tracker.blocked()
            # An open breaker has its own warning.
            if blocked and self._options.ordering != "partition" and not self._tracker.breaker.is_open:
                text = "group %s: failing records fill the buffer or commit metadata of %s[%d] (%d partitions in all), "
                text += "so other keys wait; set retry_later_ms, or lower max_attempts"
                log.warning(text, self._group_name, *blocked[0], len(blocked))

    def _release_partitions(self) -> None:
        """Rewind the consumer to the first unfinished record of each partition."""
        if not self._consumer.closing:
            self._retry_consumer.warn_if_stranded()
            # With transactions, a record is unfinished until its transaction commits.
            if self._outbox is None:
                self.feeder.rewind(self._tracker.offsets())
            else:
                self.feeder.rewind(self._tracker.confirmed(), self._outbox.is_in_doubt)
        # Handlers that are still running can no longer change any state.
        self.rebalancer.drop(self._tracker.of(self._tracker.sources()))

    # -- handlers

    async def _send(self, tasks: List[Task], result: Any) -> None:
        """Produce the messages that the tasks' handler returned."""
        assert self._outbox is not None
        messages = await with_schema_ids(to_messages(result, self._serialize))
        await self._topics.with_compression_fallback(self._outbox.send, {task.partition for task in tasks}, messages)

    def _start(self) -> None:
        super()._start()
        if self._tracker.has_changes and not self._is_over:
            self._committer.wake()

    def _start_runnable(self) -> None:
        """Also resume the partitions that have buffer space."""
        self._retry_consumer.resume_ready()
        super()._start_runnable()
        self.feeder.resume_ready()

    # -- retry topics

    def partitions_resumed(self) -> None:
        """Deliver the records from retry topics that became due while their source partition was paused."""
        self._start_soon()

    def _note_retry(self, task: Task, delay: int, offset: int) -> None:
        super()._note_retry(task, delay, offset)
        if not task.partition.is_over:
            self._retry_consumer.note_written(self._retries.partition_for(task, delay), offset)

    def _add_original(self, tp: TP, offset: int, found: Original) -> None:
        """Add a record from a retry topic. `tp` and `offset` refer to that topic."""
        record = found.record
        (weight,) = self.feeder.weights([found.record])
        self._tracker.add(
            tp, offset, self._key_of(record), record, weight, clock.now(), found.attempts, found.error, record.offset
        )
