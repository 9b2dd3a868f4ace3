"""Keeps an override of ``consume`` that commits ``offsets`` from committing records before they are handled.

A subclass of kiel 0.9 commits at the end of its ``consume``, before it returns the batch. Inside such an override,
``offsets`` therefore has only acknowledged records, and each call commits the previous call's batch. Two more rules
keep that delay from repeating a batch:

- Before the consumer closes or hands over a partition, ``flush`` makes an empty call, in which the override commits.
- A partition that restarts at the override's last commit resumes after the records that were acknowledged since.
"""

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NamedTuple

from tornado import gen
from tornado.concurrent import Future, future_add_done_callback

from kiel.consuming.batch_list import BatchList
from kiel.exc import UsageError
from kiel.runtime import callback_errors, escaping, futures
from kiel.runtime.handover import Handover
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consume_call import CallArguments
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

type Positions = dict[str, dict[int, int]]


@dataclass
class _Call:
    """One call of an override. ``topic`` is that of its inherited call, once it ``has_inherited``."""

    owner: ConsumeOverride
    name: str
    invoke: Callable[[], Any]
    is_empty: bool = False
    has_inherited: bool = False
    topic: str | None = None


class _Unstored(NamedTuple):
    """The offsets of a dropped partition: the one that the override saw last, and the one that it has not seen."""

    stored: int
    acknowledged: int


# A task that the override starts inherits the value, so a commit in the background is covered too.
_running: ContextVar[_Call | None] = ContextVar("kiel.consume_override", default=None)


