"""The values of ``offsets``, ``synced_offsets`` and ``allocation``. They are copies, which pass some changes on."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kiel import settings
from kiel.exc import UsageError
lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consume_override import Positions
lazy from kiel.consuming.partition_source import PartitionSource


class Allocation(dict[Any, Any]):
    """{topic: [partitions]}. An unassigned topic gives an empty list, and adds no key."""

    def __missing__(self, topic: str) -> Any:
        return []

    def __reduce_ex__(self, _: Any) -> Any:
        return dict, (dict(self),)


def _refuse_change(*_: Any, **__: Any) -> Any:
    raise UsageError("changing a consumer's allocation would have no effect; use pause(), partitions or an allocator")


class _FrozenPartitions(list[int]):
    __setitem__ = __delitem__ = __iadd__ = __imul__ = _refuse_change
    append = clear = extend = insert = pop = remove = _refuse_change

    def __reduce_ex__(self, _: Any) -> Any:
        return list, (list(self),)


class FrozenAllocation(Allocation):
    """An Allocation that refuses changes. A copy or a pickle is a plain dict, and a deep copy has plain lists."""

    __setitem__ = __delitem__ = __ior__ = _refuse_change
    clear = pop = popitem = setdefault = update = _refuse_change

    def __init__(self, allocation: Mapping[str, list[int]]) -> None:
        super().__init__({topic: _FrozenPartitions(partitions) for topic, partitions in allocation.items()})

    def __missing__(self, topic: str) -> Any:
        return _FrozenPartitions()


class SyncedOffsets(frozenset[str]):
    """The topics being consumed. Removing one calls ``restart`` with it."""

    restart: Any = None

    def discard(self, topic: str) -> None:
        self.restart(topic)

    remove = discard

    def clear(self) -> None:
        # An allocator keeps this bound method, so it covers the current topics and not those of this copy.
        self.restart(None)

    def __reduce_ex__(self, _: Any) -> Any:
        return set, (list(self),)


class _UnknownOffset(int):
    """Kafka's -1 for a missing offset. It is false, so that ``if not offsets[topic][partition]`` detects it."""

    def __bool__(self) -> bool:
        return False


_UNKNOWN = _UnknownOffset(-1)


class _Assignable(dict[Any, Any]):
    """Routes every way of setting an item through ``__setitem__``. A copy or a pickle is a plain dict."""

    def __reduce_ex__(self, _: Any) -> Any:
        return dict, (dict(self),)

    def _refuse_removal(self, *_: Any) -> Any:
        raise UsageError("cannot remove an entry from a consumer's offsets; call seek(), or change dict(offsets)")

    __delitem__ = clear = pop = popitem = _refuse_removal

    def update(self, *args: Any, **kwargs: Any) -> None:
        for key, value in dict(*args, **kwargs).items():
            self[key] = value

    def setdefault(self, key: Any, value: Any = None) -> Any:
        if key not in self:
            self[key] = value
        return self[key]

    def __ior__(self, other: Any) -> Any:  # type: ignore[misc]
        self.update(other)
        return self


class _Offsets(_Assignable):
    """{topic: {partition: offset}}."""

    def __init__(
        self, attribute: OffsetsAttribute, positions: Mapping[str, dict[int, int]], missing: int | None
    ) -> None:
        self._attribute = attribute
        self._missing = missing
        topics = {topic: _TopicOffsets(attribute, topic, offsets, missing) for topic, offsets in positions.items()}
        super().__init__(topics)

    def __missing__(self, topic: str) -> _TopicOffsets:
        return _TopicOffsets(self._attribute, topic, {}, self._missing)

    def __setitem__(self, topic: str, offsets: Mapping[int, int]) -> None:
        dict.setdefault(self, topic, self.__missing__(topic)).update(offsets)


class _TopicOffsets(_Assignable):
    """{partition: offset}. An unknown position gives `missing`, unless that is None."""

    def __init__(self, attribute: OffsetsAttribute, topic: str, offsets: dict[int, int], missing: int | None) -> None:
        super().__init__(offsets)
        self._attribute = attribute
        self._topic = topic
        self._missing = missing

    def __missing__(self, partition: int) -> int:
        if self._missing is None:
            raise KeyError(partition)
        return self._missing

    def __setitem__(self, partition: int, offset: int) -> None:
        self._attribute.assign(self._topic, partition, offset)
        dict.__setitem__(self, partition, offset)


