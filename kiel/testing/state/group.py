"""What groups of every protocol share: committed offsets, and the interface that offset and admin APIs use.

A group protocol is a subclass with its own membership state machine, plus a module in ``apis`` for its requests.
"""

from kiel.testing.state.errors import codes

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Iterable, Optional, Tuple  # noqa: F401

    from kiel.type_aliases import TP  # noqa: F401

    Offsets = Dict[TP, Tuple[int, str, int]]  # offset, metadata, leader epoch


class CoordinatedGroup(object):
    # As in ListGroups
    group_type = ""
    protocol_type = ""

    def __init__(self):
        # type: () -> None
        self.members = {}  # type: Dict[str, Any]
        self.offsets = {}  # type: Dict[TP, Tuple[int, str]]  # offset and metadata
        self.epochs = {}  # type: Dict[TP, int]  # the leader epoch of each committed offset
        self.pending_offsets = {}  # type: Dict[int, Offsets]  # of open transactions, by producer id

    @property
    def state_name(self):
        # type: () -> str
        """Kafka's name for the group's state."""
        raise NotImplementedError

    def commit_error(self, member_id, generation, instance_id, transactional):
        # type: (str, int, Optional[str], bool) -> int
        """Return the error code for a commit by this member, or 0."""
        raise NotImplementedError

    def is_stale(self, member_id, epoch, partitions):
        # type: (str, int, Iterable[Tuple[bytes, int]]) -> bool
        """Whether a member epoch is invalid for a commit of these (topic id, partition) pairs."""
        return False

    def static_member(self, instance_id):
        # type: (Optional[str]) -> str
        """Return the member id that holds a group instance id, or an empty string."""
        holders = (key for key, member in self.members.items() if member.instance_id == instance_id)
        return "" if instance_id is None else next(holders, "")

    def is_subscribed(self, topic):
        # type: (str) -> bool
        raise NotImplementedError

    def remove(self, member_id):
        # type: (str) -> None
        """Remove a member, if present, and reassign its partitions."""
        raise NotImplementedError

    def on_leader_change(self, tp):
        # type: (TP) -> None
        """Drop any state that lives in the partition's leader."""

    def leave(self, member_id, instance_id):
        # type: (str, Optional[str]) -> int
        """Apply LeaveGroup, which administrators send to groups of any protocol. Return the error code."""
        member_id = member_id or self.static_member(instance_id)
        code = 0 if member_id in self.members else codes.UNKNOWN_MEMBER_ID
        self.remove(member_id)
        return code

    def commit(self, offsets):
        # type: (Offsets) -> None
        """Commit outside a transaction. This supersedes earlier commits of transactions that are still open."""
        for tp in offsets:
            self.delete_offset(tp)
        self._store(offsets)

    def end_transaction(self, producer_id, committed):
        # type: (int, bool) -> None
        offsets = self.pending_offsets.pop(producer_id, {})
        if committed:
            self._store(offsets)

    def _store(self, offsets):
        # type: (Offsets) -> None
        for tp, (offset, metadata, epoch) in offsets.items():
            self.offsets[tp] = (offset, metadata)
            self.epochs[tp] = epoch

    def is_pending(self, tp):
        # type: (TP) -> bool
        return any(tp in offsets for offsets in self.pending_offsets.values())

    def delete_offset(self, tp):
        # type: (TP) -> None
        self.offsets.pop(tp, None)
        self.epochs.pop(tp, None)
        for offsets in self.pending_offsets.values():
            offsets.pop(tp, None)
