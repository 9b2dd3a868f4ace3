"""Looks for a loop's replay topic, and starts the loop that handles its records."""

import asyncio
from collections.abc import Callable
from typing import Any

from kiel.exc import KielError
from kiel.handlers.failures.failure_topic_admin import needs_permission
from kiel.handlers.loop.failures import log
from kiel.runtime import clock, futures
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
lazy from kiel.consuming.fetching.dead_letter_access import DeadLetterAccess
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.handlers.loop.consume_loop import ConsumeLoop
lazy from kiel.handlers.loop.replay_partitions import ReplayPartitions
lazy from kiel.handlers.loop.replay_reader import ReplayReader
lazy from kiel.type_aliases import TP

type StartLoop = Callable[[ReplayReader, str], ConsumeLoop]

# How often to look for the replay topic once the group has a dead-letter topic
CHECK_SECONDS = 10.0


class ReplayDiscovery:
    def __init__(self, group: GroupContext, dead_letters: DeadLetterAccess, replays: ReplayPartitions) -> None:
        self._group = group
        self._dead_letters = dead_letters
        self._replays = replays
        self._task: asyncio.Task[None] | None = None
        self._exists = False  # whether the latest lookup found the replay topic
        self._has_dead_letters = False  # whether any lookup found that or a dead-letter topic
        self._failure: tuple[float, int, str] | None = None  # since when it cannot be read, the attempts, the error
        self._warnings = LogOnce(log, INTERVAL_SECONDS)

    def start(self, start_loop: StartLoop, dead_letter_topics: set[str]) -> None:
        """Pass the replay topic's reader and name to `start_loop` once it can be read."""
        self.stop()
        # The event loop may not be running yet.
        self._task = asyncio.get_event_loop().create_task(self._run(start_loop, dead_letter_topics), eager_start=False)
        self._group.tasks.cancel_on_close([self._task])

    def stop(self) -> None:
        """The loop has ended."""
        if self._task is not None:
            self._task.cancel()
        self._replays.loop = None
        self._failure = None

    async def _run(self, start_loop: StartLoop, dead_letter_topics: set[str]) -> None:
        """This member or an earlier owner wrote each dead letter, so a healthy loop looks only once per assignment."""
        group = self._group
        replays = self._replays
        checked: dict[TP, PartitionReader] = {}
        keeps_looking = False
        check_at = refreshed_at = clock.now()
        while not group.client.closing:
            if replays.reader is not None and replays.reader.vanished(replays.name):
                replays.forget_topic()
                keeps_looking = True
            owned = replays.owned()
            is_due = clock.now() >= check_at
            if is_due:
                check_at = clock.now() + CHECK_SECONDS
            is_assigned = not owned.items() <= checked.items()
            if is_assigned or (is_due and (keeps_looking or self._dead_letters.written[replays.topic])):
                checked = owned
                keeps_looking = await self._look(dead_letter_topics)
            if replays.loop is None and replays.reader is not None and replays.sources:
                replays.loop = start_loop(replays.reader, replays.name)
            if clock.now() > refreshed_at + group.client.offset_refresh_ms / 1000.0:
                refreshed_at = clock.now()
                await futures.shielded(group.offsets.refresh.recommit_unsubscribed(list(replays.sources)))
            await futures.until_set(replays.changed, max(0.0, check_at - clock.now()))

    async def _look(self, dead_letter_topics: set[str]) -> bool:
        """Start reading the replay partitions that exist. Return whether to look again without a new assignment."""
        group = self._group
        replays = self._replays
        if replays.owned().keys() <= replays.sources.keys():
            self._failure = None
            return True
        if self._dead_letters.obstacle is not None or group.subscription.covers(replays.name):
            return False
        names = {replays.name}
        if not (self._has_dead_letters or self._dead_letters.written[replays.topic]):
            names |= {replays.topic} | dead_letter_topics
        try:
            found = await futures.shielded(group.client.cluster.existing(names))
            self._has_dead_letters |= bool(found - {replays.topic})
            self._exists = replays.name in found
            if self._exists:
                with needs_permission("Read", replays.name):
                    await replays.begin()
        except KielError as error:
            if self._exists and not group.client.closing:
                self._failed(error)
            return True
        self._failure = None
        # A broker that omits the source topic is starting or isolated.
        return bool(found != {replays.topic})

    def _failed(self, error: KielError) -> None:
        since, attempts, _ = self._failure or (clock.now(), 0, "")
        self._failure = since, attempts + 1, "%s: %s" % (type(error).__name__, error)
        # One failure is normal during a rebalance.
        if attempts:
            text = "group %s: cannot read the replayed dead letters in topic %s; retrying: %s"
            self._warnings.warning(text, self._group.name, self._replays.name, error)

    def health(self) -> dict[str, Any] | None:
        failure = self._failure
        if failure is None:
            return None
        since, attempts, error = failure
        retrying_ms = (clock.now() - since) * 1000
        return {"partition": None, "offset": None, "attempts": attempts, "error": error, "retrying_ms": retrying_ms}
