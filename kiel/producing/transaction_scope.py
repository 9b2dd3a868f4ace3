"""Checks that ``producer.produce()`` is called from the ``async with`` block of the transaction that it would join.

Tasks inherit a block through their context. A transaction started with ``begin()`` has no block: it may begin and end
in different contexts, so any code can produce into it, except tasks left over from an aborted block.
"""

import sys

from kiel import escaping
from kiel.exc import UsageError
from kiel.log_once import LogOnce

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Optional, Sequence  # noqa: F401

log = escaping.logger(__name__)

if sys.version_info >= (3, 7):
    import contextvars

    # The Blocks that the running code is inside or was started from, innermost first
    _blocks = contextvars.ContextVar("kiel.transaction_blocks", default=())  # type: contextvars.ContextVar[Sequence[Block]]
else:
    _blocks = None


class Block(object):
    """One ``async with`` block. Contexts may keep it for long, so it does not refer to its transaction or producer."""

    def __init__(self, scope):
        # type: (TransactionScope) -> None
        self.scope = scope
        self.has_begun = False
        self.is_committed = False


class TransactionScope(object):
    """The blocks of one producer."""

    def __init__(self, transactional_id):
        # type: (str) -> None
        self._id = transactional_id
        # The open transaction's block or, if it has none, the block from which its begin() was called
        self._expected = None  # type: Optional[Block]
        self._is_block = False
        self._is_bound = False
        self._log_once = LogOnce(log)

    def current(self):
        # type: () -> Optional[Block]
        """The block that the calling code is inside or was started from."""
        for block in () if _blocks is None else _blocks.get():
            if block.scope is self and block.has_begun:
                return block
        return None

    def enter(self):
        # type: () -> Block
        """Put the calling context inside a new block."""
        block = Block(self)
        outer = self.current()
        kept = [each for each in _blocks.get() if not each.is_committed and (each is outer or each.scope is not self)]
        _blocks.set([block] + kept)
        return block

    def leave(self, block):
        # type: (Optional[Block]) -> None
        """Take the calling context out of `block`. Tasks started inside it stay there."""
        _blocks.set([each for each in _blocks.get() if each is not block])

    def opened(self, block):
        # type: (Optional[Block]) -> None
        """A transaction has begun, with or without a block."""
        self._expected = block or self.current()
        self._is_block = block is not None
        if block is not None:
            block.has_begun = True

    def call_bound(self, method, *arguments, **options):
        # type: (Callable[..., Any], *Any, **Any) -> Any
        """Call a producer method for code that has named its transaction, and so needs no check."""
        was_bound = self._is_bound
        self._is_bound = True
        try:
            return method(*arguments, **options)
        finally:
            self._is_bound = was_bound

    def check(self):
        # type: () -> None
        """Raise UsageError in a task left over from an aborted block; warn once about other code outside the block."""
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
            self._log_once.warning(
                "transactional id %s: a record produced outside the transaction block joined the open transaction, "
                "and is discarded if that aborts; call produce() on the intended transaction, or use a separate "
                "producer (logged once)",
                self._id,
            )
