"""The transactional producer's state machine and error classification, without I/O or clocks.

Brokers identify the newest producer of a transactional id by its epoch (KIP-98). A producer is ``new`` until it has a
usable epoch. An abortable error moves an ``open`` transaction to ``abortable``, which only an abort ends. A commit
with an unknown outcome is ``in doubt`` until a broker confirms it. ``fenced`` is final.
"""

from collections.abc import Iterable

from kiel.exc import (
    BrokerError,
    DeadlineError,
    FencedError,
    KielError,
    TransactionAbortedError,
    UncertainError,
    UsageError,
)
from kiel.producing.batching import may_pass
from kiel.protocol import errors

# {(state, event): next state}
TRANSITIONS = {
    # The producer has no epoch, or its sequence numbers under the current one are unusable.
    ("new", "epoch given"): "ready",
    ("new", "fenced"): "fenced",
    # No transaction is open.
    ("ready", "begun"): "open",
    ("ready", "epoch of no use"): "new",
    # The transaction accepts records and offsets.
    ("open", "committing"): "committing",
    ("open", "aborting"): "aborting",
    ("open", "failed"): "abortable",
    ("open", "fenced"): "fenced",
    # An abortable error occurred.
    ("abortable", "aborting"): "aborting",
    ("abortable", "failed"): "abortable",
    ("abortable", "fenced"): "fenced",
    # Waiting for the last records, then for the coordinator.
    ("committing", "ended"): "ready",
    ("committing", "unanswered"): "in doubt",
    ("committing", "failed"): "abortable",
    ("committing", "fenced"): "fenced",
    # The commit timed out. Repeating it reveals the outcome.
    ("in doubt", "committing"): "committing",
    # Unsent records are dropped. Waiting for those in flight, then for the coordinator.
    ("aborting", "ended"): "ready",
    ("aborting", "unanswered"): "abortable",
    ("aborting", "refused"): "new",
    ("aborting", "fenced"): "fenced",
    # Another producer has its transactional id.
    ("fenced", "failed"): "fenced",
    ("fenced", "fenced"): "fenced",
}

# Actions for a coordinator error
RETRY = "retry"  # retry after a backoff
LOOK_UP = "look up"  # rediscover the coordinator, then retry
ABORT = "abort"  # the transaction can't be committed
FENCED = "fenced"  # the producer must be closed

_FENCED = "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH"
# Produce errors that concern the whole transaction, besides those that require a new epoch
_TRANSACTION_ERRORS = (
    "PRODUCER_FENCED",
    "INVALID_TXN_STATE",
    "TRANSACTION_ABORTABLE",
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
)
# Errors that reject one partition rather than the transaction
PARTITION_ERRORS = "TOPIC_AUTHORIZATION_FAILED", "INVALID_TOPIC_EXCEPTION"
# Reported for one part of a request when another part failed
_NOT_ATTEMPTED = "OPERATION_NOT_ATTEMPTED"


def verdict(error: KielError) -> str:
    """Return the action for a coordinator or connection error."""
    if isinstance(error, BrokerError):
        if error.name in _FENCED:
            return FENCED
        if not error.retriable:
            return ABORT
        return LOOK_UP if errors.lookup(error.code).reaction == errors.FIND_COORDINATOR else RETRY
    return LOOK_UP if may_pass(error) else ABORT


def is_transaction_error(error: KielError) -> bool:
    """Whether a record's error concerns the whole transaction rather than that record."""
    if not isinstance(error, BrokerError):
        return isinstance(error, (TransactionAbortedError, UncertainError))
    return error.name in _TRANSACTION_ERRORS or requires_new_epoch(error)


def requires_new_epoch(error: KielError) -> bool:
    """Whether the error invalidates the producer id and epoch."""
    return isinstance(error, BrokerError) and errors.lookup(error.code).reaction == errors.NEW_PRODUCER_ID


def decisive(failures: Iterable[KielError | None]) -> KielError | None:
    """Return the most severe of a request's per-partition errors, or None."""
    order = {FENCED: 0, ABORT: 1, LOOK_UP: 2, RETRY: 3}

    def rank(error: KielError) -> int:
        return 4 if getattr(error, "name", None) == _NOT_ATTEMPTED else order[verdict(error)]

    found = sorted([error for error in failures if error is not None], key=rank)
    return found[0] if found else None


class TransactionState:
    """``state`` is a state in TRANSITIONS; ``cause`` is why the last transaction cannot be committed, or None."""

    def __init__(self, transactional_id: str) -> None:
        self.state: str = "new"
        self.cause: BaseException | None = None
        self._id = transactional_id

    def move(self, event: str) -> None:
        """Apply an event."""
        self.state = TRANSITIONS[self.state, event]
        if event == "begun":
            self.cause = None

    @property
    def is_at_risk(self) -> bool:
        """Whether a response about records or offsets can still affect a transaction."""
        return self.state in ("open", "committing", "abortable")

    def fail(self, cause: BaseException) -> bool:
        """Record an abortable error. Return whether it is the transaction's first."""
        is_first = self.cause is None and (self.state, "failed") in TRANSITIONS
        if is_first:
            self.cause = cause
            self.move("failed")
        return is_first

    def fence(self, cause: KielError) -> None:
        """Mark the producer as fenced, permanently."""
        self.move("fenced")
        self.cause = cause

    def error(self) -> KielError | None:
        """Return a new exception for the transaction's failure, or None if it can be committed."""
        if self.state == "fenced":
            return FencedError(self._id, self.cause)
        return None if self.cause is None else TransactionAbortedError(self.cause)

    def forget(self) -> None:
        """Clear the cause once it has been reported to the application."""
        if self.state != "fenced":
            self.cause = None

    def check_open(self) -> None:
        """Raise unless a transaction is open and has not failed."""
        if self.state == "open" and self.cause is None:
            return
        error = self.error()
        if error is not None:
            raise error
        if self.state in ("committing", "in doubt", "aborting"):
            text = "transactional id %s: the transaction is being committed or aborted; begin a new one"
            raise UsageError(text % self._id)
        raise UsageError(
            "transactional id %s: cannot produce outside a transaction; use `async with producer.transaction():` "
            "or yield producer.transaction().begin()" % self._id
        )


def outcome_lost(error: KielError) -> KielError:
    """The cause for a repeated commit that the coordinator rejects without revealing the first attempt's outcome."""
    return KielError(
        "the last transaction may have been committed, but the coordinator can no longer confirm it, possibly because "
        "the transactional id expired (%s)" % error
    )


def overdue(timeout_ms: float) -> DeadlineError:
    """The cause for a transaction that its coordinator would abort soon."""
    return DeadlineError("the transaction did not finish within transaction_timeout_ms=%g" % timeout_ms)
