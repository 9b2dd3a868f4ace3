"""Counts the work that flush() waits for, and wakes each call once its own part has finished."""

from collections.abc import Generator
from typing import Any

from kiel.runtime import clock, futures


class FlushCounter:
    """Counts unfinished items by generation. Each flush ends a generation, and waits for it and all earlier ones.

    ``generation`` is the current one, and ``unflushed`` is its count. Add a new item to that.
    """

    def __init__(self) -> None:
        self.generation = 0
        self.unflushed = 0
        self._flushed: dict[int, int] = {}
        self._flushed_total = 0
        # All generations before this one have finished.
        self._oldest = 0
        self._bells: dict[int, futures.Bell] = {}

    @property
    def total(self) -> int:
        return self.unflushed + self._flushed_total

    def reduce(self, generation: int, count: int) -> None:
        """Count finished items, or add items if `count` is negative."""
        if generation == self.generation:
            self.unflushed -= count
            return
        self._flushed_total -= count
        left = self._flushed.pop(generation, 0) - count
        if left:
            self._flushed[generation] = left
            self._oldest = min(self._oldest, generation)
        else:
            self._wake_finished()

    def move(self, generation: int, earlier: int, count: int) -> None:
        """Count items in an `earlier` generation instead of their own."""
        self.reduce(earlier, -count)
        self.reduce(generation, count)

    def reset(self, total: int) -> None:
        """Replace all counts without waking anyone, because the event loop has ended."""
        self._flushed = {}
        self._flushed_total = 0
        self.unflushed = total

    def end_generation(self) -> int:
        """Start a new generation, and return the one that has ended."""
        last = self.generation
        count = self.unflushed
        self.generation += 1
        self.unflushed = 0
        self.reduce(last, -count)
        return last

    def wait(self, last: int, deadline: float | None) -> Generator[Any, Any, bool]:
        """Return whether the generations up to `last` finish before `deadline`. Run it with ``yield from``.

        Only the call that ended a generation may wait for it.
        """
        while self._oldest <= last:
            seconds = None if deadline is None else deadline - clock.now()
            if seconds is not None and seconds <= 0:
                return False
            self._bells[last] = futures.Bell()
            yield self._bells[last].wait(seconds)
            del self._bells[last]
        return True

    def _wake_finished(self) -> None:
        while self._oldest < self.generation and self._oldest not in self._flushed:
            if self._oldest in self._bells:
                self._bells[self._oldest].ring()
            self._oldest += 1
