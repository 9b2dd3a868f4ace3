"""Commits the offsets that a caller passes, as ``commit_offsets()`` and ``process()`` do, and retries them."""

from collections.abc import Collection
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.cluster.deadline_errors import timed_out
from kiel.coordination.offsets.commit_sender import UNCONFIRMED
from kiel.coordination.offsets.retry_policy import backoff_or_raise
from kiel.exc import DeadlineError
from kiel.runtime import clock, futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.group_offsets import GroupOffsets
lazy from kiel.type_aliases import TP


class ExplicitCommits:
    def __init__(self, group: GroupContext, offsets: GroupOffsets) -> None:
        self._group = group
        self._commits = offsets.commits
        self._sender = offsets.sender
        self._running: dict[Future[None], dict[TP, int]] = {}

    def running(self, tps: Collection[TP]) -> list[Future[None]]:
        """Return the Futures of the running commits that cover any of `tps`."""
        return [each for each, offsets in self._running.items() if any(tp in offsets for tp in tps)]

    @futures.public_coroutine
    def commit(
        self,
        offsets: dict[TP, int],
        metadata: str | dict[TP, str] | None,
        seconds: float,
        done: set[TP] | None = None,
        is_automatic: bool = False,
    ) -> Any:
        """Commit `offsets`. Raise the first non-retriable error, or DeadlineError after `seconds`.

        `done` collects the partitions that succeed, even if others fail. `is_automatic`: the commit is made on kiel's
        behalf, so it yields to any that the application has requested since the acknowledgements.
        Raises CommitFailedError if a partition is revoked or lost first, and UnknownTopicError if its topic is deleted.
        """
        error = self._sender.exit_error(offsets)
        if error is not None:
            self._sender.log_outcomes(offsets, dict.fromkeys(offsets, error))
            raise error
        committing = self._commit_with_retries(dict(offsets), metadata, seconds, done, is_automatic)
        self._running[committing] = offsets
        try:
            yield committing
        finally:
            del self._running[committing]

    @gen.coroutine
    def _commit_with_retries(
        self,
        offsets: dict[TP, int],
        metadata: str | dict[TP, str] | None,
        seconds: float,
        done: set[TP] | None,
        is_automatic: bool,
    ) -> Any:
        operation = "offset commit for group %s" % self._group.name
        began = clock.now()
        # Records that an iterator has already moved past were acknowledged before this request.
        self._group.assignment.cursors.report()
        tenures = self._commits.tenures(offsets)
        if is_automatic:
            numbers = self._commits.automatic_numbers(offsets)
        else:
            numbers = dict.fromkeys(offsets, self._commits.number())
        results: dict[TP, Any] = {}
        attempt = 0
        while True:
            confirmation = self._sender.session_confirmation()
            if confirmation is not None:
                try:
                    yield futures.within(began + seconds - clock.now(), confirmation)
                except gen.TimeoutError:
                    self._sender.log_unsent(offsets, offsets, "ZooKeeper has not confirmed the session in time")
                    raise timed_out(operation, began, DeadlineError(UNCONFIRMED))
            yield self._sender.lock.acquire()
            try:
                offsets = self._sender.sendable(offsets, tenures, numbers, results)
                results = (yield from self._sender.send(offsets, metadata, numbers)) if offsets else {}
                stored = [tp for tp in offsets if results[tp] is None and self._commits.stands(tp, tenures)]
                for tp in stored:
                    confirmed = {tp: offsets[tp]}
                    self._commits.confirm(confirmed, numbers[tp])
                    self._group.assignment.batches.committed(confirmed)
                if done is not None:
                    done.update(stored)
            finally:
                self._sender.lock.release()
            offsets = {tp: offsets[tp] for tp in offsets if results[tp] is not None}
            failed = [results[tp] for tp in sorted(offsets)]
            if not failed:
                return
            pause = backoff_or_raise(self._group, operation, failed, attempt, began, seconds)
            attempt += 1
            yield self._sender.backoff.wait(failed[0], pause, began + seconds)
