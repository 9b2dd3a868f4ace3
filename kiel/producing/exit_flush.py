"""Sends the records of an unclosed Producer when its event loop or its process ends, and warns of those that remain.

At the end of ``asyncio.run()``, the producer flushes on its own loop. At exit that loop has stopped, and on Windows it
no longer polls sockets. Running it again would also run the application's handlers and consumers, so the records move
to a successor on a private loop. Batches keep their sequence numbers, so the broker recognizes those that it has
written. The records' Futures belong to the old loop, and never end.

At exit and on Windows, the flush uses a private event loop. Your stopped loop does not run again, so no handler,
consumer or done-callback runs, and the producer is closed afterwards. Serializers, partitioners and token providers
still run. The flush at exit replaces a configured ``ThreadedResolver`` with Tornado's default resolver. Without
idempotence, a batch whose response takes over 1 s is stored twice.
"""

# This module is a part of Producer, and moves the components' state from one instance to another.
# ruff: noqa: SLF001

from collections.abc import Callable
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.exc import DeadlineError
from kiel.producing.batch import has_only_trace_headers
from kiel.runtime import clock, escaping, exit_hooks, futures, private_loop
from kiel.runtime.exit_wait import ExitWait

log = escaping.logger("kiel.clients.producer")

# How long to wait for the responses to requests in flight. Without idempotence, resending those duplicates records.
RESPONSE_SECONDS = 1.0

POLL_SECONDS = 0.01


class _Receipt:
    """Stands in for the Futures of many records, and counts those that are acknowledged."""

    origin = None

    def __init__(self, are_headers_optional: bool) -> None:
        self.are_headers_optional = are_headers_optional
        self.acknowledged = 0

    def set_result(self, _: object) -> None:
        self.acknowledged += 1

    def cancelled(self) -> bool:
        """Nobody reads a failure, which the successor logs."""
        return True


