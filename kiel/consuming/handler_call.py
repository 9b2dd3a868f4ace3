"""Lets a consumer and its transactions recognize the handler of a ``consume_until_closed`` loop."""

from kiel import callback_scope

if False:  # Python 2.7 has no typing module.
    from typing import Optional, Set  # noqa: F401

    from kiel.consuming.consumer_interface import LoopBatch  # noqa: F401


class HandlerCall(callback_scope.CallbackScope):
    """One call of the handler. ``topics`` are those that the handler has consumed itself.

    A context can outlive the call, so ``batch`` becomes None at its end. An abandoned call never ends.
    """

    def __init__(self, batch):
        # type: (LoopBatch) -> None
        self.batch = batch  # type: Optional[LoopBatch]
        self.topics = set()  # type: Set[Optional[str]]  # None is a call for any topic
        self.has_aborted = False
        self.has_committed_after_abort = False

    @property
    def is_rewound(self):
        # type: () -> bool
        """Whether its own abort has rewound its input, and no seek skips any of that."""
        if not self.has_aborted or self.batch is None:
            return False
        are_rewound = []
        for partition, offsets in self.batch.offsets_of_call().items():
            reader = self.batch.assignment.reader((self.batch.topic, partition))
            if reader is not None and reader.position is not None:
                are_rewound.append(reader.position <= offsets[0])
        return bool(are_rewound) and all(are_rewound)

    def end(self):
        # type: () -> None
        self.batch = None
        self.close()


def current_call():
    # type: () -> Optional[HandlerCall]
    """Return the call that the caller is part of, or was started by."""
    scope = callback_scope.current()
    return scope if isinstance(scope, HandlerCall) else None
