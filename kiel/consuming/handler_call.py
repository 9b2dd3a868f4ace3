"""Lets a consumer and its transactions recognize the handler of a ``consume_until_closed`` loop."""

from kiel.runtime import callback_scope
lazy from kiel.consuming.consumer_interface import LoopBatch


class HandlerCall(callback_scope.CallbackScope):
    """One call of the handler. ``topics`` are those that the handler has consumed itself.

    A context can outlive the call, so ``batch`` becomes None at its end. An abandoned call never ends.
    """

    def __init__(self, batch: LoopBatch) -> None:
        self.batch: LoopBatch | None = batch
        self.topics: set[str | None] = set()  # None is a call for any topic
        self.has_committed_input = False
        self.has_aborted = False
        self.has_committed_after_abort = False

    @property
    def is_rewound(self) -> bool:
        """Whether its own abort has rewound its input, and no seek skips any of that."""
        if not self.has_aborted or self.batch is None:
            return False
        are_rewound = []
        for partition, offsets in self.batch.offsets_of_call().items():
            reader = self.batch.assignment.reader((self.batch.topic, partition))
            if reader is not None and reader.position is not None:
                are_rewound.append(reader.position <= offsets[0])
        return bool(are_rewound) and all(are_rewound)

    def end(self) -> None:
        self.batch = None


def current_call() -> HandlerCall | None:
    """Return the call that the caller is part of, or was started by."""
    scope = callback_scope.current()
    return scope if isinstance(scope, HandlerCall) else None
