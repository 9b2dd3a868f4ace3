"""A share group (KIP-932): its members, and the delivery state of each record."""

from collections.abc import Iterable

from kiel.testing.state.errors import ApiError, codes
from kiel.testing.state.group import CoordinatedGroup
lazy from kiel.protocol.share_acknowledge import AcknowledgementBatch
lazy from kiel.protocol.share_group_heartbeat import ShareGroupHeartbeatRequest
lazy from kiel.testing.state.cluster import ClusterState
lazy from kiel.type_aliases import TP

RELEASE = 2
RENEW = 4


class ShareGroupMember:
    def __init__(self, client_id: str) -> None:
        self.client_id = client_id
        self.epoch = 0
        self.previous_epoch = 0
        self.topics: list[str] = []
        self.assignment: dict[bytes, list[int]] | None = None  # {topic id: partitions}


class ShareGroup(CoordinatedGroup):
    """Every member is assigned all partitions of its topics."""

    group_type = "share"
    protocol_type = "share"

    def __init__(self, cluster: ClusterState, name: str) -> None:
        super().__init__()
        self.members: dict[str, ShareGroupMember] = {}
        self.cluster = cluster
        self._name = name
        self.epoch = 0
        self.partitions: dict[TP, DeliveryWindow] = {}

    def config(self, name: str) -> str:
        return str(self.cluster.group_config(self._name, name))

    @property
    def state_name(self) -> str:
        return "Stable" if self.members else "Empty"

    def commit_error(self, member_id: str, generation: int, instance_id: str | None, transactional: bool) -> int:
        return codes.GROUP_ID_NOT_FOUND

    def is_subscribed(self, topic: str) -> bool:
        return any(topic in member.topics for member in self.members.values())

    def leave(self, member_id: str, instance_id: str | None) -> int:
        """LeaveGroup does not apply to share groups."""
        return codes.UNKNOWN_MEMBER_ID

    def remove(self, member_id: str) -> None:
        self.cluster.timers.cancel(self.members.pop(member_id, None))

    def heartbeat(
        self, request: ShareGroupHeartbeatRequest, client_id: str
    ) -> tuple[int, dict[bytes, list[int]] | None]:
        """Return the member epoch, and the assignment or None if the member knows it."""
        member_id = request.member_id
        cluster = self.cluster
        if request.member_epoch == 0:
            self.members.setdefault(member_id, ShareGroupMember(client_id))
        member = self.members.get(member_id)
        if member is None:
            raise ApiError(codes.UNKNOWN_MEMBER_ID)
        if request.member_epoch < 0:
            self.remove(member_id)
            return request.member_epoch, None
        if request.member_epoch not in (0, member.epoch, member.previous_epoch):
            raise ApiError(codes.FENCED_MEMBER_EPOCH)
        cluster.timers.start(member, int(self.config("share.session.timeout.ms")), lambda: self.remove(member_id))
        member.topics = request.subscribed_topic_names or member.topics
        existing = [topic for topic in member.topics if topic in cluster.topics]
        assignment = {cluster.topic_id(topic): sorted(cluster.topics[topic]) for topic in existing}
        if assignment != member.assignment:
            self.epoch += 1
            member.previous_epoch = member.epoch
            member.epoch = self.epoch
            member.assignment = assignment
        elif request.subscribed_topic_names is None:
            return member.epoch, None
        return member.epoch, assignment

    def window(self, tp: TP) -> DeliveryWindow:
        """Return a partition's state. The first fetch fixes its start offset."""
        if tp not in self.partitions:
            log = self.cluster.log(*tp)
            self.reset(tp, log.start if self.config("share.auto.offset.reset") == "earliest" else log.end)
        return self.partitions[tp]

    def reset(self, tp: TP, offset: int) -> None:
        self.delete_offset(tp)
        self.partitions[tp] = DeliveryWindow(self, tp, offset)

    def on_leader_change(self, tp: TP) -> None:
        if tp in self.partitions:
            self.partitions[tp].release()

    def delete_offset(self, tp: TP) -> None:
        if tp in self.partitions:
            self.partitions.pop(tp).release()
        super().delete_offset(tp)


class RecordLock:
    def __init__(self, member_id: str, offsets: Iterable[int]) -> None:
        self.member_id = member_id
        self.offsets = set(offsets)


