"""Lets a consumer and its transactions recognize the handler of a ``consume_until_closed`` loop."""

from kiel import callback_scope

if False:  # Python 2.7 has no typing module.
    from typing import Dict, Optional, Set  # noqa: F401

    from kiel.consuming.consumer_interface import LoopBatch  # noqa: F401


class HandlerCall(callback_scope.CallbackScope):
    """One call of the handler. ``topics`` are those that the handler has consumed itself.

    A context can outlive the call, so ``batch`` becomes None at its end. An abandoned call never ends.

    :param with_output: the loop's {partition: offset} of the latest rewound records whose output was committed
    """

    def __init__(self, batch, with_output):
        # type: (LoopBatch, Dict[int, int]) -> None
        self.batch = batch  # type: Optional[LoopBatch]
        self.topics = set()  # type: Set[Optional[str]]  # None is a call for any topic
        self.has_aborted = False
        self.has_committed_after_abort = False
        self._with_output = with_output

    def _rewound_offsets(self):
        # type: () -> Dict[int, int]
        """Return {partition: first offset} of its input, if its own abort has rewound that and no seek skips any."""
        if not self.has_aborted or self.batch is None:
            return {}
        rewound = {}
        for partition, offsets in self.batch.offsets_of_call().items():
            reader = self.batch.assignment.reader((self.batch.topic, partition))
            if reader is None or reader.position is None:
                continue
            if reader.position > offsets[0]:
                return {}
            rewound[partition] = offsets[0]
        return rewound

    @property
    def is_rewound(self):
        # type: () -> bool
        return bool(self._rewound_offsets())

    @property
    def would_repeat_output(self):
        # type: () -> bool
        """Whether it has aborted, like an earlier attempt that then committed output and did not skip the record."""
        return any(self._with_output.get(each) == offset for each, offset in self._rewound_offsets().items())

    def end(self):
        # type: () -> None
        if self.has_committed_after_abort:
            self._with_output.update(self._rewound_offsets())
        self.batch = None
        self.close()


def current_call():
    # type: () -> Optional[HandlerCall]
    """Return the call that the caller is part of, or was started by."""
    scope = callback_scope.current()
    return scope if isinstance(scope, HandlerCall) else None
