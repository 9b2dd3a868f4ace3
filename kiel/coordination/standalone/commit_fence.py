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
        # After a blocked event loop, the session has usually survived.
        yield self._link.doubts()
        session = self._link.session
        if session.session_id == session_id and session.is_certain(clock.now()):
            return True
        self._warnings.warning(DROPPED, self._group)
        return False
