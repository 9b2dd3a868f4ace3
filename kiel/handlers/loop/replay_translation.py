"""Applies the application's seeks and commits at a replayed record's offset to the replay partition."""

from kiel.handlers.loop.replayed_offsets import of_running_call
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.handlers.loop.replay_partitions import ReplayPartitions
lazy from kiel.type_aliases import TP


def seek_replay(replays: ReplayPartitions, partition: int, offset: int) -> bool:
    """Apply a handler's seek to or past its replayed record, and return True. It must not move the source."""
    ends = _offsets_of_caller(replays)
    if (partition, offset) in ends:
        target = ends[partition, offset]
    elif (partition, offset + 1) in ends:
        target = ends[partition, offset + 1] - 1
    else:
        return False
    assert replays.reader is not None
    replays.reader.seek(replays.name, partition, target)
    return True


def translate(replays: ReplayPartitions, offsets: dict[TP, int]) -> dict[TP, int]:
    """Replace each of the application's explicit offsets that follows a replayed record."""
    if replays.reader is None:
        return offsets
    if replays.running_batch is not None:
        replays.remember_batch()
    own = _offsets_of_caller(replays)
    result = dict(offsets)
    for (topic, partition), offset in offsets.items():
        if topic != replays.topic:
            continue
        tp = replays.name, partition
        end = own.get((partition, offset)) or replays.replayed.find(partition, offset, replays.stored(tp))
        if end is None:
            continue
        may_be_live = _may_be_live(replays, (topic, partition), offset)
        if not may_be_live:
            del result[topic, partition]
        is_finished = (partition, offset) in own or end <= _acknowledged_offset(replays.reading, tp)
        if tp in replays.sources and (is_finished or not may_be_live):
            result[tp] = end
    return result


def _offsets_of_caller(replays: ReplayPartitions) -> dict[tuple[int, int], int]:
    """Return ``of_running_call`` if the handler of replayed Records is calling."""
    loop = replays.loop
    if loop is not None and loop.options.wants_records and loop.batch.is_running and loop.calls.has_started_caller:
        return of_running_call(loop.batch)
    return {}


def _may_be_live(replays: ReplayPartitions, tp: TP, offset: int) -> bool:
    """Whether the offset can also follow a live record: the last one, or one that is read again after a reset."""
    if offset in (_acknowledged_offset(replays.assignment, tp), replays.stored(tp)):
        return True
    reader = replays.assignment.reader(tp)
    if replays.running_batch is not None or reader is None or reader.position is None:
        return False
    return replays.stored(tp) < offset <= reader.position


def _acknowledged_offset(assignment: Assignment, tp: TP) -> int:
    return assignment.batches.acknowledged.get(tp[0], {}).get(tp[1], -1)
