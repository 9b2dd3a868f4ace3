"""Lets a consumer and its transactions recognize the handler of a ``consume_until_closed`` loop."""

from kiel import callback_scope

if False:  # Python 2.7 has no typing module.
    from typing import Optional, Set  # noqa: F401

    from kiel.consuming.consumer_interface import LoopBatch  # noqa: F401


class HandlerCall(callback_scope.CallbackScope):
    """One call of the handler. ``topics`` are those that the handler has consumed itself.

    A context can outlive the call, so ``batch`` becomes None at its end. An abandoned call never ends.
    """

    def __init__(self, batch, may_seek):
        # type: (LoopBatch, bool) -> None
        self.batch = batch  # type: Optional[LoopBatch]
        self.topics = set()  # type: Set[Optional[str]]  # None is a call for any topic
        self.may_seek = may_seek  # whether the handler may yet seek past the input of an aborted transaction
        self.has_aborted = False
        self.has_begun_after_abort = False

    @property
    def is_rewound(self):
        # type: () -> bool
        """Whether its own transaction has aborted, and all of its input will be redelivered."""
        return self.has_aborted and self.batch is not None and self.batch.acknowledgements.is_call_rewound()

    def end(self):
        # type: () -> None
        self.batch = None
        self.close()


def current_call():
    # type: () -> Optional[HandlerCall]
    """Return the call that the caller is part of, or was started by."""
    scope = callback_scope.current()
    return scope if isinstance(scope, HandlerCall) else None