class ExitFlush:
    """The last flush of `producer`. Its ``unsent_count`` then counts the lost records.

    :param new_successor: returns an unconnected Producer with the same settings, which connects in the background
    """

    def __init__(self, producer: Any, new_successor: Callable[[], Any]) -> None:
        self._producer = producer
        self._new_successor = new_successor
        self._receipts = {False: _Receipt(False), True: _Receipt(True)}
        self._moved = 0

    @property
    def is_needed(self) -> bool:
        return bool(self._producer._outcomes.unsent.total or self._producer._has_pending_collections())

    def take_over_loop_end(self) -> Future[None] | None:
        """Return what ``asyncio.run()`` must await, or None if the steps that every client takes will suffice."""
        producer = self._producer
        # The records get only one last flush.
        flush, producer._exit_hooks.exit_flush = producer._exit_hooks.exit_flush, None
        if flush is None or not self.is_needed:
            return None
        if exit_hooks.is_polling_stopped():
            return self._flush_without_polling()
        # The application has not awaited close(), or was cancelled meanwhile.
        return self._wait_for(lambda _: futures.shielded(producer._close_ended)) if producer.closing else None

    def flush_on_own_loop(self) -> Future[None]:
        return self._wait_for(self._flush_and_confirm)

    def warn_of_unsent(self) -> None:
        producer = self._producer
        # The records of an uncommitted transaction are aborted, not lost.
        if producer._transactor is not None or (producer._close_ended is not None and producer._close_ended.done()):
            return
        unfinished = exit_hooks.UNFINISHED_CLOSE if producer.closing else None
        if producer.unsent_count:
            advice = unfinished or "await the producer's close() or flush() before exiting"
            log.warning("%d unacknowledged records may be lost; %s", producer.unsent_count, advice)
        if producer._has_pending_collections():
            advice = unfinished or "await it or close() before exiting"
            log.warning("unread messages of produce_many() may be lost; %s", advice)

    def _describe_unsent(self) -> str:
        if self._producer.unsent_count:
            return "%d unacknowledged records" % self._producer.unsent_count
        if self._producer._has_pending_collections():
            return "the unread messages of produce_many()"
        return "the brokers to confirm its last requests"

    @gen.coroutine
    def _wait_for(self, start: Callable[[float], Future[Any]]) -> Any:
        """Wait for the Future of ``start(deadline)``."""
        with ExitWait(self._producer.brokers) as wait:
            yield wait.until(start(wait.deadline), self._describe_unsent)

    @gen.coroutine
    def _flush_and_confirm(self, deadline: float) -> Any:
        yield self._producer._flush(None)
        if not exit_hooks.is_polling_stopped():
            yield self._producer._sender.confirm_writes(deadline)

    @gen.coroutine
    def _flush_without_polling(self) -> Any:
        # Tornado's selector thread ends in this iteration, and would fail on a socket that the flush has closed.
        yield gen.moment
        private_loop.run_in_thread(self.send)

    def run(self) -> Future[None]:
        """Call this on a private event loop, when the process exits."""
        if self._producer._home.is_running_in_another_thread():
            return self._wait_for_own_loop()
        return self.send()

    @gen.coroutine
    def _wait_for_own_loop(self) -> Any:
        """A daemon thread's event loop keeps running at exit, and only needs time."""
        producer = self._producer
        flushes: list[Future[None]] = []
        producer.loop.add_callback(lambda: flushes.append(futures.keep_quiet(producer._flush(None))))
        with ExitWait(producer.brokers) as wait:
            while wait.remaining_seconds and not (flushes and flushes[0].done()):
                wait.announce_if_due(lambda: "%d unacknowledged records" % producer.unsent_count)
                yield gen.sleep(POLL_SECONDS)

    @gen.coroutine
    def send(self) -> Any:
        """Send the records from this event loop. The producer's own must be stopped or blocked."""
        with ExitWait(self._producer.brokers) as wait:
            yield from self._send(wait)

    def _send(self, wait: ExitWait) -> Any:
        responses_due = clock.now() + min(wait.remaining_seconds, RESPONSE_SECONDS)
        # The other producers' time starts too, before this one blocks for its responses.
        yield gen.moment
        producer = self._producer
        successor = self._new_successor()
        successor._exit_hooks.exit_flush = None
        describe = successor._exit_flush._describe_unsent
        responses = producer._sender.stop_and_receive(responses_due)
        yield successor.connect()
        # This lets it notice a replaced cluster, where the batches' producer id may be another's.
        successor.cluster.cluster_id = producer.cluster.cluster_id
        self._move_records(successor, responses, wait.deadline)
        calls = self._move_collections(successor)
        yield wait.until(futures.ended(list(calls.values())), describe)
        yield wait.until(successor._flush(None), describe)
        # With no time left, this fails the remaining records. The successor logs every failure.
        seconds = wait.remaining_seconds
        closing = futures.ended([futures.keep_quiet(successor.close(seconds * 1000))])
        yield wait.until(closing, describe) if seconds else closing
        for tally, call in calls.items():
            tally.is_over = call.done() and call.exception() is None
        producer._outcomes.unsent.reset(self._moved - sum(each.acknowledged for each in self._receipts.values()))
        producer._abandon()

    def _move_records(self, successor: Any, responses: dict[Any, Any], deadline: float) -> None:
        """`responses` is {ProducerBatch: (its PartitionProduceResponse, the version of Produce)}."""
        accumulator = successor._accumulator
        batches = accumulator.take_over(self._producer._accumulator, deadline)
        for batch in batches:
            batch.waiters = [self._receipt_for(waiter) for waiter in batch.waiters]
            successor.cluster.track(batch.topic)
        successor._outcomes.unsent.unflushed += self._moved
        stopped = DeadlineError("the event loop stopped before the response arrived")
        successor._outcomes.settle(accumulator.end_requests(responses, stopped, clock.now()))
        for record in self._producer._intake.take_waiting():
            content = record.timestamp, record.key, record.value, record.headers, record.size, record.cost
            waiter = self._receipt_for(record.waiter)
            fields = (waiter, record.topic, record.partition) + content + (record.partitioner_key, record.is_deferred)
            successor._intake.add(*fields)
        successor._sender.schedule()

    def _receipt_for(self, waiter: Any) -> _Receipt:
        self._moved += 1
        return self._receipts[has_only_trace_headers(waiter)]

    def _move_collections(self, successor: Any) -> dict[Any, Future[int]]:
        """Return {Tally of a pending produce_many(): the Future of the successor's call for its unread messages}."""
        pending = [(tally, many) for tally, many in self._producer._collections.items() if not tally.is_over]
        return {tally: futures.keep_quiet(successor.produce_many(*many.unread)) for tally, many in pending}
