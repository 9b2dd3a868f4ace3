"""process() obeys its options, and keeps the records that it moves to other topics intact: docs/processing.rst."""

import collections
import math

from tests.simulation.checks.exemptions import faults_during, is_disturbed
from tests.simulation.checks.processing import CLOCK_SECONDS, consecutive_calls
from tests.simulation.checks.processing_commits import committed_writes, is_retry_topic
from tests.simulation.history import APPLIED, CLOCK_STEP, COMMITTED, DISTURBED, FAILED, PENDING, Violation

OUTPUT = "output"
# close() and a short max_poll_interval_ms limit the wait for handlers, but not to less than this.
MIN_DRAIN_SECONDS = 2


def _streams(history, call):
    """Return what the call's records must not share with a concurrent call."""
    jobs = [history.jobs[each] for each in call.record_ids]
    if call.options["ordering"] == "partition":
        return [job.partition for job in jobs]
    return [job.key for job in jobs if job.key is not None and call.options["ordering"] == "key"]


def calls_respect_their_limits(history):
    """``concurrency`` counts calls, a batch has at most ``batch_size`` records, and a key has one call at a time."""
    running = collections.defaultdict(list)
    for call in history.calls:
        yield APPLIED
        text = f"{call.process} started {call.record_ids} at {call.began_at:.3f}"
        others = [each for each in running[call.process] if each.stopped_at > call.began_at]
        running[call.process] = [*others, call]
        streams = _streams(history, call)
        if len(others) >= call.options["concurrency"]:
            yield Violation("concurrency exceeded", text)
        if any(set(streams).intersection(_streams(history, each)) for each in others):
            yield Violation("handlers of a key overlap", text)
        distinct = 1 if call.options["ordering"] == "partition" else len(streams)
        if len(call.record_ids) > (call.options["batch_size"] or 1) or len(set(streams)) != distinct:
            yield Violation("invalid batch", text)


def retries_wait_for_their_backoff(history):
    """A counted failure doubles the backoff, of which jitter takes away up to half. kiel.Retry sets a minimum.

    That minimum also applies to a last attempt, after which the record moves to a retry topic.

    Manual: "Failed records are retried one at a time, at most a second apart".
    Manual: "A fault can leave two copies of a record in the retry topics, and each has its own attempts".
    """
    moved = {job_id for job_id, _, _ in committed_writes(history)}
    for job_id, before, call in consecutive_calls(history):
        options = call.options
        if before.outcome != FAILED or len(before.record_ids) > 1 or call.attempt != before.attempt + 1:
            continue
        if job_id in moved and is_disturbed(history, call.process, history.jobs[job_id].produced_at, call.began_at):
            continue
        failures = (before.attempt - 1) % options["max_attempts"]
        is_last = failures + 1 == options["max_attempts"]
        if (before.retry_after_ms or not is_last) and not _has_other_options(history, job_id, call):
            yield APPLIED
            backoff_ms = 0 if is_last else min(options["backoff_max_ms"], options["backoff_ms"] * 2**failures) / 2
            if call.began_at - before.ended_at < max(backoff_ms, before.retry_after_ms) / 1000 - CLOCK_SECONDS:
                yield Violation("backoff shortened", f"r{job_id} was retried at {call.began_at:.3f}")


def _has_other_options(history, job_id, call):
    """Whether another process has counted attempts of the job, or a circuit breaker has returned some."""
    calls = [each for each in history.calls if job_id in each.record_ids and each.began_at <= call.began_at]
    has_outage = any(
        each.is_breaker_open for each in history.calls if calls[0].began_at <= each.began_at <= call.began_at
    )
    return has_outage or any(each.process != call.process or each.has_outage_error for each in calls)


def records_get_their_attempts(history):
    """Without faults, a record leaves its topic after exactly ``max_attempts`` failures, and waits for its delay.

    Manual: "If a batch fails, kiel retries it in halves until a bad record is alone".
    Manual: "A wall clock that is ahead can shorten a delay".
    """
    first_moves = {each.record_id: each for each in reversed(history.routings)}
    for job_id, routing in first_moves.items():
        job = history.jobs[job_id]
        calls = [each for each in history.calls if job_id in each.record_ids]
        earlier = [each for each in calls if each.began_at < routing.time]
        if not earlier or any(each.process != routing.process or each.is_permanent for each in earlier):
            continue
        if is_disturbed(history, routing.process, job.produced_at, routing.time):
            continue
        yield APPLIED
        options = earlier[0].options
        if len(earlier) < options["max_attempts"]:
            yield Violation("attempts skipped", f"r{job_id} was {routing.kind} after {len(earlier)} calls")
        # A batch's attempt number may be that of another record.
        attempts = [each.attempt for each in earlier if len(each.record_ids) == 1]
        if max(attempts, default=0) > options["max_attempts"] and not _is_follower(history, job_id, routing):
            yield Violation("attempts exceeded", f"r{job_id} was {routing.kind} after {len(earlier)} calls")
        for call in calls[len(earlier) : len(earlier) + 1] if routing.kind == "put_off" else ():
            waited_ms = 1000 * (call.began_at - earlier[-1].stopped_at + CLOCK_SECONDS)
            is_exempt = is_disturbed(history, routing.process, routing.time, call.began_at) or history.subjects(
                CLOCK_STEP, 0, call.began_at
            )
            if waited_ms < options["retry_later_ms"][0] and not is_exempt:
                yield Violation("retry delay shortened", f"r{job_id} returned at {call.began_at:.3f}")


