"""The calls that wait for a Table. An update wakes only those whose offset it has reached."""

import asyncio
import bisect
import itertools
from collections.abc import Callable
from typing import Any, NamedTuple

from kiel.runtime import clock, futures

# Returns a partition's current offset.
OffsetOf = Callable[[int], int]


class Target(NamedTuple):
    """It is reached once ``offset_of(partition)`` is at least ``offset``."""

    offset_of: OffsetOf
    partition: int
    offset: int


class Waiters:
    """:param state: returns everything but offsets that can end a wait. Any change in it wakes all callers"""

    def __init__(self, state: Callable[[], object]) -> None:
        self._state = state
        self._last_state: object = None
        self._all: dict[asyncio.Future[None], None] = {}  # an ordered set
        # Sorted lists of (offset, tie-breaker, Future)
        self._by_offset: dict[tuple[OffsetOf, int], list[tuple[int, int, asyncio.Future[None]]]] = {}
        self._numbers = itertools.count()
        self._is_scheduled = False

    async def wait(self, target: Target | None, lookup: asyncio.Future[Any] | None, deadline: float) -> None:
        """Wait until the state changes, `target` is reached, `lookup` ends or `deadline` passes."""
        self._check_state()
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        timer = loop.call_later(deadline - clock.now(), futures.resolve, woken, None)
        if lookup is not None:
            lookup.add_done_callback(lambda _: futures.resolve(woken, None))
        self._all[woken] = None
        try:
            if target is None:
                await woken
            else:
                await self._wait_for_target(target, woken)
        finally:
            timer.cancel()
            del self._all[woken]

    async def _wait_for_target(self, target: Target, woken: asyncio.Future[None]) -> None:
        key = target.offset_of, target.partition
        entry = target.offset, next(self._numbers), woken
        entries = self._by_offset.setdefault(key, [])
        bisect.insort(entries, entry)
        try:
            await woken
        finally:
            del entries[bisect.bisect_left(entries, entry)]
            if not entries:
                del self._by_offset[key]

    def notify(self) -> None:
        """Check the state and the offsets soon, at most once per event-loop iteration."""
        if self._all and not self._is_scheduled:
            self._is_scheduled = True
            next(iter(self._all)).get_loop().call_soon(self._wake)

    def _wake(self) -> None:
        self._is_scheduled = False
        self._check_state()
        for (offset_of, partition), entries in self._by_offset.items():
            reached = offset_of(partition)
            for offset, _, woken in entries:
                if offset > reached:
                    break
                futures.resolve(woken, None)

    def _check_state(self) -> None:
        state = self._state()
        if state != self._last_state:
            self._last_state = state
            for woken in self._all:
                futures.resolve(woken, None)
