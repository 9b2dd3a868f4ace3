"""process() commits only finished records, and repeats none: docs/processing.rst and docs/transactions.rst."""

import base64
import collections
import itertools
import math
import zlib

from kiel.protocol.records import varints
from tests.simulation import request_trace
from tests.simulation.checks.exemptions import is_disturbed
from tests.simulation.history import APPLIED, COMMITTED, SUCCEEDED, Violation, format_ids

METADATA_PREFIX = "kiel1:"

# A job in the input or a retry topic, from which the group can read it since `time`
Copy = collections.namedtuple("Copy", "time topic partition offset")


def finished_ranges(metadata):
    """Return the ranges of offsets that commit metadata lists as finished, as the oldest members read them."""
    if not metadata.startswith(METADATA_PREFIX):
        return []
    data = zlib.decompress(base64.b64decode(metadata[len(METADATA_PREFIX) :]))
    numbers = []
    position = 0
    while position < len(data):
        number, position = varints.decode_raw(data, position, varints.INT64_BYTES)
        numbers.append(number)
    offset, _, count, *rest = numbers
    bounds = list(itertools.accumulate([offset, *rest[:count]]))
    return [range(first, stop) for first, stop in zip(bounds[1::2], bounds[2::2])]


def committed_writes(history):
    """Yield (job id, Request, Copy) for each committed output, retry record and dead letter."""
    states = {(log.topic, log.partition, each.offset): each.state for log in history.written for each in log.entries}
    seen = set()
    for request, batch in sorted(request_trace.batches(history), key=lambda each: each[0].handled_at):
        for offset, job_id in enumerate(batch.record_ids, batch.offset) if batch.offset is not None else ():
            position = batch.topic, batch.partition, offset
            if states.get(position) == COMMITTED and position not in seen:
                seen.add(position)
                yield job_id, request, Copy(request.handled_at, *position)


def is_retry_topic(topic):
    return topic.startswith("retry.")


def skipped(history):
    """Return {job id: when `on_failure` first skipped it}."""
    return {each.record_id: each.time for each in reversed(history.routings) if each.kind == "skipped"}


def _is_transactional(history):
    return any(call.options["transactional_id"] for call in history.calls)


def _copies(history):
    """Return {job id: [Copy]}, starting with the input record."""
    copies = {
        entry.record_id: [Copy(history.jobs[entry.record_id].produced_at, log.topic, log.partition, entry.offset)]
        for log in history.logs
        for entry in log.entries
        if entry.record_id in history.jobs
    }
    for job_id, _, copy in committed_writes(history):
        if is_retry_topic(copy.topic):
            copies[job_id].append(copy)
    return copies


def _finish_times(history):
    """Return {job id: time}. With transactions, only a committed output or dead letter finishes a job."""
    ends = [(job_id, copy.time) for job_id, _, copy in committed_writes(history) if not is_retry_topic(copy.topic)]
    ends += skipped(history).items()
    for call in () if _is_transactional(history) else history.calls:
        ends += [(job_id, call.ended_at) for job_id in call.record_ids if call.outcome == SUCCEEDED]
    return dict(sorted(ends, key=lambda each: -each[1]))


def _group_states(history):
    """Yield (the last Commit, a function of a Copy that returns whether the group skips it) after each request."""
    committed = {}

    def is_passed(copy):
        offset, ranges = committed.get((copy.topic, copy.partition), (0, ()))
        return copy.offset < offset or any(copy.offset in each for each in ranges)

    for _, commits in itertools.groupby(history.group_commits, lambda each: each.time):
        for commit in commits:
            committed[commit.topic, commit.partition] = commit.offset, finished_ranges(commit.metadata)
        yield commit, is_passed


def commits_keep_unfinished_jobs(history):
    """If every member crashed right after a commit, the group would still read each unfinished job from some topic."""
    if not history.jobs:
        return
    finished_at = _finish_times(history)
    unfinished = _copies(history)
    for commit, is_passed in _group_states(history):
        yield APPLIED
        unfinished = {key: each for key, each in unfinished.items() if finished_at.get(key, math.inf) > commit.time}
        for job_id, copies in list(unfinished.items()):
            if is_passed(copies[0]) and all(is_passed(copy) or copy.time > commit.time for copy in copies):
                del unfinished[job_id]
                yield Violation("unfinished job committed", f"{commit.process} passed r{job_id} at {commit.time:.3f}")


