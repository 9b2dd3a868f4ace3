"""Limits a producer to one transaction at a time, and resolves the previous one before the next begins."""

from tornado import gen

from kiel import escaping, futures
from kiel.exc import KielError, TransactionAbortedError, UsageError
from kiel.producing.transaction_scope import TransactionScope

if False:  # type checking only: Python 2.7 has no typing module
    from typing import Any  # noqa: F401

    from kiel.producing.transaction_manager import TransactionManager  # noqa: F401

log = escaping.logger(__name__)

_WAS_IN_DOUBT = "transactional id %s: the commit with an unknown outcome failed: %s"


class TransactionSlot(object):
    """Holds a producer's unfinished ``transaction``, or None.

    :param tasks: the producer's Tasks
    """

    def __init__(self, producer, manager, tasks):
        # type: (Any, TransactionManager, Any) -> None
        self.producer = producer
        self.manager = manager
        self.tasks = tasks
        self.scope = TransactionScope(producer.transactional_id)
        self.transaction = None  # type: Any

    @gen.coroutine
    def close(self, seconds):
        # type: (float) -> Any
        """Abort an open transaction, or retry a commit whose outcome is unknown, as the producer closes.

        Raises gen.TimeoutError if the abort takes longer than `seconds`.
        """
        previous = self.transaction
        if previous is None or previous._state != "in doubt":
            yield futures.within(seconds, self.manager.close())
            return
        committing = previous._commit(True)
        # The commit ends when the connections close, at the latest.
        self.tasks.when_ended(committing, lambda _: None)
        try:
            yield futures.within(seconds, committing)
        except TransactionAbortedError as error:
            log.warning(_WAS_IN_DOUBT, self.producer.transactional_id, error)
        except (KielError, gen.TimeoutError):
            # The application has already received UncertainError.
            text = "transactional id %s: closing the producer although the outcome of its last commit is unknown"
            log.warning(text, self.producer.transactional_id)

    @gen.coroutine
    def await_end(self):
        # type: () -> Any
        """Wait for the current transaction if it is ending, or resolve it if in doubt. Raise UsageError if open."""
        previous = self.transaction
        if previous._state == "in doubt":
            try:
                # Bypass commit(), so that a cancelled caller can still learn the outcome from abort().
                yield previous._commit(True)
            except TransactionAbortedError as error:
                log.warning(_WAS_IN_DOUBT, self.producer.transactional_id, error)
        elif previous._state == "ending" or previous._is_cancelled:
            yield futures.ended([previous._ended])
        else:
            raise UsageError(
                "transactional id %s already has an open transaction, and can have only one at a time; guard "
                "transactions with a lock, or give each task its own producer, transactional_id and consumer"
                % self.producer.transactional_id
            )
