"""Keeps a subclass from committing after its ZooKeeper session may have ended.

Kafka does not know such a member, and would let it overwrite a reset or the next owner's commit.
"""

from typing import Any

from tornado import gen

from kiel.runtime import clock, escaping
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
lazy from kiel.cluster.coordinator_router import MayCommit
lazy from kiel.zookeeper.allocator import PartitionAllocator

log = escaping.logger(__name__)

DROPPED = (
    "group %s: dropping an offset commit, because this member's ZooKeeper session may have ended; records may be "
    "redelivered"
)


class CommitFence:
    def __init__(self, allocator: PartitionAllocator) -> None:
        self._group = allocator.group_name
        self._link = allocator.link
        self._warnings = LogOnce(log, INTERVAL_SECONDS)

    def begin(self) -> MayCommit:
        """Return the check for each attempt of a commit that the subclass has just made."""
        session_id = self._link.session.session_id
        return lambda: self._may_commit(session_id)

    @gen.coroutine
    def _may_commit(self, session_id: int | None) -> Any:
        """Wait for a confirmation while ZooKeeper is connected: the session survives a blocked event loop."""
        link = self._link
        while link.session_id == session_id:
            if link.session.is_certain(clock.now()):
                return True
            if not link.has_session:
                break
            yield link.next_change()
        self._warnings.warning(DROPPED, self._group)
        return False
