"""Admin operations that pause and resume a ZooKeeper group. ``zookeeper/group_pause.py`` describes the protocol."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Awaitable, Mapping
from typing import Any

from kazoo.exceptions import NoNodeError

from kiel import settings
from kiel.clients.admin.groups import GroupAdmin, OffsetAndMetadata, active_members_error, log, unpaused_error
from kiel.clients.admin.per_resource_results import checked
from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.coordination.offsets import commit_tags
from kiel.coordination.offsets.commits import Committed
from kiel.coordination.zookeeper_groups.saved_offsets import SavedCommit
from kiel.exc import DeadlineError, KielError, UsageError, ZooKeeperError
from kiel.runtime import clock
from kiel.type_aliases import TP
from kiel.zookeeper.group_inspector import SESSION_SECONDS, AccessDenied
from kiel.zookeeper.group_pause import PauseLock
from kiel.zookeeper.pause_control import PauseControl

POLL_SECONDS = 0.1

# A pause needs only ZooKeeper, so it waits at most this long for Kafka's description of the group.
DESCRIBE_SECONDS = 5.0

_COORDINATED_BY_KAFKA = (
    "group %s is coordinated by Kafka, which cannot pause a group's members; only a GroupedConsumer's group can be "
    "paused and resumed. Stop the members instead, or call pause() on each ManagedConsumer"
)
_NEEDS_ZOOKEEPER = (
    "cannot %s group %s without ZooKeeper; set zk_hosts (--zookeeper). Only a GroupedConsumer's group can be paused, "
    "because Kafka has no way to pause the members of a ManagedConsumer's group"
)
_LOCKED = (
    "group %s: timed out waiting for %s, which is committing the paused group's offsets. Try again; if that process "
    "hangs, stop it"
)


class GroupPauseAdmin(GroupAdmin):
    """Pauses and resumes ZooKeeper groups."""

    async def pause_group(self, group: str) -> None:
        """Pause a GroupedConsumer group, and wait until every member has committed and released its partitions.

        The members keep running, and so do members that start later, but they get no partitions until
        ``resume_group()``. You can reset the group's offsets meanwhile. Requires `zk_hosts`.

        A pause that has begun stays if the call times out or is cancelled, or the Admin closes. A repeated call waits
        again. A member whose last commit fails still releases its partitions, and those records are redelivered.

        :raises DeadlineError: after `api_timeout_ms`, a member still has partitions or has not confirmed the pause, as
            with kiel 0.20. The message names it
        :raises UsageError: ZooKeeper has no such group, or the group has members that Kafka coordinates
        :raises ZooKeeperError: ZooKeeper is unreachable or denies the request
        """
        deadline = self._deadline()
        control = await self._pause_control("pause", group, deadline)
        in_kafka = await self._describe_briefly(group, deadline)
        has_kafka_members = bool(getattr(in_kafka, "members", None))
        if has_kafka_members and not await self._ask_zookeeper(deadline, control.member_names(group)):
            raise UsageError(_COORDINATED_BY_KAFKA % group)
        await self._ask_zookeeper(deadline, control.pause(group))
        while True:
            # The last query must have time to name the members.
            state = await self._ask_zookeeper(self._deadline(), control.state(group))
            if not state.is_paused:
                raise UsageError("group %s was resumed before its members had released their partitions" % group)
            if not state.active:
                break
            if not await self._poll_again(deadline):
                text = "%s. Waited for %d ms (api_timeout_ms); the group stays paused until you resume it"
                raise DeadlineError(text % (unpaused_error(group, state), self.api_timeout_ms))
        if has_kafka_members:
            text = (
                "group %s is paused, but Kafka cannot pause its %d other member(s), such as ManagedConsumers; stop them"
            )
            raise UsageError(text % (group, len(in_kafka.members)))

    async def resume_group(self, group: str) -> bool:
        """End a group's pause, and return whether it was paused. Its members resume at the committed offsets.

        :raises UsageError: ZooKeeper has no such group
        """
        deadline = self._deadline()
        control = await self._pause_control("resume", group, deadline)
        if not await self._ask_zookeeper(deadline, control.is_paused(group)):
            return False
        while (locks := await self._ask_zookeeper(self._deadline(), control.resume(group))) is not None:
            if not await self._poll_again(deadline):
                raise DeadlineError(_LOCKED % (group, ", ".join(locks) or "another client"))
        return True

    async def _pause_control(self, action: str, group: str, deadline: float) -> PauseControl:
        """Return the ZooKeeper client, or raise UsageError if `group` is not a ZooKeeper group."""
        settings.text("group", group)
        self.check_usable()
        control = self._observer
        if control is not None and await self._ask_zookeeper(deadline, control.has_group(group)):
            return control
        described = await self._describe_briefly(group, deadline)
        if getattr(described, "members", None):
            raise UsageError(_COORDINATED_BY_KAFKA % group)
        if control is None:
            raise UsageError(_NEEDS_ZOOKEEPER % (action, group))
        if getattr(described, "protocol_type", None):
            raise UsageError("%s. %s" % (control.location(group), _COORDINATED_BY_KAFKA % group))
        text = "cannot %s group %s: %s. Check the group id, and the chroot in zk_hosts (--zookeeper)"
        raise UsageError(text % (action, group, control.location(group)))

    async def _describe_briefly(self, group: str, deadline: float) -> Any:
        """Return Kafka's Group, or the KielError."""
        return (await self._describe_kafka_groups([group], min(deadline, clock.now() + DESCRIBE_SECONDS)))[group]

    async def _ask_zookeeper(self, deadline: float, query: Awaitable[Any]) -> Any:
        result = await self._query_zookeeper(deadline, query)
        if isinstance(result, KielError):
            raise result
        return result

    async def _poll_again(self, deadline: float) -> bool:
        """Wait briefly, or return False at the deadline. The jitter separates the contenders for a lock."""
        if clock.now() >= deadline:
            return False
        await self._tasks.sleep_unless_closing(POLL_SECONDS * random.uniform(0.5, 1.5))
        self.check_usable()
        return True

    # -- changing a paused group's offsets

    @contextlib.asynccontextmanager
    async def _offset_lock(self, group: str, deadline: float) -> AsyncIterator[bool]:
        """Keep a paused group from recommitting or resuming, and yield whether it is paused.

        This follows ``_check_inactive``, and raises if the group has been resumed since.
        """
        control = self._observer
        if control is None:
            yield False
            return
        lock = control.lock(group) if await self._ask_zookeeper(deadline, control.is_paused(group)) else None
        try:
            if lock is not None and await self._acquire(lock, group, deadline):
                yield True
                return
            members = await self._ask_zookeeper(deadline, control.member_names(group))
            if members:
                checked({group: active_members_error(group, members, len(members), can_pause=True)})
            yield False
        finally:
            if lock is not None:
                await asyncio.shield(self._release(lock))

    async def _acquire(self, lock: PauseLock, group: str, deadline: float) -> bool:
        """Return False if the pause has ended."""
        try:
            while others := await lock.attempt():
                await lock.release()
                if not await self._poll_again(deadline):
                    raise DeadlineError(_LOCKED % (group, ", ".join(others)))
        except NoNodeError:
            return False
        return True

    async def _release(self, lock: PauseLock) -> None:
        """Retry until the session would have expired, which releases the lock too."""
        deadline = clock.now() + SESSION_SECONDS
        while not self.closing:
            try:
                await lock.release()
                return
            except ZooKeeperError as error:
                if isinstance(error, AccessDenied) or clock.now() >= deadline:
                    log.info("cannot release a paused group's lock, which ends with this client's session: %s", error)
                    return
                await self._tasks.sleep_unless_closing(POLL_SECONDS)

    async def _replace_saved_offsets(self, group: str, offsets: Mapping[TP, OffsetAndMetadata]) -> None:
        """A member prefers a saved offset to a visitor's commit, so one from before the reset could undo it."""
        assert self._observer is not None
        saved = {
            tp: SavedCommit(Committed(offset, UNKNOWN, metadata), commit_tags.is_custom(metadata)).encode()
            for tp, (offset, metadata) in offsets.items()
        }
        await self._ask_zookeeper(self._deadline(), self._observer.replace_saved_offsets(group, saved))
