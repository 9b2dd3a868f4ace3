"""Warns if "latest" makes a member ignore a different offset that the group has in ZooKeeper."""

from tornado import gen

from kiel import escaping
from kiel.cluster import kraft_migration
from kiel.coordination.partition_lists import PARTITIONS_PER_REQUEST, chunks, describe

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.coordination.starts.zookeeper_offsets import ZookeeperOffsets  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401

log = escaping.logger(__name__)

_IGNORED = (
    "group %s has offsets for %s only in ZooKeeper, but this member uses those in Kafka, so it skips %d records and "
    "repeats %d. If the topic was recreated after the group last committed to ZooKeeper, those offsets are stale: "
    "ignore this warning. Otherwise, to resume from them and recover skipped records, stop all members. Then run "
    "`kiel groups copy-offsets %s --zookeeper HOSTS --allow-rewind`, or restart them as GroupedConsumers with "
    'offset_storage="zookeeper"; see ' + kraft_migration.GUIDE
)


class IgnoredOffsets(object):
    def __init__(self, group, zookeeper_offsets):
        # type: (GroupContext, ZookeeperOffsets) -> None
        self._group = group
        self._zookeeper = zookeeper_offsets
        self._pending = {}  # type: Dict[TP, int]  # start positions to compare; a task runs while there are any

    def check(self, tp, start):
        # type: (TP, int) -> None
        """Compare a partition's start position with its offset in ZooKeeper, in the background."""
        if tp in self._zookeeper.settled or not self._zookeeper.may_exist():
            return
        is_running = bool(self._pending)
        self._pending[tp] = start
        if not is_running:
            self._group.tasks.spawn(self._compare())

    @gen.coroutine
    def _compare(self):
        # type: () -> Any
        yield gen.moment  # for the other partitions of the same lookup
        gaps = {}  # type: Dict[TP, int]
        ahead = {}  # type: Dict[TP, int]  # the offsets in ZooKeeper that follow the start position
        while self._pending:
            for tps in chunks(list(self._pending), PARTITIONS_PER_REQUEST):
                stored = (yield self._zookeeper.fetch(tps)) or {}
                self._zookeeper.settled.update(stored)
                for tp in tps:
                    start = self._pending.pop(tp)
                    if stored.get(tp, start) != start:
                        gaps[tp] = start - stored[tp]
                    if stored.get(tp, start) > start:
                        ahead[tp] = stored[tp]
        valid = yield self._zookeeper.without_recreated_topics(ahead)
        recreated = {tp[0] for tp in ahead if tp not in valid}
        gaps = {tp: gap for tp, gap in gaps.items() if tp[0] not in recreated}
        if gaps:
            skipped = sum(gap for gap in gaps.values() if gap > 0)
            repeated = sum(-gap for gap in gaps.values() if gap < 0)
            log.warning(_IGNORED, self._group.name, describe(gaps), skipped, repeated, self._group.name)
