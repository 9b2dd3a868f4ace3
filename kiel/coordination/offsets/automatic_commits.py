"""Commits acknowledged offsets in the background, with `autocommit`.

If the broker rejects one partition's automatic commit, kiel logs an error, commits the others, and retries with the
next commit. Outside a transaction, kiel splits a commit that exceeds the broker's ``message.max.bytes``.
"""

import logging
from collections.abc import Mapping
from typing import Any

from tornado import gen

from kiel.coordination.offsets import log
from kiel.coordination.offsets.commit_sender import OVERTAKEN
from kiel.runtime import clock, loop_affinity
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Results
lazy from kiel.coordination.offsets.group_offsets import GroupOffsets
lazy from kiel.type_aliases import TP

# While only unknown partitions wait for their retry, the loop looks for pending offsets at this interval.
POLL_SECONDS = 0.1


class AutomaticCommits:
    def __init__(self, group: GroupContext, offsets: GroupOffsets) -> None:
        self._group = group
        self._offsets = offsets
        self._commits = offsets.commits
        self._is_running = False
        self._is_hurried = False
        self._early_commit = object()

    def wake(self) -> None:
        """Commit the pending offsets when they are due."""
        if not self._is_running and self._group.autocommits and self._commits.pause(clock.now()) is not None:
            self._is_running = True
            loop_affinity.call_on(self._group.client.loop, lambda: self._group.tasks.spawn(self._run()))

    @gen.coroutine
    def _run(self) -> Any:
        try:
            pause = self._commits.pause(clock.now())
            if pause == 0:
                # Whatever acknowledged the offsets finishes first: it may be about to invalidate them.
                yield gen.moment
                pause = self._commits.pause(clock.now())
            while pause is not None and not self._group.client.cluster.stopped:
                if pause > 0:
                    pause = pause if self._commits.has_pending() else min(pause, POLL_SECONDS)
                    yield self._group.tasks.sleep_unless_closed(pause)
                else:
                    yield from self._commit(is_last=False)
                pause = self._commits.pause(clock.now())
        finally:
            self._is_running = False

    def commit_now(self, tp: TP) -> None:
        """Commit and retry until `tp` is stored, regardless of the interval. Calls in one iteration share a request."""
        self._commits.set_urgent([tp], True)
        self.wake()
        if not self._is_hurried:
            self._is_hurried = True
            self._group.tasks.spawn(self._commit_early())

    @gen.coroutine
    def _commit_early(self) -> Any:
        yield gen.moment
        self._is_hurried = False
        attempt = 0
        # One retry loop covers all urgent partitions.
        self._early_commit = token = object()
        cluster = self._group.client.cluster
        while self._commits.has_urgent_commit() and self._early_commit is token and not cluster.stopped:
            yield self.commit()
            self.wake()
            if self._commits.has_urgent_commit():
                yield self._group.tasks.sleep_unless_closed(self._group.tasks.backoff(attempt))
            attempt += 1

    @gen.coroutine
    def commit(self, is_last: bool = False) -> Any:
        """Make one attempt for the offsets that are due, or with `is_last` for all."""
        yield from self._commit(is_last)

    def _commit(self, is_last: bool) -> Any:
        sender = self._offsets.sender
        step = self._offsets.override
        yield from sender.await_ownership(is_last)
        # An override of commit_offsets() needs the usual lock for the inherited method.
        is_overridden = step.is_overridden
        lock = step.lock if is_overridden else sender.lock
        yield lock.acquire()
        try:
            starting = self._group.assignment.starting
            while is_overridden and starting.steps and not self._group.client.closing:
                yield starting.next_step_end()
            waiting = self._commits.uncommitted() if log.isEnabledFor(logging.DEBUG) else {}
            sent, tenures = self._commits.take(clock.now(), is_last)
            sender.log_unsent(waiting, [tp for tp in waiting if not self._commits.is_left(tp)], OVERTAKEN)
            if sent and is_overridden:
                results = yield step.run(sent)
                sender.log_outcomes(sent, {tp: error or "commit_offsets() returned" for tp, error in results.items()})
                self._settle(sent, tenures, results)
            elif sent:
                numbers = self._commits.automatic_numbers(sent)
                self._settle(sent, tenures, (yield from sender.send(sent, self._offsets.metadata.default, numbers)))
        finally:
            lock.release()

    def _settle(self, sent: Mapping[TP, int], tenures: Mapping[TP, int], results: Results) -> None:
        for tp, error in sorted(self._commits.settle(clock.now(), sent, tenures, results).items()):
            if getattr(error, "name", None) == "GROUP_AUTHORIZATION_FAILED":
                # No offset will be committed, whatever the partition.
                self._group.report_error(error)
            elif not self._group.used.includes(tp[0]):
                # The ACLs of another application's topic are no fault. The topic's first use repeats the commit.
                log.debug("group %s: the start of an unused topic was not committed: %s", self._group.name, error)
                self._commits.hold_anew([tp])
                continue
            text = "group %s: offset %d of %s[%d] was not committed; the next commit, if any, retries it: %s"
            log.error(text, self._group.name, sent[tp], tp[0], tp[1], error)
