"""Makes automatic commits through a subclass's ``commit_offsets``."""

from tornado import gen, locks
from tornado.concurrent import Future

from kiel import futures
from kiel.exc import BrokerError, DeadlineError

if False:  # Python 2.7 has no typing module.
    from contextvars import ContextVar  # noqa: F401
    from typing import Any, Dict, Optional  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.coordination.offsets.commits import Commits  # noqa: F401
    from kiel.exc import KielError  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401

try:
    import contextvars

    _run = contextvars.ContextVar("kiel.automatic_commit", default=None)  # type: Optional[ContextVar[object]]
except ImportError:  # Python 2.7
    _run = None


class CommitOverride(object):
    """Calls the override once at a time, under ``lock``. The offsets count as committed when it returns."""

    def __init__(self, group, commits):
        # type: (GroupContext, Commits) -> None
        self._group = group
        self._commits = commits
        self._overrides = group.assignment.overrides
        self.lock = locks.Lock()
        self._is_calling = False

    def is_running(self):
        # type: () -> bool
        return self._group.assignment.starting.running_commit is not None

    @property
    def is_overridden(self):
        # type: () -> bool
        return self._overrides.has("commit_offsets")

    def is_caller(self):
        # type: () -> bool
        """Whether the running code is the override's, called by kiel. Python 2.7 knows only until its first yield."""
        running = self._group.assignment.starting.running_commit
        return self._is_calling or (running is not None and _run is not None and _run.get() is running)

    def _call(self, running):
        # type: (Future[None]) -> Future[Any]
        token = None if _run is None else _run.set(running)
        self._is_calling = True
        try:
            return self._overrides.call("commit_offsets")
        finally:
            self._is_calling = False
            if _run is not None and token is not None:
                _run.reset(token)

    @gen.coroutine
    def run(self, sent):
        # type: (Dict[TP, int]) -> Any
        """Commit {tp: offset}, and return {tp: None or the KielError}."""
        if self._group.member.commit_generation is None:
            return dict.fromkeys(sent, DeadlineError("cannot confirm that this member owns its partitions"))
        self._group.assignment.fetcher.note_change()
        running = Future()  # type: Future[None]
        self._group.assignment.starting.running_commit = running
        failure = None  # type: Optional[KielError]
        try:
            yield self._call(running)
        except BrokerError as error:
            failure = error
        except Exception as error:  # the override may raise anything
            self._overrides.warn("commit_offsets", "group %s" % self._group.name, error)
            failure = DeadlineError("commit_offsets() failed: %r" % error, error)
        finally:
            self._group.assignment.starting.running_commit = None
            futures.resolve(running, None)
            self._group.assignment.fetcher.note_change()
        return dict.fromkeys(sent, failure)

    def offsets(self):
        # type: () -> Dict[TP, int]
        """Return the uncommitted offsets, including those of the running call."""
        offsets = self._commits.in_flight() if self.is_running() else {}
        offsets.update(self._commits.uncommitted())
        return offsets

    def positions(self):
        # type: () -> Dict[str, Dict[int, int]]
        """Return {topic: {partition: offset of the first unacknowledged record}}, for an override that stores them."""
        assignment = self._group.assignment
        found = {}  # type: Dict[str, Dict[int, int]]
        acknowledged = assignment.batches.acknowledged
        offsets = self.offsets()
        for topic, held in assignment.fetcher.readers.items():
            found[topic] = {}
            for partition, reader in held.items():
                offset = offsets.get((topic, partition), acknowledged.get(topic, {}).get(partition))
                if offset is None and not reader.progress.is_starting:
                    offset = reader.progress.origin
                if offset is not None:
                    found[topic][partition] = offset
        return found
