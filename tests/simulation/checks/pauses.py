"""No handler runs in a paused group, and a reset during the pause replays exactly its range."""

import collections
import math

from tests.simulation.history import APPLIED, CLOSING, DISTURBED, FAULT, Violation

# A kind of Condition: from the return of pause_group() to the call of resume_group()
GROUP_PAUSED = "group paused"
# A kind of Condition, whose subject is a Replay: from the call of resume_group() until the group has caught up
REPLAYING = "replaying after a reset"
# Kinds of Condition, whose subject is a Handled: one call of a handler, and the instant at which it has succeeded
HANDLING = "handler running"
HANDLED = "record handled"
# A kind of Condition, whose subject is a process: the coordinator got its commit after it had closed the connection
ABANDONED_COMMIT = "abandoned commit received"

# The Records that the group must handle, and those before the new offsets
Replay = collections.namedtuple("Replay", "due passed")
Handled = collections.namedtuple("Handled", "process record_id")


def _periods(history, kind):
    return [each for each in history.conditions if each.kind == kind]


def _handled(history, start, end, exempt):
    during = [each for each in _periods(history, HANDLED) if start < each.start < end]
    return [each for each in during if each.subject.process not in exempt]


def _stragglers(history, pause):
    """Return the processes that a fault froze or stopped before the pause, and that may still have a batch."""
    return history.subjects(DISTURBED, -math.inf, pause.start) + history.subjects(CLOSING, -math.inf, pause.start)


def paused_group_handles_nothing(history):
    for pause in _periods(history, GROUP_PAUSED):
        yield APPLIED
        stragglers = _stragglers(history, pause)
        for call in _periods(history, HANDLING):
            process, record_id = call.subject
            if call.start < pause.end and pause.start < call.end and process not in stragglers:
                text = f"{process} handled r{record_id} from {call.start:.3f} to {call.end:.3f}"
                yield Violation("handler running during a pause", f"{text}; paused at {pause.start:.3f}")


def reset_replays_exactly_its_range(history):
    """A fault after the pause may repeat a record of the range, as it may any other.

    During the pause, only the last commit of a process that has crashed or had no time to close is exempt.
    Manual: "A commit that the network delays until its partition has a new owner can move the committed offset back".
    """
    for pause, period in zip(_periods(history, GROUP_PAUSED), _periods(history, REPLAYING)):
        senders = history.subjects(ABANDONED_COMMIT, pause.start, period.end)
        if set(senders).intersection(history.subjects(DISTURBED, -math.inf, period.end)):
            continue
        yield APPLIED
        replay = period.subject
        counts = collections.Counter(each.subject.record_id for each in _handled(history, period.start, period.end, ()))
        certain = _handled(history, period.start, period.end, _stragglers(history, pause))
        certain_counts = collections.Counter(each.subject.record_id for each in certain)
        may_repeat = any(history.subjects(kind, period.start, period.end) for kind in (DISTURBED, FAULT))
        may_repeat |= any(period.start <= each.start <= period.end for each in _periods(history, CLOSING))
        for record in replay.due:
            if not counts[record.id]:
                yield Violation("record not replayed after a reset", _name(record, period))
            elif certain_counts[record.id] > 1 and not may_repeat:
                yield Violation("record replayed twice after a reset", _name(record, period))
        for record in replay.passed:
            if certain_counts[record.id]:
                yield Violation("record before a reset's offset handled", _name(record, period))


def _name(record, period):
    return f"r{record.id} at {record.topic}[{record.partition}] offset {record.offset}, after {period.start:.3f}"


CHECKS = (paused_group_handles_nothing, reset_replays_exactly_its_range)
