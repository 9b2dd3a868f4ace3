"""Tracks which task requested each topic's batch, so that a transaction can leave out the batches of other tasks.

A batch is left out only on evidence. The transaction's task must consume a topic itself: otherwise it may be a worker
that a reader task feeds. And the other task must be independent, not a helper that returned the batch to its caller.
Python 2.7 has neither tasks nor contexts, so nothing is tracked there.
"""
import collections
import sys
import weakref

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict, Set  # noqa: F401

# The last transaction begun in a context. All transactions of one consume loop share a `series`.
_Mark = collections.namedtuple("_Mark", ("series", "transaction"))
_NO_MARK = _Mark(None, None)

# One consume() call; `task` is a weak reference, or None outside asyncio tasks.
_Request = collections.namedtuple("_Request", ("task", "mark"))

if sys.version_info >= (3, 7):
    import asyncio
    import contextvars

    # (_Mark, {topic: _Request}). Child tasks share the dict, so it is replaced and never changed.
    _context = contextvars.ContextVar("kiel.batch_owners", default=(_NO_MARK, {}))  # type: Any
else:
    _context = None


def _current_task():
    # type: () -> Any
    try:
        task = asyncio.current_task()
    except RuntimeError:  # the event loop has not started yet
        return None
    return None if task is None else weakref.ref(task)


class Owner(object):
    """The code that begins a transaction. Create it synchronously in that call: it marks the calling context."""

    def __init__(self):
        # type: () -> None
        self.task, self.mark, self.requests = None, _NO_MARK, {}  # type: Any, _Mark, Dict[str, _Request]
        if _context is not None:
            before, self.requests = _context.get()
            self.task, self.mark = _current_task(), _Mark(before.series or object(), object())
            _context.set((self.mark, self.requests))


class BatchOwners(object):
    """The latest request for each topic of one consumer."""

    def __init__(self):
        # type: () -> None
        self._latest = {}  # type: Dict[str, _Request]
        self.has_warned = False

    def note(self, topic):
        # type: (Any) -> None
        """The calling code requests a batch of `topic`, or of any topic if that is None."""
        if _context is None or topic is None:
            self._latest.clear()
            return
        (mark, requests), task = _context.get(), _current_task()
        before = requests.get(topic)
        if task is None and before is not None and before.mark is mark and before is self._latest.get(topic):
            # A record iterator repeats its task's request from a callback.
            return
        requests = dict(requests)
        requests[topic] = self._latest[topic] = _Request(task, mark)
        _context.set((mark, requests))

    def _own(self, owner):
        # type: (Owner) -> Set[str]
        return {
            topic for topic, request in self._latest.items()
            if request is owner.requests.get(topic) or request.mark is owner.mark
        }  # fmt: skip

    def foreign(self, owner):
        # type: (Owner) -> Set[str]
        """The topics that tasks independent of `owner` consume."""
        own = self._own(owner)
        if not own:
            return set()
        tasks = [owner.task] + [self._latest[topic].task for topic in own]
        own_tasks = {task() for task in tasks if task is not None}

        def is_independent(request):
            # type: (_Request) -> bool
            if request.mark.series not in (None, owner.mark.series):
                return True
            task = request.task and request.task()
            return task is not None and task not in own_tasks and (not task.done() or task.cancelled())

        return {topic for topic, request in self._latest.items() if topic not in own and is_independent(request)}

    def unattributed(self, owner):
        # type: (Owner) -> Set[str]
        """The topics that other code requested, perhaps on behalf of `owner`."""
        return set(self._latest) - self._own(owner) - self.foreign(owner)
