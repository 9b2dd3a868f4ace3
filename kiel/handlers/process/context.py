"""The objects that the components of one ``process()`` call share."""

import asyncio
import contextvars
import dataclasses
import operator
from collections.abc import Callable, Hashable
from typing import Any

from kiel.consuming.fetching import failure_actions
from kiel.consuming.fetching.deserializer_holds import DeserializerHolds
from kiel.consuming.fetching.failure_actions import DEAD_LETTER
from kiel.handlers.failures.dead_letters import DeadLetters
from kiel.handlers.failures.events import EventReporter
from kiel.handlers.failures.failure_producer import FailureProducer
from kiel.handlers.failures.retry_topics import RetryTopics
from kiel.handlers.process.options import Options
from kiel.handlers.process.recurring_errors import RecurringErrors
from kiel.handlers.tracker.buffer_usage import BufferUsage
from kiel.handlers.tracker.record_tracker import RecordTracker
from kiel.metrics.latency_histograms import LatencyHistograms
from kiel.protocol.records import content_size
from kiel.runtime import clock, futures
from kiel.serde.record_deserializer import RecordDeserializer
from kiel.type_aliases import TP
lazy from kiel.clients.group import GroupConsumer
lazy from kiel.clients.internal.internal_api import GroupClient
lazy from kiel.consuming.fetching.dead_letter_access import DeadLetterAccess
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Committed
lazy from kiel.protocol.records.record_interface import Record

# The buffer holds this many records, or twice as many as can run if that is more. One partition gets at most half.
MIN_BUFFERED_RECORDS = 1000

# Parked records are limited by `prefetch_bytes` instead. Each takes about this much memory besides its contents.
PARKED_RECORD_BYTES = 512

# A record's ordering key, by `ordering`
_KEY_FUNCTIONS: dict[str, Callable[[Record], Hashable | None]] = {
    "key": operator.attrgetter("key"),
    "partition": lambda _: True,
    "unordered": lambda _: None,
}

# An assigned partition is LOADING its committed offset and pending retries, then LOADED, and STARTED once the
# RecordTracker has begun it.
LOADING = "loading"
LOADED = "loaded"
STARTED = "started"


class ProcessingContext:
    """``dead_letters`` is None unless `on_error` or `on_failure` is "dead-letter".

    The runner sets ``on_start`` and ``is_halted``.
    """

    def __init__(
        self,
        consumer: GroupClient,
        options: Options,
        topics: FailureProducer,
        durations: LatencyHistograms,
        holds: DeserializerHolds,
        dead_letter_access: DeadLetterAccess,
        tracker: RecordTracker,
    ) -> None:
        self.consumer = consumer
        self.group_name = consumer.group_name
        self.deserializers = RecordDeserializer(consumer.deserializer, consumer.key_deserializer)
        self.options = options
        self.topics = topics
        self.holds = holds
        self.dead_letter_access = dead_letter_access
        self.tracker = tracker
        self.retries = RetryTopics(options.names, topics, options.retry_later, lambda: consumer.subscribed)
        self.on_error = failure_actions.check("on_error", consumer.on_error)
        has_dead_letters = DEAD_LETTER in (self.on_error, options.on_failure)
        self.dead_letters = DeadLetters(options.names, topics) if has_dead_letters else None
        self.reporter = EventReporter(options.on_event, durations, self.start_soon, self.stop)
        self.errors = RecurringErrors(self.group_name, self._is_outage)
        self.loop = asyncio.get_running_loop()
        # It may fail before the runner awaits it.
        self.stopped: asyncio.Future[None] = futures.keep_quiet(self.loop.create_future())
        self.on_start: Callable[[], Any]
        self.is_halted = False
        self._variables = contextvars.copy_context()
        self._is_start_scheduled = False
        tracker.is_open = self.is_open

    def is_open(self, source: TP) -> bool:
        """The gate: whether a handler may start for a record of this source partition, from whichever buffer or topic.

        It changes nothing, because an executor's thread may call it.
        """
        return not (self.is_halted or self.consumer.closing or self.stopped.done())

    def is_bounded(self, source: TP) -> bool:
        """Whether ``stop_at`` has set an end for the partition."""
        return False

    def track(self, work: asyncio.Future[Any], description: str) -> None:
        """Make ``kiel groups pause`` wait for the application's `work`. A share group cannot be paused."""

    def _is_outage(self) -> bool:
        return bool(self.consumer.cluster.is_out_of_reach)

    def forget(self, topic: str) -> list[str]:
        """Discard the state of an unsubscribed topic, and return the names of its retry topics."""
        names = self.retries.forget(topic)
        self.topics.admin.release([topic, self.options.names.dead_letter(topic), *names])
        return names

    def reopen(self) -> None:
        """Signal that the gate may have opened."""
        self.tracker.reopen()
        self.start_soon()

    def stop(self, error: BaseException) -> None:
        """Make ``process()`` raise `error`."""
        if not self.stopped.done():
            # A Future cannot hold a StopIteration.
            is_taken = not isinstance(error, StopIteration)
            self.stopped.set_exception(error if is_taken else RuntimeError("the handler raised %r" % error))

    def start_soon(self) -> None:
        """Signal that more records may be able to start. ``on_start`` runs once per event-loop iteration."""
        if not self._is_start_scheduled:
            self._is_start_scheduled = True
            # One handler's context variables must not leak into the next handler.
            self.loop.call_soon(self._start, context=self._variables)

    def start_now(self) -> None:
        """Like ``start_soon``, for a task of ``process()`` that is about to wait. It saves an event-loop iteration."""
        if self._is_start_scheduled:
            return
        try:
            self._variables.run(self._start)
        except (KeyboardInterrupt, SystemExit) as end:
            # It must stop the event loop, but not the calling task: the program may still close the consumer.
            self.loop.call_soon(_raise, end)

    def _start(self) -> None:
        self._is_start_scheduled = False
        if not self.is_halted:
            self.on_start()