class DeliveryWindow:
    """One partition's records from ``start``, the oldest that is not finished."""

    def __init__(self, group: ShareGroup, tp: TP, start: int) -> None:
        self._group = group
        self._tp = tp
        self._log = group.cluster.log(*tp)
        self.start = start
        self.delivery_counts: dict[int, int] = {}
        self._locks: dict[int, RecordLock] = {}
        self._finished: set[int] = set()
        self._advance()

    @property
    def lag(self) -> int:
        return int(max(0, self._log.end - self.start - len(self._finished)))

    def acquire(self, member_id: str, count: int, max_bytes: int) -> tuple[bytes, list[list[int]]]:
        """Lock up to `count` records. Return their batches, and [first, last, delivery count] ranges."""
        self._advance()
        read_committed = self._group.config("share.isolation.level") == "read_committed"
        window = int(self._group.config("share.partition.max.record.locks"))
        self._skip_gaps(window)
        end = min(self._log.visible_end(read_committed), self.start + window)
        free = [each for each in range(self.start, end) if each not in self._locks and each not in self._finished]
        if not free or count <= 0:
            return b"", []
        data, end = self._read(free[0], free[:count][-1] + 1, max_bytes)
        offsets = [each for each in free[:count] if each < end]
        if read_committed and self._log.aborted_between(free[0], end):
            visible = {record.offset for record in self._log.records("", 0, free[0], True, end)}
            self._finished.update(set(offsets) - visible)
            offsets = sorted(visible.intersection(offsets))
            self._advance()
        ranges: list[list[int]] = []
        for offset in offsets:
            deliveries = self.delivery_counts.get(offset, 0) + 1
            self.delivery_counts[offset] = deliveries
            if ranges and ranges[-1][1:] == [offset - 1, deliveries]:
                ranges[-1][1] = offset
            else:
                ranges.append([offset, offset, deliveries])
        self._lock(member_id, offsets)
        return data, ranges

    def _skip_gaps(self, window: int) -> None:
        """Finish the offsets in the window that compaction has removed, unless a member still holds them."""
        previous = -1
        while previous < self.start < self._log.cleaned_end:
            previous = self.start
            end = min(self.start + window, self._log.cleaned_end)
            self._finished.update(
                set(range(self.start, end)).difference(self._log.offsets(self.start, end), self._locks)
            )
            self._advance()

    def _read(self, offset: int, end: int, max_bytes: int) -> tuple[bytes, int]:
        """Return whole batches, at least one, and the offset after them."""
        data = bytearray()
        while offset < end and not (data and len(data) >= max_bytes):
            batch, following = self._log.read(offset, end, 0, True, False)
            data += batch
            offset = following if batch else end
        return bytes(data), offset

    def acknowledge(self, member_id: str, batches: list[AcknowledgementBatch]) -> None:
        """Apply all acknowledgements, or raise ApiError and apply none."""
        kinds: dict[int, int] = {}
        last: int = -1
        for batch in batches:
            types = batch.acknowledge_types
            size = batch.last_offset - batch.first_offset + 1
            is_ordered = last < batch.first_offset <= batch.last_offset < self._log.end
            if not (is_ordered and len(types) in (1, size) and all(0 <= each <= RENEW for each in types)):
                raise ApiError(codes.INVALID_REQUEST, "An acknowledgement batch is invalid or out of order.")
            last = batch.last_offset
            for offset in range(max(self.start, batch.first_offset), last + 1):
                kinds[offset] = types[(offset - batch.first_offset) % len(types)]
        if not all(offset in self._locks and self._locks[offset].member_id == member_id for offset in kinds):
            raise ApiError(codes.INVALID_RECORD_STATE, "This member does not hold the lock.")
        renewed = [offset for offset, kind in kinds.items() if kind == RENEW]
        if renewed and self._group.config("share.renew.acknowledge.enable") == "false":
            raise ApiError(codes.INVALID_RECORD_STATE, "The group does not allow renewals.")
        self._unlock(kinds)
        self._lock(member_id, renewed)

    def release(self, member_id: str | None = None) -> None:
        """Release a member's records, or all."""
        self._unlock({offset: RELEASE for offset, lock in self._locks.items() if member_id in (None, lock.member_id)})

    def _lock(self, member_id: str, offsets: list[int]) -> None:
        if offsets:
            lock = RecordLock(member_id, offsets)
            duration = int(self._group.config("share.record.lock.duration.ms"))
            self._locks.update(dict.fromkeys(offsets, lock))
            self._group.cluster.timers.start(lock, duration, lambda: self._unlock(dict.fromkeys(lock.offsets, RELEASE)))

    def _unlock(self, kinds: dict[int, int]) -> None:
        limit = int(self._group.config("share.delivery.count.limit"))
        for offset, kind in kinds.items():
            lock = self._locks.pop(offset)
            lock.offsets.remove(offset)
            if not lock.offsets:
                self._group.cluster.timers.cancel(lock)
            if offset >= self.start and kind != RENEW and (kind != RELEASE or self.delivery_counts[offset] >= limit):
                self._finished.add(offset)
        self._advance()
        self._group.cluster.changed.notify_all()

    def _advance(self) -> None:
        while self.start in self._finished or self.start < self._log.start:
            self._finished.discard(self.start)
            self.delivery_counts.pop(self.start, None)
            self.start += 1
        self._group.offsets[self._tp] = self.start, ""
