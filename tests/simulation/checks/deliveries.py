"""A consumer delivers exactly the records at its position, and only while it may: docs/consuming.rst."""

import collections
import math

from tests.simulation import consumer_events as events
from tests.simulation.checks.commits import IMMEDIATE_SECONDS, is_undisturbed
from tests.simulation.checks.partition_history import BEGINNING, partitions
from tests.simulation.history import ABORTED, APPLIED, LATE_HEARTBEAT_JOIN, REMOVED, STALE_SESSION, Violation

_COMMITS = (events.STORED, events.STORED_LATE, events.SAVED)


class _Reader:
    """One process's model of a partition. ``positions`` has several while the events leave the position uncertain."""

    def __init__(self, partition):
        self.positions = set()
        self.is_starting = False
        # Whether another process has been granted the partition since this one's last start
        self.is_replaced = False
        self._partition = partition
        # Manual: "A pending call still returns the records that it has already taken".
        self._sought_at = -math.inf
        self._before_seek = set()
        # The positions that a pending offset reset may move it to
        self.resets = set()
        # {record id: whether it certainly moved the position}, since the last start or seek
        self._delivered = {}

    def expected(self, event):
        """Return the positions that the event may follow."""
        is_pending = event.kind == events.DELIVERED and event.since <= self._sought_at
        return self.positions | self.resets | (self._before_seek if is_pending else set())

    def start(self, committed):
        # An offset that was loaded for one assignment never applies to a later one.
        self.positions = committed | (self.positions if self.is_starting and not self.is_replaced else set())
        self.is_starting = True
        self.is_replaced = False
        self._delivered = {}

    def seek(self, event):
        self._before_seek = self._before_seek | self.positions | self.resets
        self._sought_at = event.time
        self.resets = set()
        self._delivered = {}
        self.positions = self._partition.positions_at(event.offset)
        self.is_starting = False

    def deliver(self, event):
        record_id = event.record_id
        is_next = self._partition.is_next
        if event.since <= self._sought_at and any(is_next(record_id, each) for each in self._before_seek):
            self._before_seek.add(record_id)
            if any(is_next(record_id, each) for each in self.positions | self.resets):
                self.positions = self.positions | {record_id}
                self._delivered[record_id] = False
        else:
            self.positions = {record_id}
            self.resets = {each for each in self.resets if self._partition.precedes(record_id, each)}
            self.is_starting = False
            self._before_seek = set()
            self._delivered[record_id] = True

    def give_back(self, record_id):
        if record_id in self._delivered:
            kept = set() if self._delivered[record_id] else self.positions
            self.positions = kept | {self._partition.previous[record_id]}


def _follow_positions(history, partition):
    """Yield each event with its process's possible positions just before it."""
    readers = collections.defaultdict(lambda: _Reader(partition))
    committed = {BEGINNING} if history.starts_at_beginning else set()
    for event in partition.events:
        reader = readers[event.process]
        yield event, reader.expected(event)
        if event.kind in _COMMITS:
            committed = partition.positions_at(event.offset)
            for each in readers.values():
                # A member that was removed without noticing may even load its successor's offset.
                if each.is_starting:
                    each.positions = each.positions | committed
        elif event.kind == events.GRANTED:
            for process, each in readers.items():
                each.is_replaced |= process != event.process
        elif event.kind == events.STARTED:
            reader.start(committed)
        elif event.kind == events.RESET:
            reader.resets |= partition.positions_at(event.offset)
        elif event.kind == events.SOUGHT:
            reader.seek(event)
        elif event.kind == events.DELIVERED and event.record_id in partition.offsets:
            reader.deliver(event)
        elif event.kind == events.GIVEN_BACK:
            reader.give_back(event.record_id)


def _describe(partition, event):
    return (
        f"{event.process} received r{event.record_id} from {partition.name} offset {event.offset} at {event.time:.3f}"
    )


def deliveries_follow_the_position(history):
    """A partition starts at a committed offset. Only a delivery, a seek or give_back() moves it. No fault is exempt."""
    for partition in partitions(history):
        for event, positions in _follow_positions(history, partition):
            if event.kind != events.DELIVERED:
                continue
            yield APPLIED
            if partition.offsets.get(event.record_id) != event.offset:
                yield Violation("uncommitted record delivered", _describe(partition, event))
            elif not any(partition.is_next(event.record_id, position) for position in positions):
                is_repeated = any(partition.precedes(event.record_id, position) for position in positions)
                text = f"{_describe(partition, event)}, with its position after {sorted(positions)}"
                yield Violation("record repeated" if is_repeated else "record skipped", text)


def _highest_jump(partition):
    return max([0] + [event.offset for event in partition.events if event.kind in (events.SOUGHT, events.RESET)])


def invalid_records_are_reported(history):
    """Unless on_error is "skip", a consumer passes an invalid record only after the application has received it."""
    for partition in partitions(history) if history.settings.consumer.get("on_error") != "skip" else ():
        reported = {event.record_id for event in partition.events if event.kind == events.REPORTED}
        jumped_to = _highest_jump(partition)
        for entry in partition.entries:
            if entry.record_id in history.invalid_records and entry.offset >= jumped_to and entry.state != ABORTED:
                yield APPLIED
                if entry.record_id not in reported:
                    yield Violation("invalid record not reported", f"r{entry.record_id} from {partition.name}")


