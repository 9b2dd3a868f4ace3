"""The states of a producer with a transactional id, and what errors say of its transaction: no sockets, no clocks.

A producer has an epoch, by which brokers know the newest of all that have had its transactional id (KIP-98). It is
``new`` as long as it has none that it can use. Whatever goes wrong in a transaction that is ``open`` leaves it
``doomed``: nothing but aborting it ends it then. One that may have been committed is ``in doubt`` until a broker says
so. Whose epoch is over is ``fenced``, for good.
"""
from kiel.exc import BrokerError, DeadlineError, FencedError, KielError, TransactionAbortedError, UsageError
from kiel.producing.batching import may_pass
from kiel.protocol import errors

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Iterable, Optional  # noqa: F401

# {(state, word for what happened): next state}
TRANSITIONS = {
    # It needs an epoch: it has none yet, or one under which it can't number its batches any more.
    ("new", "epoch given"): "ready",
    ("new", "fenced"): "fenced",
    # No transaction is open.
    ("ready", "begun"): "open",
    ("ready", "epoch of no use"): "new",
    # Records and offsets are added to it.
    ("open", "committing"): "committing",
    ("open", "aborting"): "aborting",
    ("open", "failed"): "doomed",
    ("open", "fenced"): "fenced",
    # It can't be committed any more.
    ("doomed", "aborting"): "aborting",
    ("doomed", "failed"): "doomed",
    ("doomed", "fenced"): "fenced",
    # It waits for the last records, and then for its coordinator.
    ("committing", "ended"): "ready",
    ("committing", "unanswered"): "in doubt",
    ("committing", "failed"): "doomed",
    ("committing", "fenced"): "fenced",
    # No answer has come in time. To commit it once more tells what has become of it.
    ("in doubt", "committing"): "committing",
    # What wasn't sent is dropped, and what is on its way waited for; then its coordinator is.
    ("aborting", "ended"): "ready",
    ("aborting", "unanswered"): "doomed",
    ("aborting", "refused"): "new",
    ("aborting", "fenced"): "fenced",
    # Another producer has its transactional id.
    ("fenced", "failed"): "fenced",
    ("fenced", "fenced"): "fenced",
}

# What an error from a coordinator calls for
RETRY = "retry"  # the same again, after a while
LOOK_UP = "look up"  # the same again, from whoever is the coordinator by then
ABORT = "abort"  # the transaction can't be committed
FENCED = "fenced"  # the producer is over

_FENCED = "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH"
# Those of a record, beside those that call for another epoch
_OF_ALL = "PRODUCER_FENCED", "INVALID_TXN_STATE", "TRANSACTION_ABORTABLE", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"
# Those by which a coordinator refuses a partition, and not the transaction
OF_PARTITIONS = "TOPIC_AUTHORIZATION_FAILED", "INVALID_TOPIC_EXCEPTION"
# What a part of a request has when another part is at fault
_NOT_ATTEMPTED = "OPERATION_NOT_ATTEMPTED"


def verdict(error):
    # type: (KielError) -> str
    """What an error from a coordinator, or on the way to it, calls for."""
    if isinstance(error, BrokerError):
        if error.name in _FENCED:
            return FENCED
        if not error.retriable:
            return ABORT
        return LOOK_UP if errors.lookup(error.code).reaction == errors.FIND_COORDINATOR else RETRY
    return LOOK_UP if may_pass(error) else ABORT


def is_of_all(error):
    # type: (KielError) -> bool
    """Whether an error that a record has failed with is about its transaction, and not about the record."""
    if not isinstance(error, BrokerError):
        return isinstance(error, TransactionAbortedError)
    return error.name in _OF_ALL or calls_for_epoch(error)


def calls_for_epoch(error):
    # type: (KielError) -> bool
    """Whether the producer's id and epoch are of no use any more, by this error."""
    return isinstance(error, BrokerError) and errors.lookup(error.code).reaction == errors.NEW_PRODUCER_ID


def decisive(failures):
    # type: (Iterable[Optional[KielError]]) -> Optional[KielError]
    """Of the errors for the parts of a request the one that says most of what to do; None if there is none."""
    order = {FENCED: 0, ABORT: 1, LOOK_UP: 2, RETRY: 3}

    def rank(error):
        # type: (KielError) -> int
        return 4 if getattr(error, "name", None) == _NOT_ATTEMPTED else order[verdict(error)]

    found = sorted([error for error in failures if error is not None], key=rank)
    return found[0] if found else None


class TransactionState(object):
    """``state`` is one of TRANSITIONS; ``cause`` says why the last transaction can't be committed, None if it can."""

    def __init__(self, transactional_id):
        # type: (str) -> None
        self.state, self.cause = "new", None  # type: str, Optional[KielError]
        self._id = transactional_id

    def move(self, event):
        # type: (str) -> None
        """Take in what happened."""
        self.state = TRANSITIONS[self.state, event]
        if event == "begun":
            self.cause = None

    @property
    def is_at_risk(self):
        # type: () -> bool
        """Whether a transaction is there that an answer about its records or offsets can say something of."""
        return self.state in ("open", "committing", "doomed")

    def fail(self, cause):
        # type: (KielError) -> bool
        """Something of the transaction has failed for good; gives whether that is news."""
        is_first = self.cause is None and (self.state, "failed") in TRANSITIONS
        if is_first:
            self.cause = cause
            self.move("failed")
        return is_first

    def fence(self, cause):
        # type: (KielError) -> None
        """The producer is over."""
        self.move("fenced")
        self.cause = cause

    def error(self):
        # type: () -> Optional[KielError]
        """What whoever goes on with the transaction is told: a new one each time; None if it can be committed."""
        if self.state == "fenced":
            return FencedError(self._id, self.cause)
        return None if self.cause is None else TransactionAbortedError(self.cause)

    def forget(self):
        # type: () -> None
        """Whoever had the transaction has been told what became of it."""
        if self.state != "fenced":
            self.cause = None

    def check_open(self):
        # type: () -> None
        """Raise what says why nothing can be added to a transaction now."""
        error = self.error()
        if error is not None:
            raise error
        if self.state != "open":
            if self.state in ("committing", "in doubt", "aborting"):
                text = "transactional id %s: the transaction is being committed or aborted; begin a new one"
                raise UsageError(text % self._id)
            raise UsageError(
                "transactional id %s: cannot produce outside a transaction; use `async with producer.transaction():` "
                "or yield producer.transaction().begin()" % self._id
            )


def outcome_lost(error):
    # type: (KielError) -> KielError
    """The cause for a repeated commit that the coordinator rejects without revealing the first attempt's outcome."""
    return KielError(
        "the last transaction may have been committed, but the coordinator can no longer confirm it, possibly because "
        "the transactional id expired (%s)" % error
    )


def overdue(timeout_ms):
    # type: (float) -> DeadlineError
    """The cause for a transaction that its coordinator would abort soon."""
    return DeadlineError("the transaction did not finish within transaction_timeout_ms=%g" % timeout_ms)
