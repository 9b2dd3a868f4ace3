"""Makes automatic commits through a subclass's ``commit_offsets``."""

from contextvars import ContextVar
from typing import Any

from tornado import gen, locks
from tornado.concurrent import Future

from kiel.exc import BrokerError, DeadlineError
from kiel.runtime import futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Commits
lazy from kiel.exc import KielError
lazy from kiel.type_aliases import TP

_run: ContextVar[object] = ContextVar("kiel.automatic_commit", default=None)


class CommitOverride:
    """Calls the override once at a time, under ``lock``. The offsets count as committed when it returns."""

    def __init__(self, group: GroupContext, commits: Commits) -> None:
        self._group = group
        self._commits = commits
        self._overrides = group.assignment.overrides
        self.lock = locks.Lock()

    def is_running(self) -> bool:
        return self._group.assignment.starting.running_commit is not None

    @property
    def is_overridden(self) -> bool:
        return self._overrides.has("commit_offsets")

    def is_caller(self) -> bool:
        """Whether the running code is the override's, called by kiel."""
        running = self._group.assignment.starting.running_commit
        return running is not None and _run.get() is running

    def _call(self, running: Future[None]) -> Future[Any]:
        with _run.set(running):
            return self._overrides.call("commit_offsets")

    @gen.coroutine
    def run(self, sent: dict[TP, int]) -> Any:
        """Commit {tp: offset}, and return {tp: None or the KielError}."""
        if self._group.member.commit_generation is None:
            return dict.fromkeys(sent, DeadlineError("cannot confirm that this member owns its partitions"))
        self._group.assignment.fetcher.note_change()
        running: Future[None] = Future()
        self._group.assignment.starting.running_commit = running
        failure: KielError | None = None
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

    def offsets(self) -> dict[TP, int]:
        """Return the uncommitted offsets, including those of the running call."""
        offsets = self._commits.in_flight() if self.is_running() else {}
        offsets.update(self._commits.uncommitted())
        return offsets

    def positions(self) -> dict[str, dict[int, int]]:
        """Return {topic: {partition: offset of the first unacknowledged record}}, for an override that stores them."""
        assignment = self._group.assignment
        found: dict[str, dict[int, int]] = {}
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
