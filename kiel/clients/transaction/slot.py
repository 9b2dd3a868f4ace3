"""Limits a producer to one transaction at a time, and resolves the previous one before the next begins."""
import logging

from tornado import gen

from kiel import futures
from kiel.exc import KielError, TransactionAbortedError, UsageError
from kiel.producing.transaction_scope import TransactionScope

if False:  # type checking only: Python 2.7 has no typing module
    from typing import Any  # noqa: F401

    from kiel.producing.transaction_manager import TransactionManager  # noqa: F401

log = logging.getLogger(__name__)

_WAS_IN_DOUBT = "transactional id %s: the commit with an unknown outcome failed: %s"


class TransactionSlot(object):
    """Whose turn a producer's transactor is: ``transaction`` is the Transaction that isn't over, or None.

    :param tasks: the producer's Tasks
    """

    def __init__(self, producer, transactor, tasks):
        # type: (Any, TransactionManager, Any) -> None
        self.producer, self.transactor, self.tasks = producer, transactor, tasks
        self.scope = TransactionScope(producer.transactional_id)
        self.transaction = None  # type: Any

    @gen.coroutine
    def close(self, seconds):
        # type: (float) -> Any
        """The producer closes: what is open is aborted, and one in doubt was to be committed, which is tried once more.

        gen.TimeoutError if what is open can't be aborted within the seconds.
        """
        previous = self.transaction
        if previous is None or previous._state != "in doubt":
            yield futures.within(seconds, self.transactor.close())
            return
        committing = previous._commit(True)
        # (It ends with the connections at the latest.)
        self.tasks.when_ended(committing, lambda _: None)
        try:
            yield futures.within(seconds, committing)
        except TransactionAbortedError as error:
            log.warning(_WAS_IN_DOUBT, self.producer.transactional_id, error)
        except (KielError, gen.TimeoutError):
            # (Whoever has it was told so.)
            text = "transactional id %s: closing the producer although the outcome of its last commit is unknown"
            log.warning(text, self.producer.transactional_id)

    @gen.coroutine
    def await_end(self):
        # type: () -> Any
        """Wait for the end of one that is being ended, and find out what has become of one in doubt."""
        previous = self.transaction
        if previous._state == "in doubt":
            try:
                # (Not by commit(): whoever has it and hasn't heard of its end can still ask for that by abort().)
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
