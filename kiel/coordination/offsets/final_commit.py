"""Commits the acknowledged offsets of partitions that are being revoked, and waits for their other commits."""

from collections.abc import Callable, Collection
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.coordination.offsets import log
from kiel.protocol.offset_commit import OffsetCommitRequest
from kiel.runtime import clock, futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.group_offsets import GroupOffsets
lazy from kiel.type_aliases import TP

# The first version of OffsetCommit that names topics by their ids (KIP-848, Kafka 4.2)
USES_TOPIC_IDS = 10

# The time limit of the check for recreated topics
CHECK_SECONDS = 1.0


class FinalCommit:
    def __init__(self, group: GroupContext, offsets: GroupOffsets) -> None:
        self._group = group
        self._offsets = offsets

    def commit(
        self, tps: Collection[TP], owned: set[TP], deadline: float, call_back: Callable[[], Future[Any] | None]
    ) -> Any:
        """Commit `tps`, and again after `call_back` unless that returns None. Return a list of those that failed.

        `owned` are those of `tps` that the member still owns. close() may shorten `deadline`.
        """
        ownership = self._group.ownership
        yield self.check_topics({topic for topic, _ in owned})
        left = yield self.flush(tps, min(deadline, ownership.commits_end) - clock.now())
        callback = call_back()
        if callback is not None:
            yield callback
            left = yield self.flush(tps, min(deadline, ownership.commits_end) - clock.now())
        if not left and self._group.client.closing:
            yield self._offsets.refresh.before_close(owned, min(deadline, ownership.commits_end))
        return left

    @gen.coroutine
    def check_topics(self, topics: set[str]) -> Any:
        """Detect recreated topics, so that the final commit does not store the deleted topic's offsets.

        A broker refuses those itself if commits carry topic ids, as those of transactions do from Kafka 4.4.
        """
        cluster = self._group.client.cluster
        version = cluster.spoken_by_all(OffsetCommitRequest.key)
        known = topics.intersection(cluster.topic_ids)
        if known and version is not None and (version < USES_TOPIC_IDS or not self._group.autocommits):
            try:
                yield futures.within(CHECK_SECONDS, cluster.learn_of(known))
            except gen.TimeoutError:
                log.debug("group %s: timed out checking whether its topics were recreated", self._group.name)

    @gen.coroutine
    def flush(self, tps: Collection[TP], seconds: float) -> Any:
        """With `autocommit`, commit `tps` within `seconds`, and return a list of those that failed.

        Deleted topics are not retried. With or without `autocommit`, this waits for the application's commits.
        """
        group = self._group
        offsets = self._offsets
        if group.member.has_left_at_exit:
            left = list(filter(offsets.commits.is_left, tps))
            if left and group.autocommits and group.client.closing:
                group.log_once.warning("%s", offsets.sender.exit_error(left))
            return []
        if not group.autocommits:
            if not group.assignment.engine.is_exclusive:
                yield self.await_manual_commits(tps, seconds)
            return []
        deadline = clock.now() + seconds
        attempt = 0
        while True:
            committing = offsets.automatic.commit(is_last=True)
            try:
                yield (
                    futures.within(deadline - clock.now(), committing) if offsets.override.is_overridden else committing
                )
            except gen.TimeoutError:
                return sorted(set(tps).intersection(offsets.override.offsets()))
            left = sorted(filter(offsets.commits.is_left, tps))
            pause = group.tasks.backoff(attempt)
            attempt += 1
            is_over = group.client.cluster.stopped or clock.now() + pause > deadline
            if is_over or all(group.assignment.vanished(topic) for topic, _ in left):
                break
            yield group.tasks.sleep_unless_closed(pause)
        if not is_over and offsets.explicit.running(tps):
            yield self.await_manual_commits(tps, deadline - clock.now())
        return left

    @gen.coroutine
    def await_manual_commits(self, tps: Collection[TP], seconds: float) -> Any:
        """Wait up to `seconds` for the commit in flight, those queued behind it, and the retries of any for `tps`."""
        acquiring: Any = self._offsets.sender.lock.acquire()
        acquiring.add_done_callback(lambda _: self._offsets.sender.lock.release())
        running = self._offsets.explicit.running(tps)
        try:
            if running or not acquiring.done():
                yield futures.within(seconds, futures.ended([acquiring] + running))
        except gen.TimeoutError:
            log.warning("group %s: revoking partitions before a manual offset commit has completed", self._group.name)