def _raise(error: BaseException) -> None:
    raise error


@dataclasses.dataclass(eq=False)
class Source:
    """One assignment of a source partition. ``committed`` is its committed offset, if any, while it is LOADED.

    Once it is revoked, ``drain_end`` is the deadline of its handlers, and later that of its `on_failure` callbacks.
    """

    state: str = LOADING
    committed: Committed | None = None
    is_revoked: bool = False
    drain_end: float = float("inf")


class GroupProcessingContext(ProcessingContext):
    """The context in a consumer group.

    ``sources`` is the ownership table. A background step compares a Source by identity to detect a reassignment.
    ``capacity`` is the buffer size in records, and ``key_of`` returns a record's ordering key.
    """

    consumer: GroupConsumer

    def __init__(
        self,
        consumer: GroupConsumer,
        options: Options,
        topics: FailureProducer,
        durations: LatencyHistograms,
        group: GroupContext,
        is_transactional: bool,
    ) -> None:
        self.group = group
        self.assignment = group.assignment
        self.fetcher = group.assignment.fetcher
        self.is_transactional = is_transactional
        self.sources: dict[TP, Source] = {}
        self.key_of = _KEY_FUNCTIONS[options.ordering]
        # A record weighs more than 1, so a partition needs more than `batch_size` to fill a batch.
        self.capacity = max(MIN_BUFFERED_RECORDS, 2 * options.slots, 4 * (options.batch_size or 0))
        # A partition that is one key has no others to let pass, and transactions must commit every finished record.
        has_keys = options.ordering == "key"
        parked_weight = min(1.0, PARKED_RECORD_BYTES * self.capacity / consumer.prefetch_bytes)
        buffer = BufferUsage(self.capacity, parked_weight, has_keys and not is_transactional, has_keys)
        tracker = RecordTracker(
            options.slots, options.max_attempts, options.new_schedule(), is_exact=is_transactional, buffer=buffer
        )
        super().__init__(
            consumer, options, topics, durations, self.fetcher.holds, self.assignment.dead_letters, tracker
        )

    def is_open(self, source: TP) -> bool:
        """A consumer group's partition must also be assigned and not paused, and the member's session valid."""
        group = self.group
        return (
            super().is_open(source)
            and source in group.ownership.tps
            and self.fetcher.may_deliver(source)
            and group.member.is_session_valid(clock.now())
        )

    def is_bounded(self, source: TP) -> bool:
        reader = self.assignment.reader(source)
        return reader is not None and reader.limit is not None

    def track(self, work: asyncio.Future[Any], description: str) -> None:
        self.assignment.running_work.track(work, description)

    def _is_outage(self) -> bool:
        return super()._is_outage() or bool(self.group.member.in_doubt)

    def is_owned(self, tp: TP) -> bool:
        """Whether a source partition is assigned, and neither being revoked nor lost."""
        source = self.sources.get(tp)
        return source is not None and not (source.is_revoked or self.is_halted) and tp in self.group.ownership.tps

    def weights(self, records: list[Record]) -> list[float]:
        """Return the buffer space that each record takes: 1, plus its share of `prefetch_bytes`."""
        per_byte = self.capacity / int(self.consumer.prefetch_bytes)
        return [1.0 + per_byte * size for size in map(content_size, records)]
