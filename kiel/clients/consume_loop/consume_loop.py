"""Calls a handler for each record of one topic, in order, and acknowledges only finished work."""

import sys
import types

from tornado import gen

from kiel import awaitable_results, callback_errors, clock, constants, futures, settings
from kiel.clients import internal_api
from kiel.clients.consume_loop.failures import Failures, log
from kiel.clients.consume_loop.loop_batch import ENDED, HANDLING, REQUESTED, LoopBatch
from kiel.clients.consumer import BaseConsumer
from kiel.consuming.handover import BatchFuture
from kiel.consuming.record_deserializer import RunningCallback
from kiel.exc import ClosedError, ConfigurationError, HandlerTimeoutError, KielError, UsageError, partition_name

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Iterator, Optional  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.consuming.starting_partitions import Start  # noqa: F401

if sys.version_info >= (3,):
    from kiel.clients.consume_loop.native import await_each, cancel_with_all_tasks
else:

    @gen.coroutine
    def await_each(steps):
        # type: (Iterator[Any]) -> Any
        for step in steps:
            yield step


_COROUTINE = getattr(types, "CoroutineType", None)

# A batch is sized for TARGET_SECONDS. Its rest is given back only after MAX_SECONDS, because that costs a fetch.
TARGET_SECONDS = 0.1
MAX_SECONDS = 1.0
MAX_RECORDS = 1000
MAX_GROWTH = 4

# A request, commit or shutdown takes many event-loop iterations, and must not wait for a blocking call in each. After
# a slow call, the loop therefore pauses for a fraction of its duration.
SLOW_SECONDS = 0.05
PAUSE_FRACTION = 0.02
MAX_PAUSE_SECONDS = 0.05

# How long a stopping loop waits for a subclass's overrides
OVERRIDE_SECONDS = 5.0


def consume_until_closed(consumer, topic, handler, records=False, batch=False, start=None, handler_timeout_ms=300000):
    # type: (BaseConsumer[Any], str, Callable[[Any], object], bool, bool, Start, Optional[float]) -> Future[None]
    """Call `handler` for each of the topic's values, in order, and acknowledge those that it has finished.

    If the handler raises, its record or batch is retried with backoff, indefinitely. The returned Future is already
    running, and resolves when the consumer closes; pass it to :func:`~kiel.run_until_stopped`. Cancelling it loses no
    records.

    :param consumer: a connected SingleConsumer, GroupedConsumer or ManagedConsumer, or a subclass of BaseConsumer
    :param handler: a plain function or a coroutine. A returned Future, or a list or dict of them, is awaited
    :param records: pass every :class:`~kiel.Record`. By default, the handler gets values, without tombstones
    :param batch: pass a non-empty list of at most `max_poll_records`, which succeeds or fails as a whole
    :param start: where a SingleConsumer :ref:`starts <start-position>`
    :param handler_timeout_ms: the time limit for one call of the handler, or None
    :raises HandlerTimeoutError: a call exceeded that limit. Its records are redelivered
    :raises ConfigurationError: an argument is invalid, or the handler is a generator without ``@gen.coroutine``
    :raises UsageError: the consumer is not connected or not subscribed to the topic, or the topic already has a loop
    :raises KielError: another error that no retry can fix, such as that of a fenced member
    """
    futures.require_event_loop()
    done = BatchFuture()
    try:
        if not isinstance(consumer, BaseConsumer):
            text = "consumer must be a SingleConsumer, GroupedConsumer or ManagedConsumer, not %s"
            raise ConfigurationError(text % type(consumer).__name__)
        if not callable(handler):
            raise ConfigurationError("handler must be a function, not %s" % type(handler).__name__)
        topic = settings.check_topic(topic)
        settings.flag("records", records)
        settings.flag("batch", batch)
        if handler_timeout_ms is not None:
            settings.number("handler_timeout_ms", handler_timeout_ms, 1)
        consumer.check_usable()
        ConsumeLoop(consumer, topic, handler, records, batch, handler_timeout_ms, done).start(start)
    except ClosedError:
        done.set_result(None)
    except KielError as error:
        done.set_exception(error)
    return done