class OffsetsAttribute:
    """Builds a consumer's ``offsets``, and applies assignments to partitions that are starting."""

    def __init__(self, consumer: BaseConsumer, assignment: Assignment, source: Callable[[], PartitionSource]) -> None:
        self._consumer = consumer
        self._assignment = assignment
        self._source = source
        self._view: _Offsets | None = None
        self._viewed_at: int | None = None

    def view(self) -> _Offsets:
        """Return the positions. An override's loop over all partitions reuses one view, to take linear time."""
        assignment = self._assignment
        assignment.cursors.report()
        if assignment.consume_override.is_caller():
            positions = self._without_unfinished(self._positions(), assignment.fetcher.readers)
            assignment.consume_override.note_read(positions)
            return _Offsets(self, positions, _UNKNOWN)
        if self._view is not None and self._viewed_at == assignment.fetcher.changes:
            return self._view
        committable = self._source().committable()
        if committable is None:
            positions = self._without_unfinished(self._positions(), assignment.engine.topics)
            if assignment.consume_override.is_installed:
                self._exclude_untaken(positions)
            view = _Offsets(self, positions, _UNKNOWN)
        else:
            view = _Offsets(self, committable, None)
        # Each step counts as a change when it begins and when it ends.
        self._view = view if committable is not None or assignment.starting.steps else None
        self._viewed_at = assignment.fetcher.changes
        return view

    def _without_unfinished(self, positions: Positions, topics: Iterable[str]) -> Positions:
        """Move the positions of `topics` back to their first unacknowledged records, so that they can be committed."""
        assignment = self._assignment
        for topic in positions.keys() & topics:
            acknowledged = assignment.batches.acknowledged.get(topic, {})
            for partition, reader in assignment.fetcher.readers.get(topic, {}).items():
                if reader.progress.origin is not None:
                    positions[topic][partition] = acknowledged.get(partition, reader.progress.origin)
        return positions

    def _exclude_untaken(self, positions: Positions) -> None:
        """A subclass of kiel 0.9 also commits after a batch, which must not pass the records to be redelivered."""
        assignment = self._assignment
        for topic, batch in assignment.batches.open.items():
            if topic in assignment.engine.topics:
                continue
            is_lost = batch.unread is not None or batch.task_failure is not None
            untaken = [0] if is_lost else list(batch.unreached())
            if untaken:
                _, redelivered = batch.divide(untaken[0], lambda _, offset: offset)
                positions.setdefault(topic, {}).update(redelivered)

    def _positions(self) -> dict[str, dict[int, int]]:
        positions = {topic: dict(offsets) for topic, offsets in self._source().early_seeks.items()}
        for topic, held in self._assignment.fetcher.readers.items():
            known = {number: reader.position for number, reader in held.items() if reader.position is not None}
            positions.setdefault(topic, {}).update(known)
        return positions

    def assign(self, topic: str, partition: int, offset: int) -> None:
        if offset is None or offset == -1:  # a store's or Kafka's value for a missing offset
            return
        settings.offset("the offset for %s[%r]" % (topic, partition), offset)
        assignment = self._assignment
        reader = self._assignment.reader((topic, partition))
        step = assignment.starting.steps.get(topic)
        if reader is None:
            is_applied = self._source().seek_unassigned(topic, partition, offset)
            self._view = None if is_applied else self._view
        else:
            is_applied = reader in step if step is not None else not reader.progress.taken_records
            if is_applied and not self._consumer.closing:
                is_current = self._viewed_at == assignment.fetcher.changes
                self._consumer.seek(topic, partition, offset)
                self._viewed_at = assignment.fetcher.changes if is_current else None
        # determine_offsets() may load the whole allocation, of which only the starting partitions count.
        if not is_applied and step is None and (reader is None or reader.position != offset):
            raise UsageError(
                "changing offsets affects only partitions that are starting; use seek() for others, or "
                "determine_offsets()"
            )
