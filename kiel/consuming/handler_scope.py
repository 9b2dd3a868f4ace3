"""Lets a consumer and its transactions recognize the handler of a ``consume_until_closed`` loop."""

from kiel import callback_scope

if False:  # Python 2.7 has no typing module.
    from typing import Optional, Set  # noqa: F401

    from kiel.consuming.consumer_interface import LoopBatch  # noqa: F401


class HandlerScope(callback_scope.CallbackScope):
    """Covers the handler's calls in one attempt at a batch. ``topics`` are those that the handler has consumed itself.

    A context can outlive the attempt, so ``batch`` becomes None at its end. An abandoned attempt never ends.
    """

    def __init__(self, batch):
        # type: (LoopBatch) -> None
        self.batch = batch  # type: Optional[LoopBatch]
        self.topics = set()  # type: Set[Optional[str]]  # None is a call for any topic

    def end(self):
        # type: () -> None
        self.batch = None
        self.close()


class HandlerCall(object):
    """One call of the handler."""

    def __init__(self, scope, batch):
        # type: (HandlerScope, LoopBatch) -> None
        self.scope = scope
        self.batch = batch
        self._index = batch.handled

    @property
    def has_ended(self):
        # type: () -> bool
        return self.scope.batch is None or self.batch.handled > self._index


def current_call():
    # type: () -> Optional[HandlerCall]
    """Return the running call if the caller is a handler, or a coroutine that a handler has started."""
    scope = callback_scope.current()
    if isinstance(scope, HandlerScope) and scope.batch is not None:
        return HandlerCall(scope, scope.batch)
    return None
