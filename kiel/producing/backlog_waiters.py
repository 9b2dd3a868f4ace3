"""Queues the calls of produce_many() that cannot read on until one of the Intake's lines is empty."""

import collections
import contextlib
import itertools
from collections.abc import Iterator, Sized

from tornado.ioloop import IOLoop

lazy from kiel.runtime.futures import Bell

# produce() calls can refill the line within an iteration, so the first round may be the only one per response.
FIRST_ROUND = 64


class BacklogWaiters:
    """Wakes the calls behind an empty line in order: FIRST_ROUND, then twice as many in each event-loop iteration.

    It stops once a record waits in the line again. So the number that wake in vain does not depend on the queue's
    length, and a busy event loop still serves a long queue in a few iterations.
    """

    def __init__(self) -> None:
        # Lines are not hashable, so these hold their ids. Each queue is an ordered set.
        self._queues: dict[int, dict[Bell, None]] = {}
        self._waking: set[int] = set()

    @contextlib.contextmanager
    def queued(self, line: Sized, bell: Bell) -> Iterator[None]:
        """Keep a call's position behind `line`. Its `bell` rings when it may be able to continue."""
        queue = self._queues.setdefault(id(line), collections.OrderedDict())
        queue[bell] = None
        try:
            yield
        finally:
            del queue[bell]
            if not queue:
                del self._queues[id(line)]

    def is_turn_of(self, line: Sized, bell: Bell) -> bool:
        """Whether the line is empty, and no earlier call is still queued behind it."""
        return not line and next(iter(self._queues[id(line)])) is bell

    def wake_if_empty(self, line: Sized) -> None:
        if id(line) not in self._waking:
            self._wake(line, FIRST_ROUND)

    def _wake(self, line: Sized, count: int) -> None:
        queue = self._queues.get(id(line))
        if line or queue is None:
            self._waking.discard(id(line))
            return
        self._waking.add(id(line))
        for bell in itertools.islice(queue, count):
            bell.ring()
        IOLoop.current().add_callback(self._wake, line, min(2 * count, len(queue)))

    def wake_all(self, *lines: Sized) -> None:
        """Wake the calls behind these lines together, which keeps their order if they move to another line."""
        for line in lines:
            for bell in self._queues.get(id(line), ()):
                bell.ring()
            self.wake_if_empty(line)
