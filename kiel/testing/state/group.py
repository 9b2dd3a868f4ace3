"""What groups of every protocol share: committed offsets, and the interface that offset and admin APIs use.

A group protocol is a subclass with its own membership state machine, plus a module in ``apis`` for its requests.
"""

from collections.abc import Iterable
from typing import Any

from kiel.testing.state.errors import codes
lazy from kiel.type_aliases import TP

type Offsets = dict[TP, tuple[int, str, int]]  # offset, metadata, leader epoch


class CoordinatedGroup:
    # As in ListGroups
    group_type = ""
    protocol_type = ""

    def __init__(self) -> None:
        self.members: dict[str, Any] = {}
        self.offsets: dict[TP, tuple[int, str]] = {}  # offset and metadata
        self.epochs: dict[TP, int] = {}  # the leader epoch of each committed offset
        self.pending_offsets: dict[int, Offsets] = {}  # of open transactions, by producer id

    @property
    def state_name(self) -> str:
        """Kafka's name for the group's state."""
        raise NotImplementedError

    def commit_error(self, member_id: str, generation: int, instance_id: str | None, transactional: bool) -> int:
        """Return the error code for a commit by this member, or 0."""
        raise NotImplementedError

    def is_stale(self, member_id: str, epoch: int, partitions: Iterable[tuple[bytes, int]]) -> bool:
        """Whether a member epoch is invalid for a commit of these (topic id, partition) pairs."""
        return False

    def static_member(self, instance_id: str | None) -> str:
        """Return the member id that holds a group instance id, or an empty string."""
        holders = (key for key, member in self.members.items() if member.instance_id == instance_id)
        return "" if instance_id is None else next(holders, "")

    def is_subscribed(self, topic: str) -> bool:
        raise NotImplementedError

    def remove(self, member_id: str) -> None:
        """Remove a member, if present, and reassign its partitions."""
        raise NotImplementedError

    def on_leader_change(self, tp: TP) -> None:
        """Drop any state that lives in the partition's leader."""

    def leave(self, member_id: str, instance_id: str | None) -> int:
        """Apply LeaveGroup, which administrators send to groups of any protocol. Return the error code."""
        member_id = member_id or self.static_member(instance_id)
        code = 0 if member_id in self.members else codes.UNKNOWN_MEMBER_ID
        self.remove(member_id)
        return code

    def commit(self, offsets: Offsets) -> None:
        """Commit outside a transaction. This supersedes earlier commits of transactions that are still open."""
        for tp in offsets:
            self.delete_offset(tp)
        self._store(offsets)

    def end_transaction(self, producer_id: int, committed: bool) -> None:
        offsets = self.pending_offsets.pop(producer_id, {})
        if committed:
            self._store(offsets)

    def _store(self, offsets: Offsets) -> None:
        for tp, (offset, metadata, epoch) in offsets.items():
            self.offsets[tp] = (offset, metadata)
            self.epochs[tp] = epoch

    def is_pending(self, tp: TP) -> bool:
        return any(tp in offsets for offsets in self.pending_offsets.values())

    def delete_offset(self, tp: TP) -> None:
        self.offsets.pop(tp, None)
        self.epochs.pop(tp, None)
        for offsets in self.pending_offsets.values():
            offsets.pop(tp, None)
