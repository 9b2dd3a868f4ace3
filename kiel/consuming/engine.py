"""The one interface between a consumer and whatever calls the application's handlers."""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import AbstractSet, Any

lazy from tornado.concurrent import Future

from kiel.runtime import callback_scope
lazy from kiel.consuming.batch_tracker import DeliveredBatch
lazy from kiel.consuming.consume_call import CallArguments
lazy from kiel.consuming.fetching.delivery import Delivery
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.runtime.handover import Handover
lazy from kiel.type_aliases import TP

type Covered = Callable[[Collection[str]], set[str]]  # returns those of the topics that a transaction covers


class Engine:
    """A consumer has one at a time. This default serves the application's own loop, and ``handlers/`` has the others.

    A ShareConsumer uses only the parts on subscriptions, stopping and monitoring.
    """

    # The topics for which it calls the consumer by name. It acknowledges their batches.
    topics: Collection[str] = ()
    # It connects the consumer, and makes all calls and commits. An error that such a call raises may end it.
    is_exclusive = False
    # It acknowledges each batch on receipt, so an acknowledgement does not mean that the records are handled.
    acknowledges_early = False
    # It is tracking the finished offsets, and committing them. Acknowledgements then commit nothing.
    tracks_offsets = False
    # If set, its pre_rebalance_callback and post_rebalance_callback replace the consumer's.
    rebalance_listener: Any = None
    # What the exclusive engines that have replaced it left behind: a ``failure``, and ``add_metrics``
    outcome: Any = None

    def hand_over(self) -> None:
        """An exclusive engine is replacing this one until it ends. Raise UsageError to refuse that."""

    # -- the calls for its ``topics``

    def take(self, given: CallArguments, start_call: Callable[[CallArguments, Handover], object]) -> Future[list[Any]]:
        """Start the consumer's call, and return its result."""
        raise NotImplementedError

    def turn(self, topic: str, delivery: Delivery) -> Iterator[PartitionReader]:
        """Return the readers from which the call takes records."""
        raise NotImplementedError

    def delivered(self, batch: DeliveredBatch) -> None:
        raise NotImplementedError

    # -- the application's calls. True means that the engine has dealt with one, so the consumer does nothing.

    def check_call(self) -> None:
        """Raise UsageError if the application may neither consume nor commit."""

    def acknowledge(self, topic: str, is_named: bool) -> bool:
        return False

    def give_back(self, topic: str, handled: int) -> bool:
        return False

    def seek(self, topic: str, partition: int, offset: int) -> bool:
        return False

    def limit_seek(self, tp: TP, position: int, target: int) -> int:
        """Return `target`, or an earlier offset if the seek would skip records that must be handled again."""
        return target

    # -- subscriptions and partitions

    def check_topics(self, topics: Any) -> None:
        """Raise ConfigurationError if the consumer may not subscribe to these."""

    def subscription_changed(self, removed: set[str]) -> None:
        """Topics may have been added too."""

    def stop_delivering(self, topic: str) -> None:
        """The topic is no longer subscribed."""

    def forget(self, topic: str) -> None:
        """The topic is no longer subscribed, and its partitions have been revoked."""

    def delivery_changed(self, tps: Iterable[TP]) -> None:
        """These partitions were paused, resumed, withheld or released."""

    def dropped(self, tps: Iterable[TP]) -> None:
        """These partitions are no longer assigned."""

    # -- draining for a revocation or a pause

    def has_running_handlers(self) -> bool:
        """It adds those that it has cancelled or abandoned to ``Assignment.running_work`` instead."""
        return False

    def unfinished_work(self, tps: AbstractSet[TP]) -> str | None:
        """Describe what a revocation of `tps` must wait for, besides the consumer's own batches."""
        return None

    def waits_for_one_record(self, topic: str) -> bool:
        """Whether a smaller batch would not let the topic's running handler stop any sooner."""
        return False

    # -- offsets. A *side topic* is not subscribed, but the engine reads it for a source topic, and commits it.

    @property
    def has_uncommitted(self) -> bool:
        """For an exclusive engine, whether a handler is running, or has finished since the last commit."""
        return False

    def offsets_to_commit(self, offsets: dict[TP, int], is_explicit: bool) -> dict[TP, int]:
        """Return what to commit for the acknowledged offsets, or for explicit ones of the application."""
        return offsets

    def progress(self, tp: TP) -> tuple[int | None, int]:
        """With ``tracks_offsets``, return the committed offset or None, and the number of unfinished records."""
        raise NotImplementedError

    def bound_reached(self) -> None:
        """With ``tracks_offsets``, it has a topic's last records before ``stop_at``, and need not wait for more."""
        raise NotImplementedError

    def side_topics_in(self, names: set[str]) -> set[str]:
        """Return those that it is reading as side topics."""
        return set()

    def deleted_side_topics(self) -> Collection[str]:
        return ()

    def topics_with_side_batches(self) -> Collection[str]:
        """Return the source topics whose handlers have a batch of a side topic. ``give_back`` ends it."""
        return ()

    def transaction_part(self, call: HandlerCall | None, covered: Covered) -> TransactionPart:
        """`call` has begun the transaction. Do not keep the result, because the engine may change."""
        return _NO_PART

    # -- stopping

    @property
    def is_caller(self) -> bool:
        """Whether one of its handlers is calling."""
        return False

    @property
    def close_waits_for_caller(self) -> bool:
        return False

    def calling_topics(self) -> Collection[str]:
        """Return those of its ``topics`` whose running handler is calling, or has started the caller."""
        return ()

    def handler_seconds_left(self, drain_seconds: float) -> float:
        """Return the time until the calling handler is cancelled, if a shutdown drains for `drain_seconds`."""
        raise NotImplementedError

    def drain_seconds_left(self) -> float:
        """Return the time that close() or a rebalance has left for the calling handler."""
        return float("inf")

    def drain(self, topic: str, end: float = float("inf")) -> Future[None]:
        """Start no further handler for one of its ``topics``. A shutdown waits for the running one until `end`."""
        raise NotImplementedError

    def abandon(self) -> list[Future[None]]:
        """Stop all of its ``topics`` without waiting for handlers. Return Futures of the consumer's overrides."""
        return []

    def close(self, close_consumer: Callable[[], Future[None]]) -> Future[None]:
        """Call the function, and return what the caller of close() may wait for."""
        return close_consumer()

    # -- monitoring

    def add_health(self, health: dict[str, Any]) -> None:
        pass

    def add_metrics(self, metrics: dict[str, Any]) -> None:
        if self.outcome is not None:
            self.outcome.add_metrics(metrics)

    @property
    def failure(self) -> tuple[BaseException | None, float] | None:
        """The error that ended the latest exclusive engine, and its time."""
        return None if self.outcome is None else self.outcome.failure

    def problems(self, health: dict[str, Any], stuck_ms: float) -> Iterable[tuple[str, bool]]:
        """Return why a probe fails, given the consumer's `health`, and whether a restart may help."""
        return ()

    def stall_positions(self, health: dict[str, Any]) -> dict[TP, object]:
        """For an exclusive engine, return a value for each busy partition that changes unless that is stalled."""
        raise NotImplementedError

    def retrying_topics(self) -> Collection[str]:
        """Return those of its ``topics`` that make no progress only because it is retrying failed records."""
        return ()

    def side_consumers(self) -> Collection[Any]:
        """Return the consumers of its side topics whose stalls a health probe reports."""
        return ()


