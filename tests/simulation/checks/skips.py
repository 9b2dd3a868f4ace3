"""``kiel groups skip`` removes exactly the requested record from a consumer group's work."""

import collections

from tests.simulation.history import APPLIED, Violation

# A kind of Condition, whose subject is a SkipRun
SKIPS = "an operator skips records"

# `records` are the topic's Records. The others are sets of ids: those that are `invalid`, those that
# a member has `handled`, those that a command has `requested`, and those that it has `reported` as skipped.
# `locked` records are valid, but fail for a while with another class of error. `shown` is {id: the classes of error
# that the commands for its ranges have shown}.
SkipRun = collections.namedtuple("SkipRun", "records invalid handled requested reported locked shown")

LOCK_ERROR = "Locked"


def only_requested_records_are_skipped(history):
    """Manual: "A member skips a record only if its own latest attempt at that record failed".

    A range "skips only records that fail with the class of error that the command shows".
    """
    for run in history.subjects(SKIPS, 0, history.now()):
        for record in run.records:
            yield APPLIED
            name = f"r{record.id} at {record.topic}[{record.partition}] offset {record.offset}"
            may_be_missing = record.id in run.requested and record.id in run.invalid
            if record.id in run.locked and record.id in run.requested:
                was_shown = any(LOCK_ERROR in each for each in run.shown.get(record.id, ()))
                if record.id not in run.handled and not was_shown:
                    yield Violation("record skipped for an error that no command showed", name)
            elif record.id not in run.handled and not may_be_missing:
                yield Violation("record skipped without a request", name)
            elif record.id in run.reported and not may_be_missing:
                yield Violation("skip reported for a valid record", name)


CHECKS = (only_requested_records_are_skipped,)