def every_record_is_acknowledged(history):
    """A seek or an offset reset may skip records. start_positions.py limits what "latest" skips.

    Manual: "skips its existing records".
    Manual: "No client can prevent retention or an unclean leader election from deleting records".
    """
    for partition in partitions(history):
        acknowledged = {event.record_id for event in partition.events if event.kind == events.ACKNOWLEDGED}
        sought = _highest_jump(partition)
        for record_id in sorted(partition.retained):
            if partition.offsets[record_id] >= sought:
                yield APPLIED
                if record_id not in acknowledged:
                    yield Violation("record not handled", f"nobody acknowledged r{record_id} from {partition.name}")


def paused_partitions_deliver_nothing(history):
    """Manual: "A pending call still returns the records that it has already taken".

    The application cannot see the calls of consume_until_closed().
    Manual: "A batch that is still being deserialized, as in on_error, may keep the records that it already has".
    """
    for partition in partitions(history):
        pauses = {}
        for event in partition.events:
            if event.kind == events.PAUSED:
                pauses[event.process] = event
                yield APPLIED
            elif event.kind == events.RESUMED:
                del pauses[event.process]
            elif event.kind == events.DELIVERED and event.process in pauses:
                pause = pauses[event.process]
                was_being_deserialized = pause.batch is not None and event.batch == pause.batch
                if event.since > pause.time and not was_being_deserialized:
                    yield Violation("paused partition delivered", _describe(partition, event))


def bounded_reads_end_at_their_offsets(history):
    """A bounded loop delivers every record before its end, unless log truncation removes some meanwhile.

    Manual: "An out-of-range position or log truncation is handled as in any other read".
    """
    for partition in partitions(history):
        limits = {}
        for event, positions in _follow_positions(history, partition):
            if event.kind == events.BOUNDED:
                limits[event.process] = event.offset
            elif event.kind == events.DELIVERED and limits.get(event.process) is not None:
                if event.offset >= limits[event.process]:
                    yield Violation("bounded read passed its end", _describe(partition, event))
            elif event.kind == events.REACHED and not partition.was_truncated(event.since, event.time):
                yield APPLIED
                version = sum(each.time < event.time for each in partition.truncations)
                wanted = partition.records_before(event.offset)[version][-1:]
                if wanted and not any(partition.precedes(wanted[0], position) for position in positions):
                    text = f"{event.process} did not receive r{wanted[0]} from {partition.name} by {event.time:.3f}"
                    yield Violation("bounded read ended early", text)


def only_the_owner_delivers(history):
    """No call that begins after the coordinator has reassigned a partition returns its records.

    A member that an operator removes may deliver until its session would have expired.
    Manual: "Partitions are lost only when the coordinator reports an unknown member or an outdated generation".
    So may one whose KIP-848 join arrives late: "the coordinator may reassign the member's partitions without waiting".
    Manual: "An isolated coordinator accepts heartbeats".
    """
    exempt = (REMOVED, LATE_HEARTBEAT_JOIN, STALE_SESSION)
    session_seconds = history.settings.consumer["session_timeout_ms"] / 1000
    for partition in partitions(history):
        replaced_at = {}
        for event in partition.events:
            if event.kind == events.GRANTED:
                replaced_at = {process: min(time, event.time) for process, time in replaced_at.items()}
                replaced_at[event.process] = math.inf
                if len(replaced_at) > 1:
                    yield APPLIED
            elif event.kind == events.DELIVERED and event.since > replaced_at.get(event.process, math.inf):
                period = event.since - session_seconds, event.time
                if any(event.process in history.subjects(kind, *period) for kind in exempt):
                    continue
                text = f"{_describe(partition, event)}, which was reassigned at {replaced_at[event.process]:.3f}"
                yield Violation("former owner delivered", text)


def withdrawn_partitions_deliver_nothing(history):
    """A member stops at once, although nobody else gets the partition until it has revoked that."""
    for partition in partitions(history):
        withdrawn_at = {}
        for event in partition.events:
            if event.kind == events.WITHDRAWN:
                withdrawn_at[event.process] = event.time
                yield APPLIED
            elif event.kind == events.GRANTED:
                withdrawn_at.pop(event.process, None)
            elif event.kind == events.DELIVERED and event.process in withdrawn_at:
                since = withdrawn_at[event.process]
                if event.since > since + IMMEDIATE_SECONDS and is_undisturbed(
                    history, event.process, since, event.time
                ):
                    yield Violation("withdrawn partition delivered", _describe(partition, event))


CHECKS = (
    withdrawn_partitions_deliver_nothing,
    deliveries_follow_the_position,
    every_record_is_acknowledged,
    invalid_records_are_reported,
    paused_partitions_deliver_nothing,
    bounded_reads_end_at_their_offsets,
    only_the_owner_delivers,
)
