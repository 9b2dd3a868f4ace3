"""Under consume_until_closed(), a bad record holds only its own partition, and a rate limit does not shrink batches.

A rejected record counts as handled only if its dead letter exists. Neither a slow dead letter nor a slow call that
cannot be cancelled repeats a call.
"""

import collections

from tests.simulation.history import APPLIED, Violation

# Kinds of Condition, whose subject is a LoopRun
BAD_RECORDS = "a loop has bad records"
REJECTIONS = "a loop has rejected records"  # its subject is a RejectingRun
RATE_LIMIT = "the sink of a loop has a rate limit"
SLOW_WORK = "a loop has slow dead letters and a slow call"  # `finished` includes the records that were rejected alone

# `records` are the topic's Records, `bad` has ids, and `finished` the ids that the handler has finished, in order.
LoopRun = collections.namedtuple("LoopRun", "process records bad finished")

# `dead_letters` has the ids in the group's dead-letter topic at the end, and `committed` those before its offsets.
RejectingRun = collections.namedtuple("RejectingRun", "process records rejected finished dead_letters committed")


def bad_record_holds_only_its_partition(history):
    yield from _check_finished(history, BAD_RECORDS, "bad record held healthy ones")


def loop_keeps_up_with_rate_limit(history):
    yield from _check_finished(history, RATE_LIMIT, "loop fell behind a rate-limited sink")


def slow_work_repeats_no_call(history):
    yield from _check_finished(history, SLOW_WORK, "slow work stopped a loop")


def rejected_records_have_dead_letters(history):
    for run in history.subjects(REJECTIONS, 0, history.now()):
        yield APPLIED
        handled = set(run.finished).union(run.dead_letters)
        for each in sorted(set(run.dead_letters).difference(run.rejected)):
            yield Violation("loop dead-lettered a healthy record", f"{run.process}: r{each}")
        for each in run.records:
            if each.id not in handled and each.id in run.committed:
                yield Violation("loop committed an unhandled record", f"{run.process}: r{each.id} has no dead letter")
            elif each.id not in run.committed:
                yield Violation("rejected record held its partition", f"{run.process}: r{each.id} is uncommitted")
                break


def _check_finished(history, condition, unfinished):
    for run in history.subjects(condition, 0, history.now()):
        for partition in sorted({each.partition for each in run.records}):
            yield APPLIED
            ids = [each.id for each in run.records if each.partition == partition]
            first_bad = next((index for index, each in enumerate(ids) if each in run.bad), len(ids))
            finished = [each for each in run.finished if each in ids]
            text = f"{run.process} finished {len(finished)} records of partition {partition}, and {first_bad} were due"
            if finished != ids[: len(finished)]:
                yield Violation("loop lost, repeated or reordered a record", text)
            elif len(finished) < first_bad:
                yield Violation(unfinished, text)


CHECKS = (
    bad_record_holds_only_its_partition,
    loop_keeps_up_with_rate_limit,
    slow_work_repeats_no_call,
    rejected_records_have_dead_letters,
)
