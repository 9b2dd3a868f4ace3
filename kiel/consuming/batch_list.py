"""The list that a consume call returns. It reports its use, so that only the taken records are acknowledged."""

import collections
import operator
from collections.abc import Callable, Iterator, Sequence
from typing import Any, SupportsIndex

lazy from kiel.consuming.offer import Offer


class Batch(list[Any]):
    """A list of delivered records. Its iterators are the built-in ones, so a loop runs no Python code per record.

    ``repr()`` is not a use, because asyncio calls it on the results of Futures that nobody has received.
    """

    offer: Offer | None = None  # None in a list that the application has built with ``type(batch)(...)``

    def __iter__(self) -> Iterator[Any]:
        iterator = list.__iter__(self)
        offer = self.offer
        if offer is not None and (iterators := offer.use(self)) is not None:
            iterators.append(iterator)
            if offer.progress is not None:
                offer.progress.forget_indexes()
        return iterator

    def __reversed__(self) -> Iterator[Any]:
        progress = self._use()
        iterator = list.__reversed__(self)
        if progress is not None:
            progress.backward.append(iterator)
            progress.forget_indexes()
        return iterator

    def __len__(self) -> int:
        if self.offer is not None and self.offer.unused:
            self.offer.use(self)
        return list.__len__(self)

    def __getitem__(self, index: SupportsIndex | slice) -> Any:
        progress = self._use()
        found = list.__getitem__(self, index)
        if progress is not None:
            positions = range(list.__len__(self))[index]
            progress.indexed.update([positions] if isinstance(positions, int) else positions)
        return found

    def __radd__(self, other: object) -> Any:
        """Note ``other + batch`` and ``other += batch``, and leave the operation itself to `other`."""
        self._take_all()
        return NotImplemented

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[type, tuple[list[Any]]]:
        return list, (self.copy(),)

    def _use(self) -> Progress | None:
        return None if self.offer is None else self.offer.progress_of(self)

    def _take_all(self) -> None:
        progress = self._use()
        if progress is not None:
            progress.is_complete = True

    def _prepare_change(self) -> None:
        progress = self._use()
        if progress is not None:
            progress.note_change(self)


def _report(names: str, before: Callable[[Batch], object]) -> None:
    """Make these methods of Batch call `before` first, also for a second Batch, as in ``orders + refunds``."""

    def reporting(inherited: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: Batch, /, *arguments: Any, **options: Any) -> Any:
            before(self)
            for each in arguments:
                if isinstance(each, Batch):
                    before(each)
            return inherited(self, *arguments, **options)

        return method

    for name in names.split():
        setattr(Batch, name, reporting(getattr(list, name)))


_report("__contains__ __eq__ __ne__ __lt__ __le__ __gt__ __ge__ __str__ count index", Batch._use)  # noqa: SLF001
_report("__add__ __mul__ __rmul__ copy", Batch._take_all)  # noqa: SLF001
_report(
    "__setitem__ __delitem__ __iadd__ __imul__ append clear extend insert pop remove reverse sort",
    Batch._prepare_change,  # noqa: SLF001
)


class Progress:
    """Which items of one Batch the application has taken.

    All of them count as taken unless it has iterated over the list. An item that it has removed counts as taken too.
    An index is only a look at a record, unless the application indexes every one.
    """

    __slots__ = "forward", "backward", "indexed", "is_complete", "_count", "_original"

    def __init__(self, count: int, forward: list[Iterator[Any]]) -> None:
        self.forward = forward
        self.backward: list[Iterator[Any]] = []
        self.indexed: set[int] = set()
        self.is_complete = False
        self._count = count
        self._original: list[Any] | None = None  # the items in delivery order, once the list has been changed

    def forget_indexes(self) -> None:
        """A loop begins. Looking at the first and the last record was not a pass, even if there are no others."""
        self.is_complete = self.is_complete or len(self.indexed) == self._count > 2
        self.indexed.clear()

    def note_change(self, batch: Batch) -> None:
        if self._original is None:
            self._original = list.copy(batch)
        # Those positions may soon have other items, as in random.shuffle().
        self.indexed.clear()

    def untaken(self, batch: Batch, remove: bool) -> list[int]:
        """Return the sorted indexes, in delivery order, of the records that were not taken.

        With `remove`, also remove them from the list, so that a loop that is still running does not get them.
        """
        iterators = self.forward + self.backward
        if not iterators or self.is_complete or len(self.indexed) == self._count:
            return []
        if not all(map(operator.length_hint, iterators)):
            return []
        items = list.copy(batch)
        if self._original is None and len(items) != self._count:
            # Compiled code has removed items, as heapq does.
            return []
        positions = self._untaken_positions(len(items), remove)
        indexes = {each: each for each in positions} if self._original is None else self._trace(items, positions)
        if remove:
            list.__setitem__(batch, slice(None), [each for at, each in enumerate(items) if at not in indexes])
        return sorted(indexes.values())

    def _untaken_positions(self, count: int, stop_iterators: bool) -> range:
        measure: Callable[[Iterator[Any]], int] = operator.length_hint
        if stop_iterators and (self._original is None or self.backward):
            measure = _exhaust
        first = count - min(map(measure, self.forward), default=count)
        end = min(map(measure, self.backward), default=count)
        return range(first, end)

    def _trace(self, items: list[Any], positions: Sequence[int]) -> dict[int, int]:
        """Return {position in the changed list: index in delivery order}, without the application's own items."""
        indexes = collections.defaultdict(list)
        for index, each in enumerate(self._original or ()):
            indexes[id(each)].append(index)
        # Identical values, such as small integers, are interchangeable.
        return {each: indexes[id(items[each])].pop() for each in positions if indexes[id(items[each])]}


def _exhaust(iterator: Iterator[Any]) -> int:
    """Count the remaining items and take them in one step, because another thread may be using the iterator."""
    return len(list(iterator))
