"""Limits a producer to one transaction at a time, and resolves the previous one before the next begins."""

from tornado import gen

from kiel import escaping, futures
from kiel.exc import KielError, TransactionAbortedError, UsageError
from kiel.producing.transaction_scope import TransactionScope

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Optional  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.background_tasks import BackgroundTasks  # noqa: F401
    from kiel.clients.producer import Producer  # noqa: F401
    from kiel.clients.transaction import Transaction  # noqa: F401
    from kiel.producing.transaction_manager import TransactionManager  # noqa: F401

    OptionalStep = Callable[[], Optional[Future[None]]]

log = escaping.logger(__name__)

_WAS_IN_DOUBT = "transactional id %s: the commit with an unknown outcome failed: %s"


def _no_step():
    # type: () -> None
    return None


class TransactionLock(object):
    """Holds a producer's unfinished ``transaction``, or None.

    :param tasks: the producer's BackgroundTasks
    """

    def __init__(self, producer, manager, tasks):
        # type: (Producer, TransactionManager, BackgroundTasks) -> None
        self.producer = producer
        self.manager = manager
        self.tasks = tasks
        self.scope = TransactionScope(producer.transactional_id)
        self.release()

    def release(self):
        # type: () -> None
        """Drop the current transaction, and with it the references to its consumers."""
        self.transaction = None  # type: Optional[Transaction]
        self._retry_commit = _no_step  # type: OptionalStep
        self._pending_end = _no_step  # type: OptionalStep

    def acquire(self, transaction, retry_commit, pending_end):
        # type: (Transaction, OptionalStep, OptionalStep) -> None
        """Make `transaction` the current one.

        :param retry_commit: if the outcome of its commit is unknown, commits again and returns that Future
        :param pending_end: if it is already ending, returns a Future of its end
        """
        self.transaction = transaction
        self._retry_commit = retry_commit
        self._pending_end = pending_end

    @gen.coroutine
    def close(self, seconds):
        # type: (float) -> Any
        """Abort an open transaction, or retry a commit whose outcome is unknown, as the producer closes.

        Raises gen.TimeoutError if the abort takes longer than `seconds`.
        """
        committing = self._retry_commit()
        if committing is None:
            yield futures.within(seconds, self.manager.close())
            return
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
        ending = self._pending_end()
        committing = self._retry_commit()
        if committing is not None:
            try:
                yield committing
            except TransactionAbortedError as error:
                log.warning(_WAS_IN_DOUBT, self.producer.transactional_id, error)
        elif ending is not None:
            yield futures.ended([ending])
        else:
            raise UsageError(
                "transactional id %s already has an open transaction, and can have only one at a time; guard "
                "transactions with a lock, or give each task its own producer, transactional_id and consumer"
                % self.producer.transactional_id
            )
