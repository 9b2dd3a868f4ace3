"""Decides which records of a batch the application has taken. Every kind of consumer acknowledges only those.

1. A batch is received when the application first uses its list, or when a coroutine that has read the call's result
   makes the topic's next call or acknowledges. Reading alone proves nothing: a wrapper may return the list to nobody.
2. If the application has iterated over the list and stopped early, it has not taken the rest.
3. If the task that received the batch has failed or was cancelled, it has taken nothing.

A coroutine is identified by its context. That of a ``gen.coroutine``, a task or a callback is a copy, so its caller
never sees what it has read.
"""

import contextvars
import weakref
from collections.abc import Iterator
from operator import length_hint
from typing import Any

from kiel.consuming.batch_list import Batch, Progress
from kiel.runtime import task_watch
from kiel.runtime.task_watch import CANCELLED, FAILED, RUNNING, TaskWatch

# The number of lists of one batch that the application may discard unused before kiel warns
MAX_DISCARDED = 3

UNUSED_BATCH = (
    "the same batch is delivered repeatedly, because no Python code uses the list that consume() returns. If you pass "
    "it from a wrapper to compiled code, test it first with `if batch:`. If a timeout abandons each call, use "
    "consume(timeout_ms=...) instead"
)
FAILED_TASK = "redelivering a whole batch, because the task that received it has failed; catch the error in that task"
UNSTARTED_PASS = (
    "redelivering a whole batch, because an iterator over it had returned no record by the next call. If you keep a "
    "map() or a generator for later, build it from list(batch)"
)
HELD_BY_OTHER_TASK = (
    "another running task has an unacknowledged batch of %s, which this call would acknowledge; consume in one task, "
    "or call %s in that task once its batch is handled"
)

_read_here: contextvars.ContextVar[tuple[weakref.ref[Offer], ...]] = contextvars.ContextVar("kiel.read", default=())


class Offer:
    """A delivered batch. Until it is received, each call returns it in a new list; the first to be used keeps it.

    - ``unread`` is the object that delivered it, until it is received or withdrawn, and otherwise None
    - ``unused`` refers to its lists until one of them is used
    - ``iterators`` are the forward iterators over the used list
    - ``progress`` is None until the application does more with the list than test it and iterate to its end
    - ``reader`` is the task that has read the call's result, or else the one that made the call
    """

    def __init__(self) -> None:
        self.unread: Any = None
        self.unused: tuple[weakref.ref[Batch], ...] = ()
        self.progress: Progress | None = None
        self.reader: TaskWatch | None = None
        self._user: TaskWatch | None = None  # the task that last used the list
        self._mark: weakref.ref[Offer] | None = None  # in the contexts that have read or used it
        self._keeper: weakref.ref[Batch] | None = None
        self.iterators: list[Iterator[Any]] | None = []  # None once the batch has ended
        self._count = self._discarded = 0

    # -- delivery

    def new_list(self, values: list[Any]) -> list[Any]:
        if self._keeper is not None:
            # Another thread has just used an earlier list.
            return []
        batch = Batch(values)
        batch.offer = self
        self._count = len(values)
        if self.unused:
            alive = tuple(each for each in self.unused if each() is not None)
            self._discarded += len(self.unused) - len(alive) if self.was_read else 0
            self.unused = alive
        self.unused += (weakref.ref(batch),)
        return batch

    def follow(self, earlier: Offer) -> None:
        """This record went to the same coroutine as the `earlier` one."""
        self.reader = earlier.reader
        self._mark = earlier._mark

    @property
    def is_ignored(self) -> bool:
        """Whether the application keeps reading the batch, and discarding it unused."""
        return self._discarded >= MAX_DISCARDED

    def end_offer(self) -> None:
        """The batch is acknowledged or given back. If it was never received, its lists become empty."""
        if self.unread is not None:
            self.unread = None
            self._empty_unused()
        self.iterators = self.progress = None

    def leave_lists(self) -> None:
        """The records cannot all be delivered again, so the lists that the application may hold keep them."""
        if self.was_read:
            self.unused = ()

    def _empty_unused(self, keeper: Batch | None = None) -> None:
        unused = self.unused
        self.unused = ()
        for reference in unused:
            batch = reference()
            if batch is not None and batch is not keeper:
                list.clear(batch)

    # -- the application's actions

    def note_read(self) -> None:
        """The calling coroutine reads the result of a call."""
        self.reader = task_watch.current() or self.reader
        self._mark_context()

    def _mark_context(self) -> None:
        self._mark = weakref.ref(self)
        marks: tuple[weakref.ref[Offer], ...] = (self._mark,)
        for mark in _read_here.get():
            offer = mark()
            if offer is not None and offer.iterators is not None and offer is not self:
                marks += (mark,)
        _read_here.set(marks)

    def receive_if_read_here(self) -> None:
        """The calling coroutine continues with the consumer, so it has not returned the batch to nobody."""
        if self.unused and self._mark in _read_here.get():
            self.unread = None

    def use(self, batch: Batch) -> list[Iterator[Any]] | None:
        """The application uses one of the lists, in any thread. Return its iterators while they matter."""
        if self.unused:
            if len(self.unused) > 1:
                self._empty_unused(batch)
            self.unused = ()
            self._keeper = weakref.ref(batch)
            self.unread = None
        elif self._keeper is None or self._keeper() is not batch:
            return None
        user = task_watch.current()
        if user is not self._user:
            self._user = user
            if self._mark not in _read_here.get():
                # A wrapper has read the result. The tasks that this one starts may continue too.
                self._mark_context()
        return self.iterators

    def progress_of(self, batch: Batch) -> Progress | None:
        """Like ``use``, but return the list's Progress."""
        iterators = self.use(batch)
        if iterators is None:
            return None
        progress = self.progress = self.progress or Progress(self._count, iterators)
        return progress

    # -- conclusions

    def is_finished_by(self, caller: TaskWatch | None) -> bool:
        """Whether this is the usual case: the calling task has received the batch, and has taken all of it."""
        if self.unread is not None or self.progress is not None or not self.reader is self._user is caller:
            return False
        return not self.iterators or not length_hint(self.iterators[0])

    def is_kept_in(self, result: object) -> bool:
        """Whether `result` is the list that was used."""
        return self._keeper is not None and self._keeper() is result

    @property
    def was_read(self) -> bool:
        """Whether any code has read a call's result. Compiled code may then be using the list."""
        return self._mark is not None

    @property
    def task_failure(self) -> str | None:
        """FAILED or CANCELLED, if a task that received the batch has ended that way."""
        for watch in self.reader, self._user:
            if watch is not None and (state := watch.state) in (FAILED, CANCELLED):
                return state
        return None

    def is_held_against(self, caller: TaskWatch | None) -> bool:
        """Whether another running task has received the batch, and has not passed it on to the task `caller`."""
        if caller is None or self.reader is None or caller is self.reader or caller is self._user:
            return False
        return self.unread is None and self.reader.state == RUNNING and self._mark not in _read_here.get()

    def untaken(self, remove: bool) -> list[int]:
        """Return the indexes of the records that a partial pass has left. With `remove`, the list loses them."""
        if self.iterators is None or self._keeper is None:
            return []
        progress = self.progress or Progress(self._count, self.iterators)
        # An unfinished iterator keeps its list alive.
        batch = self._keeper()
        return [] if batch is None else progress.untaken(batch, remove)