def _is_follower(history, job_id, routing):
    """Whether the job had already followed its key to a retry topic, where it got further attempts."""
    copies = [copy for each, _, copy in committed_writes(history) if each == job_id]
    return len([each for each in copies if each.time <= routing.time]) > 1


def handlers_get_their_time(history):
    """kiel cancels a handler only after ``handler_timeout_ms`` or ``rebalance_drain_ms``, or when process() ends.

    Manual: "Cancelling its Future cancels the handlers".
    """
    for call in history.calls:
        if call.outcome != PENDING or call.stopped_at in (call.began_at, math.inf):
            continue
        period = call.began_at, call.stopped_at
        if call.options["on_failure"] == "raise" or faults_during(history, *period):
            continue
        if call.process not in history.subjects(DISTURBED, *period):
            yield APPLIED
            drain_seconds = min(call.options["drain_seconds"], MIN_DRAIN_SECONDS)
            if (
                call.stopped_at - call.began_at
                < min(call.options["handler_timeout_ms"] / 1000, drain_seconds) - CLOCK_SECONDS
            ):
                yield Violation("handler cancelled early", f"{call.record_ids} at {call.stopped_at:.3f}")


def _written(history):
    """Yield the Log, the Entry and the Job of each committed output, retry record and dead letter."""
    for log in history.written:
        for entry in (each for each in log.entries if each.state == COMMITTED):
            yield log, entry, history.jobs[entry.record_id]


def moved_records_are_intact(history):
    """Retry records and dead letters have the original's key, value and headers, and name its position."""
    inputs = {entry.record_id: entry for log in history.logs for entry in log.entries} if history.jobs else {}
    for log, entry, job in _written(history):
        if log.topic == OUTPUT:
            continue
        yield APPLIED
        original = inputs[job.id]
        headers = dict(entry.contents.headers)
        if is_retry_topic(log.topic):
            position = log.partition, int(headers["kiel.record.offset"])
        else:
            position = int(headers["__dlq.errors.partition"]), int(headers["__dlq.errors.offset"])
        kept = entry.contents._replace(
            headers=entry.contents.headers[: len(original.contents.headers)],
            timestamp=int(headers["kiel.record.timestamp"]),
        )
        if (kept, position) != (original.contents, (job.partition, original.offset)):
            yield Violation("record changed", f"r{job.id} is in {log} as {entry.contents}")


def records_move_once(history):
    """Manual: "A fault can leave two copies of a record in the retry topics"."""
    copies = collections.defaultdict(list)
    for job_id, request, copy in committed_writes(history):
        if copy.topic != OUTPUT:
            copies[job_id, copy.topic].append((request.process, copy.time))
    for (job_id, topic), writes in copies.items():
        start = history.jobs[job_id].produced_at
        if not (history.subjects(DISTURBED, start, writes[-1][1]) or faults_during(history, start, writes[-1][1])):
            yield APPLIED
            has_raised = any(
                call.options["on_failure"] == "raise" for call in history.calls if call.process == writes[0][0]
            )
            if len(writes) > 1 and not has_raised:
                yield Violation("record moved twice", f"r{job_id} has {len(writes)} copies in {topic}")


def outputs_keep_key_order(history):
    """A key's committed outputs are in the order of its input, also if an aborted transaction was resent."""
    if any(call.options["ordering"] == "unordered" for call in history.calls):
        return
    newest = {}
    for log, entry, job in _written(history):
        if log.topic == OUTPUT and job.key is not None:
            yield APPLIED
            if newest.get(job.key, -1) > job.id:
                yield Violation("output reordered", f"r{job.id} follows r{newest[job.key]} at offset {entry.offset}")
            newest[job.key] = job.id


CHECKS = (
    calls_respect_their_limits,
    retries_wait_for_their_backoff,
    records_get_their_attempts,
    handlers_get_their_time,
    moved_records_are_intact,
    records_move_once,
    outputs_keep_key_order,
)
