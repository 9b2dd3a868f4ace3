"""``consume_until_closed``: its signatures, its reference and the validation of its arguments."""

from collections.abc import Callable
from typing import Any, Literal, overload

from tornado.concurrent import Future

from kiel import settings
from kiel.clients.consumer import BaseConsumer
from kiel.clients.internal import internal_api
from kiel.clients.single import SingleConsumer
from kiel.consuming.fetching import failure_actions
from kiel.exc import ClosedError, ConfigurationError, KielError
from kiel.handlers.failures.failure_topic_names import FailureTopicNames, check_template
from kiel.handlers.loop.consume_loop import LoopOptions
from kiel.handlers.loop.failures import log
from kiel.handlers.loop.lifecycle import LoopLifecycle
from kiel.runtime import futures
from kiel.runtime.handover import Handover
lazy from kiel.clients.record import Record
lazy from kiel.consuming.starting_partitions import Start

type OnFailure = Literal["hold", "dead-letter", "skip", "raise"] | Callable[[Record[bytes | None], Exception], object]


@overload
def consume_until_closed[V, K](
    consumer: BaseConsumer[V, K],
    topic: str,
    handler: Callable[[V], object],
    records: Literal[False] = ...,
    batch: Literal[False] = ...,
    start: Start = ...,
    handler_timeout_ms: float | None = ...,
    split_after_ms: float | None = ...,
    on_failure: OnFailure = ...,
    dead_letter_topic: str | None = ...,
) -> Future[None]: ...


@overload
def consume_until_closed[V, K](
    consumer: BaseConsumer[V, K],
    topic: str,
    handler: Callable[[Record[V, K]], object],
    records: Literal[True],
    batch: Literal[False] = ...,
    start: Start = ...,
    handler_timeout_ms: float | None = ...,
    split_after_ms: float | None = ...,
    on_failure: OnFailure = ...,
    dead_letter_topic: str | None = ...,
) -> Future[None]: ...


@overload
def consume_until_closed[V, K](
    consumer: BaseConsumer[V, K],
    topic: str,
    handler: Callable[[list[V]], object],
    records: Literal[False] = ...,
    *,
    batch: Literal[True],
    start: Start = ...,
    handler_timeout_ms: float | None = ...,
    split_after_ms: float | None = ...,
    on_failure: OnFailure = ...,
    dead_letter_topic: str | None = ...,
) -> Future[None]: ...


@overload
def consume_until_closed[V, K](
    consumer: BaseConsumer[V, K],
    topic: str,
    handler: Callable[[list[Record[V, K]]], object],
    records: Literal[True],
    batch: Literal[True],
    start: Start = ...,
    handler_timeout_ms: float | None = ...,
    split_after_ms: float | None = ...,
    on_failure: OnFailure = ...,
    dead_letter_topic: str | None = ...,
) -> Future[None]: ...


