"""Finds out whether a consumer group reads a replay partition, so that ``kiel replay`` writes no record in vain.

A member commits a replay partition's offset when it starts to read it, which requires the Read permission. That offset
outlasts the member, so only a group's first replay needs a running one.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from kiel import Admin
from kiel.cli.commands import output
from kiel.coordination.starts.zookeeper_offsets import can_store_offsets_in_zookeeper
from kiel.exc import AuthorizationError, KielError
from kiel.runtime import clock

# How long to wait for the members, which look for a new replay topic every 10 s, and how often to check
WAIT_SECONDS = 25.0
POLL_SECONDS = 0.25

WAITING = "waiting up to %.0f s for a member of group %s to read %s[%d]; do not start another replay meanwhile"
NO_READER = (
    "no member of group %s reads %s[%d]. The owner of that partition must be running, not paused, and have the Read "
    "permission on that topic. It must use process(), or consume_until_closed() of kiel 0.22 or later, on a "
    "GroupedConsumer or ManagedConsumer that does not override consume, acknowledge or commit_offsets. For any "
    "other consumer, read the dead-letter topic in another group, and pass kiel.original_record(record) to the handler"
)
NO_DESCRIBE = "cannot check that group %s reads %s; the command needs the Describe permission on that group (%s)"


class ReplayReaders:
    """Its clients connect for the first check. A group may commit to Kafka or to ZooKeeper, so it asks both."""

    def __init__(self, client_settings: dict[str, Any]) -> None:
        self._kafka = Admin(**client_settings)
        self._zookeeper = Admin(offset_storage="zookeeper", **client_settings)
        # By (group, replay topic): the partitions that are read, and until when to wait for the others
        self._read: dict[tuple[str, str], set[int]] = {}
        self._deadlines: dict[tuple[str, str], float] = {}

    async def close(self) -> None:
        await self._kafka.close()
        await self._zookeeper.close()

    def is_read(self, group: str, topic: str, partition: int) -> bool:
        return partition in self._read[group, topic]

    async def wait(self, group: str, topic: str, partition: int) -> bool:
        """Wait until the group has an offset for the partition, and return whether that took any waiting.

        All partitions of a topic share one time limit.
        """
        read = self._read.setdefault((group, topic), set())
        deadline = self._deadlines.setdefault((group, topic), clock.now() + WAIT_SECONDS)
        has_waited = False
        while partition not in read and clock.now() < deadline:
            read.update(await self._partitions_read(group, topic))
            if partition not in read:
                if not has_waited:
                    output.note(WAITING % (max(deadline - clock.now(), 1), group, topic, partition))
                has_waited = True
                await asyncio.sleep(POLL_SECONDS)
        return has_waited

    async def _partitions_read(self, group: str, topic: str) -> set[int]:
        await self._kafka.connect()
        committed = dict(await self._committed(self._kafka, group, topic))
        if can_store_offsets_in_zookeeper(self._kafka.cluster.metadata_source.versions):
            await self._zookeeper.connect()
            committed = {**await self._committed(self._zookeeper, group, topic), **committed}
        if not committed:
            return set()
        extents = (await self._kafka.list_offsets({topic: list(committed)}))[topic]
        # An offset beyond the end is that of a deleted topic. A member that started there would skip new records.
        return {partition for partition, offset in committed.items() if offset <= extents[partition][1]}

    @staticmethod
    async def _committed(admin: Admin, group: str, topic: str) -> Mapping[int, int]:
        try:
            return (await admin.committed(group, topic)).get(topic, {})
        except AuthorizationError as error:
            raise KielError(NO_DESCRIBE % (group, topic, error)) from error
