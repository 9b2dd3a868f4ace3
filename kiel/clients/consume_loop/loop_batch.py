"""One batch of a consume loop, from the consumer's call until it is acknowledged or given back.

A subclass's override of that call may take no `max_records`, may filter or reorder the batch, and may commit
``offsets``, as subclasses of kiel 0.9 do. The inherited call therefore passes through ``LoopBatch.take``.
"""

import functools
import operator

from tornado import gen
from tornado.concurrent import Future

from kiel import clock, futures
from kiel.clients import internal_api
from kiel.clients.consumer import BaseConsumer
from kiel.clients.group import GroupConsumer
from kiel.consuming.delivery import as_records, as_values
from kiel.consuming.handover import BatchFuture
from kiel.exc import ConfigurationError, UsageError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Dict, List, Optional, Tuple  # noqa: F401

    from kiel.consuming.consume_call import CallArguments  # noqa: F401
    from kiel.consuming.delivered_offsets import Runs  # noqa: F401

REQUESTED = "requested"
HANDLING = "handling"
ENDED = "ended"


class LoopBatch(object):
    """``items`` are the Records or values, of which the loop has finished the first ``handled``.

    :param limit: the most records to take, or None
    """

    def __init__(self, consumer, topic, wants_records, limit):
        # type: (BaseConsumer, str, bool, Optional[int]) -> None
        self._consumer = consumer
        self._assignment = internal_api.assignment(consumer)
        self._group = internal_api.group_context(consumer) if isinstance(consumer, GroupConsumer) else None
        self._topic = topic
        self._wants_records = wants_records
        self._limit = limit
        preferred = ["consume_records", "consume"] if wants_records else ["consume", "consume_records"]
        overridden = [name for name in preferred if self._assignment.overrides.has(name)]
        self._method = (overridden or preferred)[0]
        self.is_overridden = bool(overridden)
        self.state = REQUESTED
        self.items = []  # type: List[Any]
        self.handled = 0
        self.is_intact = True  # whether ``handled`` counts the records that kiel delivered
        self._call = None  # type: Optional[BatchFuture]
        self._delivered = []  # type: List[Any]  # a copy of the inherited call's result
        self._runs = ()  # type: Runs
        self._unacked = {}  # type: Dict[int, Tuple[int, int]]

    # -- the call

    def request(self, start):
        # type: (object) -> Future[List[Any]]
        """Call the consumer. Pass the result to ``accept``."""
        options = {} if start is None else {"start": start}
        return gen.convert_yielded(getattr(self._consumer, self._method)(self._topic, **options))

    def take(self, given, start_call):
        # type: (CallArguments, Callable[[CallArguments, BatchFuture], object]) -> Future[List[Any]]
        """Stand in for the inherited call."""
        if self.state != REQUESTED or given.iterator is not None:
            raise UsageError("consume_until_closed() is consuming topic %s; cancel it first" % self._topic)
        if self._limit == 0:
            self.state = ENDED
            return futures.resolved([])
        if self._limit is not None:
            given.max_records = min(self._limit, given.max_records or self._limit)
        hides_records = self._wants_records and given.form is as_values
        if hides_records:
            given.form = as_records
        call = BatchFuture()
        start_call(given, call)
        self._call = call
        result = Future()  # type: Future[List[Any]]
        call.add_done_callback(functools.partial(self._call_ended, result, hides_records))
        return result

    def _call_ended(self, result, hides_records, call):
        # type: (Future[List[Any]], bool, BatchFuture) -> None
        if self.state == ENDED:
            futures.keep_quiet(call)
            futures.resolve(result, [])
        elif call.exception() is not None:
            futures.pass_on(call, result)
        else:
            self._runs = self._assignment.runs.get(self._topic, ())
            self._unacked = dict(self._assignment.unacked.get(self._topic, {}))
            self._delivered = _values(call.result()) if hides_records else call.result()
            futures.resolve(result, list(self._delivered))

    def accept(self, returned):
        # type: (Optional[List[Any]]) -> None
        """Start handling what the consumer's call has returned."""
        items = list(returned or ())
        is_unchanged = not self.is_overridden or _are_identical(items, self._delivered)
        if self._method == "consume_records" and not self._wants_records:
            items = _values(items)
        elif self._method == "consume" and self._wants_records and items:
            if self._call is None or not is_unchanged:
                text = "%s.consume() changes its batches, so records=True needs an override of consume_records() too"
                raise ConfigurationError(text % type(self._consumer).__name__)
            items = self._call.result()
        self.items = items
        self.is_intact = is_unchanged
        self.state = HANDLING

    # -- handling

    def position(self):
        # type: () -> Tuple[Optional[int], Optional[int]]
        """Return the partition and offset of the first unfinished record, or of a changed batch's first record."""
        index = self.handled if self.is_intact else 0
        for partition, offsets in self._runs:
            if index < len(offsets):
                return partition, offsets[index]
            index -= len(offsets)
        return None, None

    @property
    def commits_in_call(self):
        # type: () -> bool
        """Whether the override may be the consumer's only way to commit."""
        return self.is_overridden and self._group is None

    @property
    def is_outdated(self):
        # type: () -> bool
        """Whether one of its partitions was moved by a seek, is no longer assigned, or has an earlier ``stop_at``."""
        if self._assignment.unacked.get(self._topic, {}) != self._unacked:
            return True
        bound = self._assignment.fetcher.bounds.get(self._topic)
        return bound is not None and any(offsets[-1] >= bound.limit(each) for each, offsets in self._runs)

    @property
    def is_withheld(self):
        # type: () -> bool
        """Whether the consumer would not deliver it now, because of a pause, a rebalance or a session in doubt."""
        if self._group is not None and not self._group.member.is_session_valid(clock.now()):
            return True
        return not all(self._assignment.fetcher.may_deliver((self._topic, each)) for each in self._unacked)

    # -- the end

    @property
    def is_unfinished(self):
        # type: () -> bool
        return self.handled < len(self.items)

    @gen.coroutine
    def end(self):
        # type: () -> Any
        """Acknowledge the finished records, and have the others redelivered. Only an override makes this wait."""
        state = self.state
        self.state = ENDED
        overrides = self._assignment.overrides
        if state == REQUESTED:
            # An override may have yet to make the inherited call, which now raises.
            if self._call is not None and not self._call.cancel():
                self._call.return_result()
        elif state == HANDLING and self.is_unfinished:
            handled = self.handled if self.is_intact else 0
            giving_back = overrides.call("give_back", self._topic, handled)
            # Whatever an override does, the next call must not acknowledge these records.
            BaseConsumer.give_back(self._consumer, self._topic, handled)
            yield giving_back
        elif state == HANDLING and self._unacked:
            yield overrides.call("acknowledge", self._topic)


def _values(records):
    # type: (List[Any]) -> List[Any]
    return [record.value for record in records]


def _are_identical(first, second):
    # type: (List[Any], List[Any]) -> bool
    return len(first) == len(second) and all(map(operator.is_, first, second))
