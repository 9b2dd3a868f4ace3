"""The start-up and shutdown of ``process()``, for consumer groups and share groups."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from tornado import gen

from kiel.clients.internal import internal_api
from kiel.consuming.engine import Engine
from kiel.consuming.fetching.deserializer_holds import held_counts
from kiel.consuming.fetching.failure_actions import DEAD_LETTER
from kiel.coordination import subscription
from kiel.exc import ConfigurationError, KielError, NoBrokersError
from kiel.handlers.failures.failure_producer import FailureProducer
from kiel.handlers.process import probes
from kiel.handlers.process.base_runner import INITIAL_HEALTH, BaseRunner
from kiel.handlers.process.consumer_group_runner import wait_or_close
from kiel.handlers.process.context import ProcessingContext
from kiel.handlers.process.options import Options, check_handler
from kiel.handlers.process.outcome import Outcome
from kiel.handlers.process.record_feeder import RETRY_SECONDS
from kiel.handlers.process.recurring_errors import is_retriable
from kiel.runtime import clock, escaping, futures
from kiel.runtime.log_once import WARN_AFTER_SECONDS, LogOnce
from kiel.serde.serde_arguments import missing_entry
lazy from kiel.clients.internal.internal_api import GroupClient
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)


async def unless_closed(consumer: GroupClient, work: Awaitable[None]) -> None:
    """Await `work`, but cancel it if the consumer closes: its brokers may be unreachable."""
    task = futures.keep_quiet(asyncio.ensure_future(work))
    try:
        while not (task.done() or consumer.closing):
            await wait_or_close(internal_api.tasks(consumer), task)
    finally:
        task.cancel()
    if not consumer.closing:
        task.result()


async def with_retries(consumer: GroupClient, topics: FailureProducer, step: Callable[[], Awaitable[Any]]) -> None:
    """Repeat a start-up step after retriable errors.

    If no broker has ever been reachable, the address may be wrong, so that raises as ``connect()`` does.
    """
    warn_at = clock.now() + WARN_AFTER_SECONDS
    log_once = LogOnce(log)
    while not consumer.closing:
        try:
            await step()
            return
        except KielError as error:
            has_connected = topics.has_connected or internal_api.is_connected(consumer)
            is_unreachable = isinstance(error, NoBrokersError) and has_connected
            if not (is_unreachable or is_retriable(error)):
                raise
            if clock.now() >= warn_at:
                text = "group %s: process() cannot start yet; retrying: %s"
                log_once.warning(text, consumer.group_name, error, key=type(error))
        await internal_api.tasks(consumer).sleep_unless_closing(RETRY_SECONDS)


class Preparation:
    """Runs the `step` that creates and checks the failure topics: at the start, and after subscription changes."""

    def __init__(self, consumer: GroupClient, context: ProcessingContext, step: Callable[[], Awaitable[Any]]) -> None:
        self._consumer = consumer
        self.context = context
        self._step = step
        self._is_outdated = False
        self._is_running = False
        self._repeating: asyncio.Future[None] | None = None

    async def start(self) -> None:
        self._is_running = True
        self._is_outdated = True
        if self._consumer.connect_in_background:
            await unless_closed(self._consumer, self._wait_for_connection())
        while self._is_outdated and not self._consumer.closing:
            self._is_outdated = False
            await unless_closed(self._consumer, with_retries(self._consumer, self.context.topics, self._step))
        self._is_running = False

    async def _wait_for_connection(self) -> None:
        await self._consumer.connect()
        await internal_api.first_connection(self._consumer).wait()

    def repeat(self) -> None:
        """Run the step again in the background. An error ends process(), as it does at the start."""
        self._is_outdated = True
        if not self._is_running:
            self._is_running = True
            self._repeating = asyncio.create_task(self.start(), eager_start=False)
            self._repeating.add_done_callback(self._repeated)

    def _repeated(self, job: asyncio.Future[None]) -> None:
        error = None if job.cancelled() else job.exception()
        if error is not None and not self._consumer.closing:
            self.context.stop(error)

    def cancel(self) -> None:
        if self._repeating is not None:
            self._repeating.cancel()


class BaseProcessing[Context: ProcessingContext](Engine):
    """One call of process(). A subclass creates the runner, and attaches it to its kind of consumer."""

    is_exclusive = True
    acknowledges_early = True
    group_kind: str  # for log messages

    def __init__(
        self, consumer: GroupClient, client_settings: dict[str, Any], handler: Callable[..., Any], options: Options
    ) -> None:
        self._previous = internal_api.engine(consumer)
        self._consumer = consumer
        self._client_settings = client_settings
        self._handler = check_handler(handler, options.executor)
        self._options = options
        self._runner: BaseRunner | None = None
        self._preparation: Preparation | None = None

    def start(self) -> asyncio.Future[None]:
        """Replace the consumer's engine until the returned Future has ended."""
        futures.require_event_loop()
        self._previous.hand_over()
        if self._previous.outcome is None:
            self._previous.outcome = Outcome(internal_api.durations(self._consumer))
        internal_api.set_engine(self._consumer, self)
        self.before_start()
        running: asyncio.Future[None] = gen.convert_yielded(self.run())
        running.add_done_callback(self._ended)
        return running

    def _ended(self, running: asyncio.Future[None]) -> None:
        outcome = self._previous.outcome
        outcome.events.update(self.health()["events"])
        error = None if running.cancelled() else running.exception()
        outcome.failure = None if error is None else (error, clock.now())
        internal_api.set_engine(self._consumer, self._previous)
        self.after_end()
        if error is not None:
            # The application may await the Future much later.
            log.error("%s %s: process() stopped with an error: %r", self.group_kind, self._consumer.group_name, error)

    def before_start(self) -> None:
        """Runs within the application's call of process(), whereas ``run`` starts in a later event-loop iteration."""

    async def run(self) -> None:
        """Process records until the consumer closes or a fatal error is raised."""
        context = self._new_context()
        self._preparation = Preparation(self._consumer, context, lambda: self._prepare(context))
        try:
            await self._run(context, self._preparation)
        finally:
            self._preparation.cancel()
            await context.topics.close()
        if self._runner is not None:
            await self._runner.finish_close()

    def after_end(self) -> None:
        """Runs when the call has ended, even if it was cancelled before ``run`` started."""

    def _new_context(self) -> Context:
        raise NotImplementedError

    async def _prepare(self, context: Context) -> None:
        """The step that Preparation runs and retries."""
        raise NotImplementedError

    async def _run(self, context: Context, preparation: Preparation) -> None:
        """Await ``preparation.start()``, then run ``_runner`` unless the consumer is closing."""
        raise NotImplementedError

    def check_topics(self, topics: Any) -> None:
        """Raise ConfigurationError if the retry or dead-letter topics would collide, or a deserializer is missing."""
        options = self._options
        _, listed = subscription.parse(topics)
        options.names.check_retry_topics(sorted(listed), options.retry_later)
        if DEAD_LETTER in (options.on_failure, self._consumer.on_error):
            options.names.check_dead_letter_topics(sorted(listed))
        owner = self._consumer if self._preparation is None else self._preparation.context.deserializers
        for topic in sorted(listed.difference(self._consumer.subscribed)):
            error = missing_entry(owner, topic)
            if error is not None:
                text = "cannot subscribe: %s. A running process() reads only the mapping that it started with"
                raise ConfigurationError(text % error)

    def subscription_changed(self, removed: set[str]) -> None:
        if self._preparation is not None:
            self._preparation.repeat()

    def handler_seconds_left(self, drain_seconds: float) -> float:
        return self._options.timeout if self._runner is None else self._runner.handler_seconds_left()

    def drain_seconds_left(self) -> float:
        return float("inf") if self._runner is None else self._runner.drain_seconds_left()

    @property
    def is_caller(self) -> bool:
        return self._runner is not None and self._runner.is_caller

    @property
    def close_waits_for_caller(self) -> bool:
        return self.is_caller

    def close(self, close_consumer: Callable[[], asyncio.Future[None]]) -> asyncio.Future[None]:
        return close_consumer() if self._runner is None else self._runner.until_closed(close_consumer)

    def health(self) -> dict[str, Any]:
        """Return the runner's status."""
        return self._runner.health() if self._runner is not None else dict(INITIAL_HEALTH)

    def add_health(self, found: dict[str, Any]) -> None:
        """Add the status to the consumer's ``health()``, with the keys that a loop would set there."""
        found["processing"] = self.health()
        found["held"] = found["processing"]["held"]
        retrying = {} if self._runner is None else self._runner.retrying()
        for topic, failure in retrying.items():
            hold = found["held"].get(topic, {}).get(failure["partition"])
            if hold is not None and hold["offset"] == failure["offset"]:
                # The tracker does not count the attempts of a hold.
                failure["attempts"] += hold["attempts"]
        if retrying:
            found["retrying"] = retrying

    def add_metrics(self, metrics: dict[str, Any]) -> None:
        metrics["processing"] = self._metrics(self.health(), metrics)
        metrics["held"] = held_counts(metrics["processing"].pop("held"), metrics["held"])
        self._previous.add_metrics(metrics)

    def problems(self, health: dict[str, Any], stuck_ms: float) -> Iterable[tuple[str, bool]]:
        return probes.problems(health["processing"], stuck_ms)

    def stall_positions(self, health: dict[str, Any]) -> dict[TP, object]:
        return probes.positions(health["processing"])

    def _metrics(self, health: dict[str, Any], consumer_metrics: dict[str, Any]) -> dict[str, Any]:
        """Return the part of ``metrics()["processing"]`` that derives from the runner's status."""
        partitions = {
            topic: {
                number: {"unfinished": status["undone"], "oldest_seconds": status.get("oldest", {}).get("seconds", 0.0)}
                for number, status in statuses.items()
            }
            for topic, statuses in health["partitions"].items()
        }
        return dict({name: health[name] for name in ("running", "events", "is_outage", "held")}, partitions=partitions)
