"""Keeps a paused ZooKeeper group's committed offsets from expiring.

Kafka sees no members in such a group, so it counts each offset's retention from its last commit. During a pause nobody
owns the partitions, so every member recommits the group's offsets with their commit metadata.

These requests bypass the consumer's response handlers and its member, which both concern only owned partitions.
"""

import random
from typing import Any

from tornado import gen
lazy from kazoo.exceptions import KazooException, NoAuthError, NoNodeError

from kiel.coordination.offsets.coordinator_channel import CoordinatorChannel
from kiel.coordination.offsets.offset_recommit import STEPS
from kiel.coordination.offsets.retention_restart import restart_retention
from kiel.coordination.partition_lists import chunks
from kiel.exc import KielError
from kiel.protocol.offset_fetch import LISTS_ALL, OffsetFetchRequest
from kiel.runtime import clock, escaping, futures
from kiel.runtime.log_once import LogOnce
lazy from kiel.connection.connection import Connection
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper.allocator import PartitionAllocator
lazy from kiel.zookeeper.group_pause import PauseLock

log = escaping.logger(__name__)

LANE = "paused offsets"

# The partitions in one commit
BATCH_SIZE = 200

# The default of offset_refresh_ms, for a consumer without that setting
DEFAULT_SECONDS = 3600.0

RELEASE_RETRY_SECONDS = 1.0

# A failure is logged once this many attempts in a row have failed. A coordinator's move fails fewer.
WARN_AFTER_FAILURES = 5

FAILING = (
    "group %s is paused and cannot refresh its committed offsets, which may expire (offsets.retention.minutes): %r"
)


class PausedOffsets:
    """`seconds` is the maximum age of a committed offset."""

    def __init__(
        self, client: Consumer, tasks: BackgroundTasks, allocator: PartitionAllocator, seconds: float = DEFAULT_SECONDS
    ) -> None:
        self._client = client
        self._tasks = tasks
        self._allocator = allocator
        self._group = allocator.group_name
        self._seconds = seconds
        self._is_running = False
        self._refreshing = futures.resolved(None)
        self._log_once = LogOnce(log)

    def follow(self) -> None:
        """The group may have been paused."""
        if self._is_due() and not self._is_running:
            self._is_running = True
            self._tasks.spawn(self._run())

    @gen.coroutine
    def drain(self, seconds: float) -> Any:
        """Wait for a recommit in flight. The end of the session releases its lock, and it could then undo a reset."""
        if self._refreshing.done():
            return
        try:
            yield futures.within(seconds, futures.ended([self._refreshing]))
        except gen.TimeoutError:
            log.info("group %s: timed out waiting for a recommit of the paused group's offsets", self._group)

    def _is_due(self) -> bool:
        return self._allocator.is_paused and not self._client.closing

    @gen.coroutine
    def _run(self) -> Any:
        """The first recommit comes early, because the offsets' age is unknown. The jitter separates the members."""
        due_at = clock.now()
        failures = 0
        while self._is_due():
            yield self._tasks.sleep_unless_closing(self._seconds / STEPS * random.uniform(0.5, 1))
            if clock.now() < due_at or not self._is_due():
                continue
            try:
                self._refreshing = self._refresh()
                if (yield self._refreshing):
                    due_at = clock.now() + self._seconds / 2
                    failures = 0
                    self._log_once.discard(FAILING)
            except (KielError, KazooException) as error:
                failures += 1
                if failures >= WARN_AFTER_FAILURES and self._is_due():
                    self._log_once.warning(FAILING, self._group, error)
        self._is_running = False

    @gen.coroutine
    def _refresh(self) -> Any:
        """Return False if another client has the lock, or this member can no longer rely on its own."""
        link = self._allocator.link
        if not link.has_session:
            return False
        session_id = link.session_id
        channel = CoordinatorChannel(self._client, self._group, LANE)
        lock = PauseLock(link.call, self._allocator.pause.path, self._allocator.consumer_name)
        try:
            connection = yield channel.connect()
            if (yield lock.attempt()):
                return False
            # A partition's owner may be committing. Nobody becomes an owner during the pause.
            owned = yield self._owned()
            commits = yield channel.fetch(self._wanted(connection), require_stable=True)
            codes: list[int] = []
            for some in chunks(sorted(commits.keys() - owned), BATCH_SIZE):
                if session_id != link.session_id or not link.session.is_certain(clock.now()) or self._client.closing:
                    return False
                codes += (yield channel.commit({tp: commits[tp] for tp in some})).values()
            channel.raise_first(codes)
            if commits and not owned:
                yield restart_retention(connection, self._group)
            return True
        except NoNodeError:
            # The group was resumed.
            return False
        finally:
            channel.disconnect()
            yield self._release(lock, session_id)

    @gen.coroutine
    def _release(self, lock: PauseLock, session_id: int | None) -> Any:
        """Retry for as long as the session lasts, because the lock blocks every reset and the resume."""
        link = self._allocator.link
        while session_id == link.session_id:
            try:
                yield lock.release()
                return
            except NoAuthError:
                raise
            except KazooException:
                if self._client.closing:
                    return
                yield self._tasks.sleep_unless_closing(RELEASE_RETRY_SECONDS)

    @gen.coroutine
    def _owned(self) -> Any:
        owned: set[TP] = set()
        for topic in (yield self._allocator.owners.topics()):
            owned.update([(topic, number) for number in (yield self._allocator.owners.owned(topic))])
        return owned

    def _wanted(self, connection: Connection) -> list[TP] | None:
        """Where the broker can list all offsets, that includes those of retry topics."""
        if connection.versions[OffsetFetchRequest.key][1] >= LISTS_ALL:
            return None
        return [(topic, number) for topic, numbers in self._allocator.shared.items() for number in numbers]
