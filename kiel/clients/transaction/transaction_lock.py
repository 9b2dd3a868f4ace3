"""Limits a producer to one transaction at a time, and checks that each record joins the intended one."""

import contextvars
from collections.abc import Callable, Sequence
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.exc import KielError, TransactionAbortedError, UsageError
from kiel.runtime import escaping, futures
lazy from kiel.clients.producer import Producer
lazy from kiel.clients.transaction import Transaction
lazy from kiel.producing.transactions.manager import TransactionManager
lazy from kiel.runtime.background_tasks import BackgroundTasks

type OptionalStep = Callable[[], Future[None] | None]

log = escaping.logger(__name__)


# The Blocks that the running code is inside or was started from, innermost first
_blocks: contextvars.ContextVar[Sequence[Block]] = contextvars.ContextVar("kiel.transaction_blocks", default=())

_WAS_IN_DOUBT = "transactional id %s: the commit with an unknown outcome failed: %s"


class Block:
    """One ``async with`` block. Contexts may keep it for long, so it does not refer to its transaction or producer."""

    def __init__(self, scope: TransactionScope) -> None:
        self.scope = scope
        self.has_begun = False
        self.is_committed = False


class TransactionScope:
    """Checks that ``producer.produce()`` is called from the ``async with`` block of the transaction that it would join.

    Tasks inherit a block through their context. A transaction started with ``begin()`` has no block: it may begin and
    end in different contexts, so any code can produce into it, except tasks left over from an aborted block.
    """

    def __init__(self, transactional_id: str) -> None:
        self._id = transactional_id
        # The open transaction's block or, if it has none, the block from which its begin() was called
        self._expected: Block | None = None
        self._is_block = False
        self._is_bound = False

    def current(self) -> Block | None:
        """The block that the calling code is inside or was started from."""
        for block in _blocks.get():
            if block.scope is self and block.has_begun:
                return block
        return None

    def enter(self) -> Block:
        """Put the calling context inside a new block."""
        block = Block(self)
        outer = self.current()
        kept = [each for each in _blocks.get() if not each.is_committed and (each is outer or each.scope is not self)]
        _blocks.set([block] + kept)
        return block

    def leave(self, block: Block | None) -> None:
        """Take the calling context out of `block`. Tasks started inside it stay there."""
        _blocks.set([each for each in _blocks.get() if each is not block])

    def opened(self, block: Block | None) -> None:
        """A transaction has begun, with or without a block."""
        self._expected = block or self.current()
        self._is_block = block is not None
        if block is not None:
            block.has_begun = True

    def call_bound(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Call a producer method for code that has named its transaction, and so needs no check."""
        was_bound = self._is_bound
        self._is_bound = True
        try:
            return method(*arguments, **options)
        finally:
            self._is_bound = was_bound

    def check(self) -> None:
        """Raise UsageError in a task left over from an aborted block, and in any code outside the open block."""
        if self._is_bound:
            return
        block = self.current()
        if block is self._expected:
            return
        if block is not None and not block.is_committed:
            raise UsageError(
                "transactional id %s: a task started in an aborted transaction block cannot produce into a later "
                "transaction; cancel the task when its block ends, or call produce() on the intended transaction"
                % self._id
            )
        if self._is_block:
            raise UsageError(
                "transactional id %s: a record produced outside the transaction block would be discarded if that "
                "aborts; call produce() on the intended transaction, or use a separate producer" % self._id
            )


def _no_step() -> None:
    return None


class TransactionLock:
    """Holds a producer's unfinished ``transaction``, or None, and resolves it before the next begins.

    :param tasks: the producer's BackgroundTasks
    """

    def __init__(self, producer: Producer, manager: TransactionManager, tasks: BackgroundTasks) -> None:
        self.producer = producer
        self.manager = manager
        self.tasks = tasks
        assert producer.transactional_id is not None
        self.scope = TransactionScope(producer.transactional_id)
        self.release()

    def release(self) -> None:
        """Drop the current transaction, and with it the references to its consumers."""
        self.transaction: Transaction | None = None
        self._retry_commit: OptionalStep = _no_step
        self._pending_end: OptionalStep = _no_step

    def acquire(self, transaction: Transaction, retry_commit: OptionalStep, pending_end: OptionalStep) -> None:
        """Make `transaction` the current one.

        :param retry_commit: if the outcome of its commit is unknown, commits again and returns that Future
        :param pending_end: if it is already ending, returns a Future of its end
        """
        self.transaction = transaction
        self._retry_commit = retry_commit
        self._pending_end = pending_end

    @gen.coroutine
    def close(self, seconds: float) -> Any:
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
        except KielError, gen.TimeoutError:
            # The application has already received UncertainError.
            text = "transactional id %s: closing the producer although the outcome of its last commit is unknown"
            log.warning(text, self.producer.transactional_id)

    @gen.coroutine
    def await_end(self) -> Any:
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
