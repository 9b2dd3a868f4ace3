"""What ``auto_offset_reset="earliest"`` means for a group's partition without a committed offset.

============================================================ ======================================
The partition                                                Starts at
============================================================ ======================================
has manual commits in a group that began under "latest"      its first record since the GroupStart
has an offset in ZooKeeper                                   that offset
has neither                                                  the beginning
============================================================ ======================================

With manual commits, a quiet partition may never have had an offset. The first row keeps a change from "latest", such
as the upgrade from kiel 0.19, from delivering the history that the group has deliberately skipped.

kiel logs a warning when a partition resumes at an offset in ZooKeeper. After five failed lookups, it starts at the
beginning. So does a topic with an offset beyond its end, because it was recreated. Without timestamp lookup, the first
row starts at the beginning too.
"""

from collections.abc import Collection, Iterator
from typing import Any

from tornado import gen

from kiel.consuming.offsets import new_partition_offsets
from kiel.coordination.offsets.commits import Committed, is_passing
from kiel.coordination.partition_lists import PARTITIONS_PER_REQUEST, chunks
from kiel.coordination.starts import group_start
from kiel.exc import KielError
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import EARLIEST
from kiel.runtime import futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.offset_fetcher import Fetched
lazy from kiel.coordination.starts.group_start import GroupStart
lazy from kiel.coordination.starts.zookeeper_offsets import ZookeeperOffsets
lazy from kiel.type_aliases import TP


class EarliestPolicy:
    def __init__(self, group: GroupContext, zookeeper_offsets: ZookeeperOffsets) -> None:
        self._group = group
        self._zookeeper_offsets = zookeeper_offsets
        self._group_starts: dict[str, GroupStart] = {}  # the earliest one in each topic's commits
        group.assignment.on_topic_recreated.append(self._forget)

    def retain(self, topics: Collection[str]) -> None:
        """Discard the state of all other topics."""
        self._group_starts = {topic: start for topic, start in self._group_starts.items() if topic in topics}

    def _forget(self, topic: str) -> None:
        self._group_starts.pop(topic, None)

    def note_commit(self, topic: str, metadata: str | None) -> None:
        """Keep the GroupStart of a fetched commit, so that this member's commits pass it on."""
        start = group_start.read(metadata)
        if start is not None:
            self._group_starts[topic] = min(start, self._group_starts.get(topic, start))

    def group_start(self, topic: str) -> GroupStart:
        return self._group_starts.get(topic, group_start.FROM_BEGINNING)

    @gen.coroutine
    def look_up(self, tps: list[TP]) -> Any:
        """Return {tp: offset, EARLIEST or KielError}. The caller retries the omitted partitions."""
        if self._group.commits_starts:
            found: dict[TP, int | KielError] = dict.fromkeys(tps, EARLIEST)
        else:
            found = yield self._since_group_start(tps)
        undecided = [tp for tp in tps if found.get(tp) == EARLIEST]
        for tp in undecided:
            del found[tp]
        found.update((yield self._zookeeper_offsets.inherit(undecided)))
        return found

    @gen.coroutine
    def _since_group_start(self, tps: list[TP]) -> Any:
        """Like ``look_up``. EARLIEST means that the GroupStart does not apply, or that the log has no timestamps."""
        found: dict[TP, int | KielError] = {}
        errors = yield self._read_group_starts(tps)
        lookups = []
        for topic, partitions in by_topic(tps).items():
            if topic in errors:
                if not is_passing(errors[topic]):
                    found.update({(topic, each): errors[topic] for each in partitions})
                continue
            found.update({(topic, each): EARLIEST for each in partitions})
            start = self.group_start(topic)
            original = [(topic, each) for each in partitions if each < start.partition_count]
            if original:
                lookups.append(new_partition_offsets.look_up(self._group.client, original, start.time))
        for offsets in (yield lookups):
            found.update(offsets)
        return found

    @gen.coroutine
    def _read_group_starts(self, tps: list[TP]) -> Any:
        """Fetch the commits of the topics' other partitions. Return {topic: the error that hid one of them}."""
        uncommitted = set(tps)
        others: list[TP] = []
        for topic in by_topic(tps):
            if topic not in self._group_starts:
                others += [(topic, each) for each in self._group.client.cluster.topics.get(topic, ())]
        errors: dict[str, KielError] = {}
        for some in chunks([tp for tp in others if tp not in uncommitted], PARTITIONS_PER_REQUEST):
            fetched = yield self._group.offsets.fetcher.fetch_once(some, for_metadata=True)
            yield futures.in_slices(self._note_commits(fetched, errors))
        return errors

    def _note_commits(self, fetched: Fetched, errors: dict[str, KielError]) -> Iterator[None]:
        for (topic, _), result in fetched.items():
            if isinstance(result, Committed):
                self.note_commit(topic, result.metadata)
            elif isinstance(result, KielError):
                errors[topic] = result
            yield None