def results_commit_with_their_jobs(history):
    """If every member crashed right after a transaction, the group would read none of the jobs with a result in it."""
    if not _is_transactional(history):
        return
    ends = [each for each in history.requests if each.api == "end_txn" and each.error is None]
    results = collections.defaultdict(list)
    for job_id, request, copy in committed_writes(history):
        own = (each.handled_at for each in ends if each.process == request.process and each.handled_at >= copy.time)
        if not is_retry_topic(copy.topic):
            results[min(own, default=math.inf)].append(job_id)
    copies = _copies(history)
    for commit, is_passed in _group_states(history):
        for job_id in results.pop(commit.time, ()):
            yield APPLIED
            if not all(map(is_passed, copies[job_id])):
                yield Violation("result committed without its offset", f"r{job_id} at {commit.time:.3f}")
    for time, job_ids in results.items():
        yield Violation("result committed without its offset", f"{format_ids(job_ids)} at {time:.3f}")


def commits_move_forward(history):
    """Only an OffsetCommit that timed out can arrive after a newer one.

    Manual: "Kafka accepts a delayed commit request that arrives after its retry and a newer commit".
    """
    offsets = {}
    for commit in history.group_commits:
        previous = offsets.get((commit.topic, commit.partition))
        offsets[commit.topic, commit.partition] = commit.offset
        if previous is not None and not (commit.is_late and not _is_transactional(history)):
            yield APPLIED
            if commit.offset < previous:
                text = f"{commit.process} moved {commit.topic}[{commit.partition}] from {previous} to {commit.offset}"
                yield Violation("commit moved back", f"{text} at {commit.time:.3f}")


def jobs_have_one_result(history):
    """With transactions, each job has either one committed output or one dead letter."""
    if history.jobs and _is_transactional(history):
        yield APPLIED
        results = [log.entries for log in history.written if not is_retry_topic(log.topic)]
        counts = collections.Counter(each.record_id for each in itertools.chain(*results) if each.state == COMMITTED)
        for job_id in history.jobs:
            if counts[job_id] > 1 or not (counts[job_id] or job_id in skipped(history)):
                kind = "output duplicated" if counts[job_id] else "output lost"
                yield Violation(kind, f"r{job_id} has {counts[job_id]} committed results")


def finished_jobs_are_not_repeated(history):
    """A job that succeeded runs again only if a fault kept its member from committing it, or left a second copy."""
    copies = _copies(history)
    first_calls = {}
    successes = {}
    for call in history.calls:
        for job_id in call.record_ids:
            first = first_calls.setdefault(job_id, call)
            success = successes.pop(job_id, None)
            if call.outcome == SUCCEEDED:
                successes[job_id] = call
            if success is not None and not _may_repeat(history, job_id, copies[job_id], first, success, call):
                text = f"{call.process} ran r{job_id} at {call.began_at:.3f}, which {success.process} had finished"
                yield Violation("finished job repeated", text)
    # The check judges a member that handed over its partitions without a fault.
    for before, after in zip(history.calls, history.calls[1:]):
        if (before.process, before.assignment) != (after.process, after.assignment):
            if not is_disturbed(history, before.process, before.began_at, after.began_at):
                yield APPLIED


def _is_fenced_by_successor(history, process):
    """Whether it still used its transactional id after another process had connected with it.

    Manual: "Connecting fences the previous producer with the same ``transactional_id``".
    """
    own = [each for each in history.requests if each.process == process and each.transactional_id]
    return bool(own) and any(
        (each.api, each.transactional_id) == ("init_producer_id", own[0].transactional_id)
        and own[0].handled_at < each.handled_at <= own[-1].handled_at
        for each in history.requests
        if each.process != process
    )


def _may_repeat(history, job_id, copies, first, success, repeat):
    """Manual: "The records since its last commit are redelivered".
    Manual: "A fault can leave two copies of a record in the retry topics".
    """
    if _is_fenced_by_successor(history, success.process):
        return True
    if len(copies) == 1:
        return is_disturbed(history, success.process, success.ended_at, repeat.began_at)
    writers = {request.process for each, request, _ in committed_writes(history) if each == job_id}
    start = min(first.began_at, copies[1].time)
    return any(is_disturbed(history, each, start, repeat.began_at) for each in writers | {success.process})


CHECKS = (
    commits_keep_unfinished_jobs,
    results_commit_with_their_jobs,
    commits_move_forward,
    jobs_have_one_result,
    finished_jobs_are_not_repeated,
)