class ConsumeLoop(object):
    """It is in ``Assignment.loops``, so that the consumer's calls, ``health()`` and ``close()`` can reach it."""

    def __init__(self, consumer, topic, handler, wants_records, wants_batch, timeout_ms, done):
        # type: (BaseConsumer[Any], str, Callable[[Any], object], bool, bool, Optional[float], BatchFuture) -> None
        self._consumer = consumer
        self._assignment = internal_api.assignment(consumer)
        self._tasks = internal_api.tasks(consumer)
        self._topic = topic
        self._handler = handler
        self._wants_records = wants_records
        self._wants_batch = wants_batch
        self._timeout_ms = timeout_ms
        self._done = done
        self.failures = Failures(consumer, topic)
        self.batch = LoopBatch(consumer, topic, wants_records, 0)
        self._limit = 1
        self._request = futures.resolved([])  # the consumer's latest call
        self._calls = None  # type: Optional[RunningCallback]  # the running handler calls
        self._slice_began = 0.0
        self._deadline = clock.Alarm(consumer.loop, self._time_out)
        self._is_stopping = False
        self._stopping = futures.Bell()
        self._released = None  # type: Optional[Future[None]]
        self._error = None  # type: Optional[Exception]

    def start(self, start):
        # type: (Start) -> None
        previous = self._assignment.loops.get(self._topic)
        if previous is not None and not previous.is_cancelled:
            raise UsageError("topic %s already has a consume_until_closed() loop on this consumer" % self._topic)
        if self._assignment.has_unacked(self._topic):
            text = "topic %s has an unacknowledged batch; call acknowledge(topic) or give_back(topic) first"
            raise UsageError(text % self._topic)
        self._assignment.loops[self._topic] = self
        self._done.on_cancel = self._end
        if sys.version_info >= (3,):
            cancel_with_all_tasks(self._done)
        self._running = self._run(start, previous)

    @property
    def is_cancelled(self):
        # type: () -> bool
        return self._done.cancelled()

    def allows_acknowledgement(self, is_named):
        # type: (bool) -> bool
        """Only a batch handler can know that the loop's batch is finished, for example to commit it."""
        if self.batch.state != HANDLING:
            # An override may make several calls for one batch, each of which acknowledges the previous one.
            return self.batch.state == ENDED or self._topic in self._assignment.calls
        if is_named and not self._wants_batch and self.batch.is_unfinished:
            self._assignment.overrides.warn_once(
                "consume_until_closed() acknowledges the finished records itself, so acknowledge(topic) has no "
                "effect; pass batch=True to acknowledge or commit the handler's own input"
            )
        return is_named and self._wants_batch

    # -- batches

    @gen.coroutine
    def _run(self, start, previous):
        # type: (Start, Optional[ConsumeLoop]) -> Any
        if previous is not None:
            yield previous.release()
        while not self._is_stopping:
            try:
                pause = yield self._consume_batch(start)
            except Exception as error:  # the consumer also raises the errors of callbacks and overrides
                if self._released is not None:
                    break
                if not self.failures.is_retriable(error):
                    self._end(error)
                    break
                pause = self._tasks.backoff(self.failures.add(error))
                yield self.batch.end()
            if not self._is_stopping:
                yield self._stopping.wait(pause)
        yield self.release()

    @gen.coroutine
    def _consume_batch(self, start):
        # type: (Start) -> Any
        """Return the seconds to pause before the next batch, unless the loop is stopping."""
        batch = LoopBatch(self._consumer, self._topic, self._wants_records, None if self._wants_batch else self._limit)
        self.batch = batch
        self._request = batch.request(start)
        returned = yield self._request
        if batch.state == ENDED:
            return
        batch.accept(returned)
        began = clock.now()
        backoff = yield self._attempt(batch)
        while backoff is not None and self._retries_in_place(batch):
            yield self._stopping.wait(backoff)
            if not self._is_stopping:
                backoff = yield self._attempt(batch)
        if self._is_stopping:
            return
        yield batch.end()
        self.failures.discard_resolved()
        if self.failures.has_failing_record:
            # Each retry would deserialize the following records again, and pass the invalid ones to on_error.
            self._limit = 1
        elif batch.handled:
            fitting = int(batch.handled * TARGET_SECONDS / max(clock.now() - began, 1e-6))
            grown = max(self._limit, MAX_GROWTH * batch.handled)
            self._limit = max(1, min(fitting, grown, MAX_RECORDS))
        if batch.handled and batch.commits_in_call and self._assignment.overrides.has("allocation"):
            # Such a consumer rebalances without waiting for the loop, and then resumes at its last commit.
            yield self._commit_through_override()
        raise gen.Return(self._pause_seconds() if backoff is None else backoff)

    def _retries_in_place(self, batch):
        # type: (LoopBatch) -> bool
        """Giving back a batch that an override has changed would repeat its finished records."""
        return not (batch.is_intact or batch.is_withheld or self._is_stopping)

    def _commit_through_override(self):
        # type: () -> Future[Any]
        """Make a call that returns no records, so that the override commits the finished ones."""
        self.batch = LoopBatch(self._consumer, self._topic, self._wants_records, 0)
        return self.batch.request(None)

    def _must_end(self, batch, began):
        # type: (LoopBatch, float) -> bool
        """Whether to give back the rest of the batch."""
        if batch.state == ENDED or batch.is_outdated:
            return True
        if not batch.is_intact:
            return False
        if self._is_stopping:
            return True
        # The consumer has just approved the first record, and a loop that gave it back might never make progress.
        return batch.handled > 0 and (batch.is_withheld or clock.now() > began + MAX_SECONDS)

    # -- the handler

    @gen.coroutine
    def _attempt(self, batch):
        # type: (LoopBatch) -> Any
        """Handle the batch's unfinished records. Return the backoff in seconds if the handler failed."""
        self._slice_began = clock.now()
        if not batch.items:
            return
        calls = RunningCallback(await_each(self._call_handler(batch)), None)
        self._calls = calls
        yield futures.ended([calls.future])
        self._calls = None
        self._deadline.set(None)
        try:
            # On Python 2.7, only this restores the handler's traceback.
            calls.future.result()
        except callback_errors.ANY as error:
            if batch.state != ENDED:
                earlier = self.failures.add(callback_errors.as_failure("the handler", error), *batch.position())
                raise gen.Return(self._tasks.backoff(earlier))

    def _call_handler(self, batch):
        # type: (LoopBatch) -> Iterator[Any]
        """Yield each result that must be awaited. The iteration stops at one that fails."""
        arguments = batch.items[batch.handled :]
        step = 1
        if self._wants_batch:
            step = len(arguments)
            arguments = [[each for each in arguments if each is not None] or None]
        began = clock.now()
        if self._must_end(batch, began):
            return
        fetcher = self._assignment.fetcher
        changes = fetcher.changes
        slice_end = self._begin_slice()
        for argument in arguments:
            try:
                result = None if argument is None else self._handler(argument)
            except gen.Return as end:
                result = end.value
            except StopIteration as error:
                raise callback_errors.as_failure("the handler", error)
            if result is not None and type(result) is not _COROUTINE:
                result = self._pending(result)
            if result is not None:
                yield result
            now = clock.now()
            if now < slice_end and fetcher.changes == changes and not self._is_stopping:
                batch.handled += step
                continue
            if self._deadline.is_due_by(now):
                # The call has blocked the event loop, and so the alarm.
                self._time_out()
            batch.handled += step
            self._deadline.set(None)
            if batch.state == ENDED or not batch.is_unfinished:
                return
            yield gen.sleep(self._pause_seconds())
            if self._must_end(batch, began):
                return
            changes = fetcher.changes
            slice_end = self._begin_slice()

    def _pending(self, result):
        # type: (Any) -> Optional[Future[Any]]
        """Return a Future of the handler's unfinished work, or None."""
        if gen.is_future(result) and result.done():
            callback_errors.call("the handler", result.result)
            return None
        if awaitable_results.is_awaitable(result):
            return futures.shielded(awaitable_results.as_future(result))
        if isinstance(result, (list, tuple, dict)):
            parts = result.values() if isinstance(result, dict) else result
            running = [awaitable_results.as_future(each) for each in parts if awaitable_results.is_awaitable(each)]
            return gen.multi(running, quiet_exceptions=Exception) if running else None
        try:
            awaitable_results.refuse_generator("the handler of topic %s" % self._topic, result)
        except ConfigurationError as error:
            self._end(error)
        return None

    def _begin_slice(self):
        # type: () -> float
        """Return its end. The calls that begin within one slice share a deadline."""
        self._slice_began = clock.now()
        end = self._slice_began + constants.SLICE_SECONDS
        if self._timeout_ms is not None:
            self._deadline.set(end + self._timeout_ms / 1000.0)
        return float(end)

    def _pause_seconds(self):
        # type: () -> float
        elapsed = clock.now() - self._slice_began
        return 0.0 if elapsed < SLOW_SECONDS else float(min(elapsed * PAUSE_FRACTION, MAX_PAUSE_SECONDS))

    def _time_out(self):
        # type: () -> None
        partition, offset = self.batch.position()
        text = "the handler did not finish %s at offset %s within %d ms; fix the handler, or raise handler_timeout_ms"
        self._end(HandlerTimeoutError(text % (partition_name(self._topic, partition), offset, self._timeout_ms or 0)))

    # -- stopping

    def drain(self):
        # type: () -> Future[None]
        """Take no more records. The Future resolves when the running call has finished and is acknowledged."""
        self._is_stopping = True
        self._stopping.ring()
        return self._running if self.batch.state == HANDLING else self.release()

    def release(self):
        # type: () -> Future[None]
        """Stop without waiting for the handler. The Future resolves when the consumer's overrides have returned."""
        if self._released is None:
            # The steps below can resume ``_run``, which calls this again.
            self._released = futures.resolved(None)
            self._is_stopping = True
            self._deadline.stop()
            self._released = self._end_last_batch()
            self._stopping.ring()
            if self._calls is not None:
                self._calls.abandon()
        return self._released

    @gen.coroutine
    def _end_last_batch(self):
        # type: () -> Any
        batch = self.batch
        has_request = batch.is_overridden and batch.state == REQUESTED
        steps = [batch.end()]
        try:
            if batch.commits_in_call and self._topic in self._assignment.acknowledged:
                steps.append(self._commit_through_override())
            if has_request:
                steps.append(futures.ended([self._request]))
            for step in steps:
                yield step if step.done() else futures.within(OVERRIDE_SECONDS, step)
        except Exception as error:  # an override may raise anything
            log.warning("the loop of topic %s stopped, but the consumer did not end its batch: %r", self._topic, error)

    @gen.coroutine
    def _end(self, error=None):
        # type: (Optional[Exception]) -> Any
        """Leave the topic to other callers, after a cancellation or a non-retriable error."""
        if error is not None:
            log.error("the loop of topic %s has stopped: %s", self._topic, error)
            self._error = error
        yield self.release()
        if self._assignment.loops.get(self._topic) is self:
            del self._assignment.loops[self._topic]
        self.finish()

    def finish(self):
        # type: () -> None
        """Complete the application's Future."""
        if self._error is None:
            futures.resolve(self._done, None)
        else:
            futures.reject(self._done, self._error)