class ConsumeOverride:
    """The overrides of one consumer's ``consume`` and ``consume_records``."""

    def __init__(self, consumer: Consumer, assignment: Assignment) -> None:
        self._consumer = consumer
        self._assignment = assignment
        self.is_installed = False
        self._calls: dict[str, _Call] = {}  # each topic's latest call that has read ``offsets``
        self._stored: Positions = {}  # what that call has read
        self._dropped: dict[TP, _Unstored] = {}

    def install(self) -> None:
        """Route the calls of the class's overrides through this object."""
        for name in "consume", "consume_records":
            if self._assignment.overrides.has(name) and name not in vars(self._consumer):
                setattr(self._consumer, name, self._wrap(name))
                self.is_installed = True
        self._assignment.on_topic_recreated.append(self.forget)

    # -- calls

    def _wrap(self, name: str) -> Callable[..., Any]:
        consumer = self._consumer

        def call(*arguments: Any, **options: Any) -> Any:
            invoke = functools.partial(getattr(type(consumer), name), consumer, *arguments, **options)
            outer = self._current()
            if outer is not None and outer.is_empty:
                return invoke()
            result = _run(_Call(self, name, invoke))
            return _as_handover(result) if type(result) is Future else result

        async def call_natively(*arguments: Any, **options: Any) -> Any:
            return await call(*arguments, **options)

        method = getattr(consumer, name)
        return functools.wraps(method)(call_natively if inspect.iscoroutinefunction(method) else call)

    def _current(self) -> _Call | None:
        call = _running.get()
        return call if call is not None and call.owner is self else None

    def is_caller(self) -> bool:
        """Whether the running code is the override's."""
        return self._current() is not None

    def call_inherited(self, given: CallArguments, start: Callable[[], Future[Any]]) -> Future[Any]:
        """Make the override's inherited call. The steps and callbacks that it runs are no part of the override."""
        call = self._current()
        assert call is not None
        is_repeated = call.has_inherited
        call.has_inherited = True
        call.topic = given.topic
        if not call.is_empty:
            with _running.set(None):
                return start()
        if is_repeated or given.iterator is not None:
            # An override that waits for records would block the event loop.
            raise UsageError("kiel has called %s() only to have its offsets committed; return the batch" % call.name)
        return futures.resolved([])

    # -- offsets

    @property
    def stores_offsets(self) -> bool:
        """Whether the override has read ``offsets``."""
        return bool(self._calls)

    def note_read(self, positions: Positions) -> None:
        """The override reads these acknowledged offsets. An empty call also gets those of dropped partitions."""
        call = self._current()
        assert call is not None
        if call.is_empty and self._dropped:
            allocation = self._consumer.allocation
            allocated = {(topic, each) for topic, partitions in allocation.items() for each in partitions}
            for topic, partition in allocated.intersection(self._dropped):
                positions.setdefault(topic, {}).setdefault(partition, self._dropped[topic, partition].acknowledged)
        if call.has_inherited:
            for topic in positions if call.topic is None else [call.topic]:
                self._calls[topic] = call
                self._stored[topic] = positions.get(topic, {})

    def unstored_topics(self) -> set[str]:
        """Return the topics with acknowledged offsets that the override has not seen."""
        acknowledged = self._assignment.batches.acknowledged
        behind = {each for each, seen in self._stored.items() if acknowledged.get(each, {}).items() - seen.items()}
        return behind.union(topic for topic, _ in self._dropped)

    @gen.coroutine
    def flush(self, topics: Iterable[str]) -> Any:
        """Repeat each topic's latest call, with an empty batch. A failure is logged, because it loses nothing."""
        for topic in sorted(self._calls.keys() & topics):
            latest = self._calls.get(topic)
            if latest is None:
                continue
            # The override may commit only the topics in ``synced_offsets``, which one without partitions has left.
            self._assignment.topics.add(topic)
            try:
                result = callback_errors.call(latest.name + "()", _run, _Call(self, latest.name, latest.invoke, True))
                yield self._assignment.overrides.result_of(latest.name, result)
            except Exception as error:  # the override may raise anything
                text = "%s() failed to commit the last offsets of topic %s, so records may be redelivered: %r"
                log.warning(text, latest.name, topic, error)

    # -- dropped partitions

    def dropping(self, topic: str, partitions: Iterable[int]) -> None:
        """These partitions are about to lose their readers, and with them their acknowledged offsets."""
        stored = self._stored.get(topic, {})
        acknowledged = self._assignment.batches.acknowledged.get(topic, {})
        for partition in stored.keys() & acknowledged.keys() & set(partitions):
            if stored[partition] < acknowledged[partition]:
                self._dropped[topic, partition] = _Unstored(stored[partition], acknowledged[partition])

    def resume(self, readers: Iterable[PartitionReader]) -> None:
        """``determine_offsets`` has positioned these readers. Any other offset is that of another member or a reset."""
        for reader in readers:
            unstored = self._dropped.pop((reader.topic, reader.partition), None)
            if unstored is not None and reader.position == unstored.stored:
                self._stored[reader.topic][reader.partition] = unstored.stored
                self._assignment.positions.seek(reader, unstored.acknowledged)

    def handed_over(self, tps: Iterable[TP]) -> None:
        """Other members commit these partitions from now on."""
        for tp in tps:
            self._dropped.pop(tp, None)

    def forget(self, topic: str) -> None:
        """The topic was unsubscribed or recreated."""
        self._calls.pop(topic, None)
        self._stored.pop(topic, None)
        self.handed_over([tp for tp in self._dropped if tp[0] == topic])


def _run(call: _Call) -> Any:
    """Call the override. A ``gen.coroutine`` copies the context, but a native coroutine runs in its caller's."""
    with _running.set(call):
        result = call.invoke()
    return _await(call, result) if inspect.iscoroutine(result) else result


def _as_handover(running: Future[Any]) -> Handover:
    """Let the caller of a ``gen.coroutine`` override receive the batch by reading the result, as without an override.

    Otherwise a list that only compiled code sees would be delivered forever.
    """
    handover = Handover()
    handover.on_cancel = running.cancel

    def with_offer(result: Any) -> Any:
        handover.offer = result.offer if isinstance(result, BatchList) else None
        return result

    future_add_done_callback(running, lambda ended: futures.pass_on(ended, handover, with_offer))
    return handover


async def _await(call: _Call, coroutine: Awaitable[Any]) -> Any:
    token = _running.set(call)
    is_collected = False
    try:
        return await coroutine
    except GeneratorExit:
        # The garbage collector closes the coroutine of an abandoned task in some other context.
        is_collected = True
        raise
    finally:
        if not is_collected:
            _running.reset(token)