def consume_until_closed(
    consumer: BaseConsumer[Any, Any],
    topic: str,
    handler: Callable[[Any], object],
    records: bool = False,
    batch: bool = False,
    start: Start = None,
    handler_timeout_ms: float | None = 290000,
    split_after_ms: float | None = None,
    on_failure: OnFailure = "dead-letter",
    dead_letter_topic: str | None = None,
) -> Future[None]:
    """Call `handler` for each of the topic's values, in order, and acknowledge those that it has finished.

    If the handler raises, its record or batch is retried with backoff, indefinitely, while the other partitions
    continue. If it raises :class:`~kiel.Reject`, `on_failure` applies to the record instead. The returned Future is
    already running, and resolves when the consumer closes; pass it to :func:`~kiel.run_until_stopped`. Cancelling it
    loses no records.

    :param consumer: a connected SingleConsumer, GroupedConsumer or ManagedConsumer, or a subclass of BaseConsumer
    :param handler: a plain function or a coroutine. A returned Future, or a list or dict of them, is awaited
    :param records: pass every :class:`~kiel.Record`. By default, the handler gets values, without tombstones
    :param batch: pass a non-empty list of at most `max_poll_records`, which succeeds or fails as a whole
    :param start: where a SingleConsumer :ref:`starts <start-position>`
    :param handler_timeout_ms: the time limit for one call of the handler, or None. kiel cancels a native coroutine that
        exceeds it, and retries the call like any other failed one. Keep it below the consumer's `max_poll_interval_ms`:
        a member that has left its group forgets the failure, so ``kiel groups skip`` cannot skip the record
    :param split_after_ms: with `batch`, how long a failed batch is retried whole, while the other partitions wait. It
        is then halved to find a bad record. None means the consumer's `retry_backoff_max_ms`, and 0 the first failure
    :param on_failure: what to do with a rejected record. "dead-letter" writes it to ``dlq.GROUP.TOPIC``, or holds it
        without a group or before Kafka 0.11. "hold" retries it, and its partition waits. "skip" skips it. "raise" fails
        the Future with the error, and the record is redelivered. A callback (record, error) gets the Record with its
        raw key and value, which is skipped once the callback succeeds. A rejected batch is first halved to one record
    :param dead_letter_topic: name template for the dead-letter topic, optionally with ``{group}`` and ``{topic}``. It
        also applies to the consumer's ``on_error="dead-letter"``
    :raises ConfigurationError: an argument is invalid, or the handler is a generator without ``@gen.coroutine``
    :raises UsageError: the consumer is not connected or not subscribed to the topic, or the topic already has a loop,
        or a `batch` handler :ref:`began a second transaction <loop-transactions>` in one call
    :raises KielError: another error that no retry can fix, such as that of a fenced member

    Without ``batch``, the loop takes about 0.5 s of work at a time, and acknowledges the finished records when the
    batch ends. It ends a batch early after a second. A crash repeats the current batch, and any that are not committed
    yet. A failed record or batch is retried after the consumer's ``retry_backoff_ms``, which doubles up to
    ``retry_backoff_max_ms``. While every call fails, the whole loop backs off. A record that keeps failing, in the
    handler or in ``on_error``, holds only its partition, which ``paused()`` does not list. ``Retry(after_ms=)``
    postpones the call's partitions, unless they are revoked, and the others continue.

    kiel cannot stop a ``gen.coroutine``, a returned Future or a coroutine that ignores its cancellation. The whole loop
    waits for such a call. From `handler_timeout_ms` on, kiel logs every 30 s where it waits, and reports it like a
    failure in ``health()`` and the metrics. A call that was not cancelled and then returns has succeeded.

    A call that blocks the event loop beyond `handler_timeout_ms` and then returns has succeeded, and kiel logs a
    warning. An `on_failure` callback delays the whole loop, and counts toward that limit. The handler's task is named
    like ``billing orders[2]@304``.

    A dead letter that takes more than 0.5 s holds only its partition. A rebalance or a graceful shutdown waits
    5 s for it.

    A retry deserializes its records again, so the handler may change its argument. ``on_error`` applies again after an
    aborted transaction and to records that kiel must fetch again; a callback also after a failed ``batch=True`` call.

    kiel logs each kind of failure at most every 10 s per loop. ``health()["retrying"]`` shows the oldest, and the
    :ref:`metrics <loop-alerts>` show every waiting partition.

    A rebalance gives the running call `rebalance_drain_ms` to finish, and commits it. ``close()`` and ``cancel()``
    abandon it, so its records are redelivered; earlier calls are acknowledged. To skip a failing record, ``seek()``
    past it. If a ``gen.coroutine`` raises a BaseException after it has waited, Tornado never completes that coroutine,
    so the loop keeps waiting for it.

    The loop retries the consumer's errors that an operator can fix, such as a missing topic, a denied ACL or an outage.
    Others fail the Future, and leave the consumer open.

    .. rubric:: Consumer settings and calls

    ``autocommit=False``
        The loop acknowledges, but commits nothing. Call ``commit_offsets()`` from a timer or the handler, and in
        ``pre_rebalance_callback``.

    ``stop_at()``
        A record that ``on_error="hold"`` would hold fails the Future with DeserializationError. Otherwise the loop
        handles the range, and then waits. To exit at the end, pass both Futures to ``run_until_stopped``.

    ``transaction(consumer)``
        Within one call of the handler, it :ref:`commits that call's record or batch <loop-transactions>`.

    ``unsubscribe()``
        A SingleConsumer's loop waits until the topic is subscribed again. A group member's loop fails with
        ``UsageError``.

    ``consume()``
        The loop's topic can have no other caller. Such a call raises ``UsageError``, unless an override of
        ``consume()`` is running. Cancel all loops before you call ``process()``.

    .. rubric:: Acknowledgements

    You need not call ``acknowledge()``. To commit a batch before the handler returns, pass ``batch=True``, and call
    ``acknowledge(topic)`` and ``commit_offsets()`` in the handler. A later error in that call is logged, but not
    retried.

    With `batch`, ``acknowledge(topic)`` covers the running call's input immediately if the handler or a coroutine that
    it starts calls it. With ``autocommit=False``, other code such as a worker or thread can do so too. In all other
    cases, the input is acknowledged when the handler returns, and kiel warns once.

    To stop the service from a worker, resolve a Future that you passed to ``run_until_stopped``. If the worker calls
    ``close()`` or ``cancel()`` before the handler returns, its acknowledgement is undone, and the batch is redelivered
    unless it was committed.

    .. rubric:: Replayed dead letters

    A group member's loop also handles the records of ``kiel replay``, unless a subclass overrides ``consume()``,
    ``consume_records()``, ``acknowledge()`` or ``commit_offsets()``. Their batches alternate with the topic's own, and
    a failing one holds only the later replays of its partition. ``health()``, ``kiel groups lag`` and
    ``kiel groups skip`` identify it by its offset in ``retry.GROUP.TOPIC.0s``.

    A replayed Record has its original offset. If you commit ``record.offset + 1``, or the handler seeks to it, kiel
    moves the replay topic instead of rewinding the source. ``acknowledged`` and ``committable_offsets`` omit the replay
    topic, so committing those explicitly leaves replayed records to be redelivered. If you store offsets yourself, keep
    the highest one.

    .. rubric:: Subclasses

    The loop calls overrides of ``consume()``, ``consume_records()``, ``acknowledge()`` and ``give_back()``. If only one
    of the first two is overridden, it calls that one.

    Filter in the handler, and convert in the deserializer.
        If an override filters, reorders or converts a batch, a failing record in it holds all of the topic's
        partitions. The loop cannot request that batch again to halve or fill it, because an override that deduplicates
        would not return a record twice. For the same reason, a record that it has returned unchanged stays in the
        loop's retries, even if it omits that record later. With ``records=True``, only ``consume_records()`` may change
        a batch.

    Pass ``batch=True`` if an override needs full batches.
        Otherwise it gets one record at a time until the handler's first success, and then as many as the handler can
        finish in 0.1 s.

    An override of ``consume()`` may commit ``offsets``.
        A :ref:`subclass of kiel 0.9's BaseConsumer <copied-consumer>` needs no change, because ``offsets`` excludes the
        loop's unacknowledged batch. To have the finished records committed, the loop makes a call that returns no
        records when it stops.

    Make the handler idempotent if the subclass computes its own ``allocation``.
        The loop then makes that empty call after each batch. But only the ``allocation`` of a PartitionAllocator waits
        for the loop, so another rebalance can repeat the current batch.
    """
    futures.require_event_loop()
    done = Handover()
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
        if split_after_ms is not None:
            settings.number("split_after_ms", split_after_ms)
            if not batch:
                raise ConfigurationError("split_after_ms applies only to batches; pass batch=True, or remove it")
        action = failure_actions.check("on_failure", on_failure)
        template = _check_dead_letter_topic(consumer, topic, dead_letter_topic)
        consumer.check_usable()
        internal_api.engine(consumer).check_call()
        options = LoopOptions(handler, records, batch, handler_timeout_ms, split_after_ms, action)
        LoopLifecycle(consumer, topic, options, done).start(start, template)
    except ClosedError:
        done.set_result(None)
    except KielError as error:
        log.error("the loop of topic %s cannot start: %s", topic, error)
        done.set_exception(error)
    return done


def _check_dead_letter_topic(consumer: BaseConsumer[Any, Any], topic: str, template: str | None) -> str | None:
    template = check_template("dead_letter_topic", template, has_delay=False)
    if template is None:
        return None
    assignment = internal_api.assignment(consumer)
    if isinstance(consumer, SingleConsumer) and not assignment.overrides.has("determine_offsets"):
        raise ConfigurationError("dead_letter_topic requires a consumer group; pass a callback as on_failure instead")
    # A subclass with its own group reveals the id only in its first call.
    group = internal_api.dead_letters(consumer).group
    FailureTopicNames(group or "", dead_letter=template).check_dead_letter_topics([topic])
    return template