class TransactionPart:
    """What an engine contributes to the input of one transaction. It is told the `topics` that this covers."""

    @property
    def is_in_handler(self) -> bool:
        """Whether a running handler of this consumer has begun it, so that the topics need not be stated."""
        return False

    @property
    def side_topics(self) -> dict[str, str]:
        """{side topic: its source topic}. The transaction commits the former if it covers the latter."""
        return {}

    def foreign(self, topics: Collection[str]) -> set[str]:
        """Return those of `topics` that the transaction leaves to others."""
        return set()

    def check_begin(self) -> None:
        """Raise if the transaction may not begin."""

    def acknowledge_finished(self, topics: Collection[str]) -> None:
        """An abort must not redeliver the records that were finished before the transaction began."""

    def begin(self, is_late: bool) -> None:
        """`is_late`: the transaction began earlier, so it may have the output of any uncommitted record."""

    def revoked(self, explicit: Collection[TP] | None = None) -> set[TP]:
        """Return the source partitions, of all or of those with `explicit` offsets, that it can no longer commit."""
        return set()

    def acknowledge(self, topics: Collection[str]) -> None:
        """Acknowledge the transaction's input, so that it commits those offsets."""

    def rewind(self, is_in_doubt: bool) -> None:
        """Redeliver the side topics' records of the transaction, or else resume at their committed offsets."""

    def ended(self, topics: Collection[str], is_committed: bool) -> None:
        pass


_NO_PART = TransactionPart()


class HandlerCall(callback_scope.CallbackScope):
    """One call of a handler that may begin transactions. ``topics`` are those that it has consumed itself."""

    def __init__(self) -> None:
        self.topics: set[str | None] = set()  # None is a call for any topic
        self.has_aborted = False  # a transaction with its input
        self.has_committed_after_abort = False  # any transaction


def current_call() -> HandlerCall | None:
    """Return the call that the caller is part of, or was started by."""
    scope = callback_scope.current()
    return scope if isinstance(scope, HandlerCall) else None
