"""process() keeps key order, obeys its limits, and uses up no attempts during an outage: docs/processing.rst."""

import collections
import itertools
import math

from tests.simulation.checks.exemptions import faults_during, is_disturbed
from tests.simulation.checks.processing_commits import committed_writes, is_retry_topic, skipped
from tests.simulation.history import APPLIED, DISTURBED, FAILED, OUTAGE, PAUSED, STALLED, SUCCEEDED, Violation

# The rate limiter allows a burst of this length, which includes a few iterations between admission and handler call.
BURST_SECONDS = 0.02 + 0.03
# A fetch, a commit interval and a few round trips. It is less than the retry delay of a key that has not recovered.
PROMPT_SECONDS = 0.65
MAX_TRANSACTIONAL_LATENCY = 0.01
# The simulated clock advances with each reading, also between the gate and the handler.
CLOCK_SECONDS = 0.005


def _calls_by_process(history):
    found = collections.defaultdict(list)
    for call in history.calls:
        found[call.process].append(call)
    return found


def _outcomes_are_timed(call):
    """kiel learns an outcome after its ``ended_at`` from an executor, or once transactional output is acknowledged."""
    return call.options["transactional_id"] is None and call.options["executor"] is None


def every_job_is_finished(history):
    handled = {each for call in history.calls if call.outcome == SUCCEEDED for each in call.record_ids}
    if history.jobs:
        yield APPLIED
    for job_id in sorted(history.jobs.keys() - handled - history.dead_letters - skipped(history).keys()):
        yield Violation("record not handled", f"r{job_id} neither succeeded nor is in the dead-letter topic")


def _unordered_periods(history, finished):
    """Return {key: [(start, end)]}: until when records that an unordered member sent to a retry topic were pending.

    Manual: "Key order does not cover a key while records that an unordered member sent to a retry topic are
    unfinished".
    """
    members = {call.process for call in history.calls if call.options["ordering"] == "unordered"}
    periods = collections.defaultdict(list)
    for job_id, request, copy in committed_writes(history):
        if request.process in members and is_retry_topic(copy.topic):
            periods[history.jobs[job_id].key].append((copy.time, finished[job_id]))
    return periods


def keys_keep_their_order(history):
    """A record may be redelivered, but never starts before the older records of its key have finished once.

    Manual: "and records without a key concurrently".
    """
    finished = collections.defaultdict(lambda: math.inf)
    ends = [(each, call.ended_at) for call in history.calls if call.outcome == SUCCEEDED for each in call.record_ids]
    ends += [(each.record_id, each.time) for each in history.routings if each.kind != "put_off"]
    for job_id, time in ends:
        finished[job_id] = min(time, finished[job_id])
    previous = {}
    last = {}
    for job in history.jobs.values():
        if job.key is not None:
            previous[job.id] = last.get(job.key)
            last[job.key] = job.id
    unordered = _unordered_periods(history, finished)
    for call in history.calls:
        for index, job_id in enumerate(call.record_ids) if call.options["ordering"] != "unordered" else ():
            job = history.jobs[job_id]
            older = previous.get(job_id)
            if older is None or any(
                start <= call.began_at and job.produced_at <= end for start, end in unordered[job.key]
            ):
                continue
            yield APPLIED
            if older not in call.record_ids[:index] and finished[older] > call.began_at:
                yield Violation("key order broken", f"{call.process} started r{job_id} before r{older} had finished")


def _outage_calls(history):
    """Yield (outage, failed single-record calls, the first attempts among them) for each outage and assignment."""
    first = {}
    for call in history.calls:
        if len(call.record_ids) == 1:
            first.setdefault(call.record_ids[0], call)
    for outage in (each for each in history.conditions if each.kind == OUTAGE):
        groups = collections.defaultdict(list)
        for call in history.calls:
            if call.options["circuit_breaker_threshold"] is None or call.options["circuit_breaker_max_open_ms"]:
                # Manual: "After that time, failures use attempts until the next success".
                continue
            if outage.start < call.began_at < outage.end and len(call.record_ids) == 1 and call.outcome == FAILED:
                groups[call.process, call.assignment].append(call)
        for calls in groups.values():
            yield outage, calls, [call for call in calls if first[call.record_ids[0]] is call and call.attempt == 1]


def _routings_when_written(history):
    """Return the routings, with the time of the write for those to a retry topic.

    A routing's own time is that of its acknowledgement. The member may have consumed the copy and failed it by then.
    """
    writes = collections.defaultdict(list)
    for job_id, request, copy in committed_writes(history):
        if is_retry_topic(copy.topic):
            writes[request.process, job_id].append(copy.time)
    routings = []
    for each in history.routings:
        times = [time for time in writes[each.process, each.record_id] if time <= each.time]
        routings.append(each._replace(time=max(times)) if times and each.kind == "put_off" else each)
    return routings


def _is_partial_outage(history, routing, call):
    """Whether the record went to a retry topic during a partial outage.

    Manual: "An outage is partial for a record once another call has succeeded since its first outage error".
    Manual: "After max_attempts failures it moves to the next retry topic".
    """
    own = [each for each in history.calls if each.process == call.process and each.began_at <= routing.time]
    first = next(each for each in own if each.has_outage_error and routing.record_id in each.record_ids or each is call)
    has_success = any(each.outcome == SUCCEEDED and each.began_at >= first.ended_at for each in own)
    return routing.kind == "put_off" and call.has_outage_error and has_success


def outage_exhausts_no_record(history):
    """Once an outage has failed enough new records to open the circuit breaker, no record exhausts its attempts.

    Manual: "Fewer records fail than the threshold" is a case in which the circuit breaker misses an outage.
    """
    routings = _routings_when_written(history)
    for outage, calls, first_attempts in _outage_calls(history):
        threshold = calls[0].options["circuit_breaker_threshold"]
        if len(first_attempts) < threshold:
            continue
        yield APPLIED
        for routing in routings:
            record_calls = [
                call
                for call in history.calls
                if (call.process, call.record_ids) == (routing.process, [routing.record_id])
                and call.began_at < routing.time
            ]
            is_in_outage = record_calls and record_calls[-1] in calls and routing.time < outage.end
            is_in_outage = is_in_outage and not _is_partial_outage(history, routing, record_calls[-1])
            if is_in_outage and first_attempts[threshold - 1].began_at < record_calls[-1].ended_at < routing.time:
                yield Violation("outage exhausted a record", f"r{routing.record_id} was {routing.kind}")


def outage_uses_no_attempts(history):
    """When consecutive failures open the circuit breaker, the records that opened it return to their first attempt.

    Manual: "Some calls succeed meanwhile" is a case in which the circuit breaker misses an outage.
    A record that has left its topic is no longer among them.
    """
    by_process = _calls_by_process(history)
    routed = {each.record_id for each in history.routings}
    for _, calls, first_attempts in _outage_calls(history):
        threshold = calls[0].options["circuit_breaker_threshold"]
        streak = sorted(first_attempts, key=lambda call: call.ended_at)[:threshold]
        start, end = (streak[0].ended_at, streak[-1].ended_at) if len(streak) == threshold else (0, math.inf)
        if not _outcomes_are_timed(calls[0]):
            continue
        if any(call.outcome == SUCCEEDED and start <= call.ended_at <= end for call in by_process[calls[0].process]):
            continue
        ids = {call.record_ids[0] for call in streak} - routed
        for call in calls:
            if call.began_at > end and call.record_ids[0] in ids:
                yield APPLIED
                if call.attempt > 1:
                    yield Violation("outage used an attempt", f"r{call.record_ids[0]} is at attempt {call.attempt}")


def outage_errors_use_no_attempts(history):
    """After one of the ``outage_errors``, a record repeats its attempt, whatever else has succeeded or failed.

    Manual: "Killing the process repeatedly has the same effect on a healthy record, even during an outage".
    Manual: "A fault can leave two copies of a record in the retry topics, and each has its own attempts".
    """
    copied = {job_id for job_id, _, copy in committed_writes(history) if is_retry_topic(copy.topic)}
    routings = _routings_when_written(history)
    by_record = collections.defaultdict(list)
    for call in history.calls:
        for job_id in call.record_ids:
            by_record[job_id].append(call)
    for job_id, calls in by_record.items():
        for call, following in zip(calls, [*calls[1:], None]):
            if not call.has_outage_error or len(call.record_ids) > 1:
                continue
            end = math.inf if following is None else following.began_at
            for each in routings:
                if (each.process, each.record_id) == (call.process, job_id) and call.ended_at <= each.time < end:
                    is_excused = is_disturbed(history, call.process, calls[0].began_at, each.time)
                    if not (is_excused or _is_partial_outage(history, each, call)):
                        yield Violation("outage error exhausted a record", f"r{job_id} was {each.kind}")
            if following is None or job_id in copied or len(following.record_ids) > 1:
                continue
            if (following.process, following.assignment) == (call.process, call.assignment):
                yield APPLIED
                if following.attempt > call.attempt:
                    yield Violation("outage error used an attempt", f"r{job_id} is at attempt {following.attempt}")


def only_new_failures_open_the_breaker(history):
    """Once a member has handled a record, records that failed before it received them do not open its breaker.

    This checks the first opening. Records that were suspended in an outage may cause later ones.
    """
    for process, calls in _calls_by_process(history).items():
        if calls[0].options["on_failure"] == "raise":
            # Each call of process() has a new circuit breaker.
            continue
        earlier = list(itertools.takewhile(lambda call: not call.is_breaker_open, calls))
        # The breaker opened after the last of these calls began.
        proven = [call for call in earlier if call.outcome == SUCCEEDED and call.ended_at < earlier[-1].began_at]
        if not proven or len(earlier) == len(calls) or not _outcomes_are_timed(calls[0]):
            continue
        yield APPLIED
        first_success_at = min(call.ended_at for call in proven)
        last_proven_at = max(call.began_at for call in proven)
        # A call that timed out stays pending. Only an outage error counts for each record of a batch.
        failed = [call for call in earlier if call.outcome != SUCCEEDED]
        failed = [
            (each, call)
            for call in failed
            for each in call.record_ids
            if call.has_outage_error or len(call.record_ids) == 1
        ]
        new = {each for each, call in failed if call.attempt == 1 or call.ended_at <= first_success_at}
        new |= {each for each, call in failed if call.has_outage_error and len(call.record_ids) > 1}
        suspected = new.intersection(each for each, call in failed if call.ended_at >= last_proven_at)
        if len(suspected) < calls[0].options["circuit_breaker_threshold"]:
            yield Violation("breaker opened without an outage", f"{process} after {len(suspected)} new failures")


def dead_letters_have_failed(history):
    """Only a crash or a lost partition can use attempts without a failed call.

    Manual: "Killing the process repeatedly has the same effect on a healthy record".
    Manual: "A lost partition counts as a crash".
    """
    failed = {each for call in history.calls if call.outcome != SUCCEEDED for each in call.record_ids}
    routed_at = {each.record_id: each.time for each in history.routings if each.kind == "dead_lettered"}
    for job_id in sorted(history.dead_letters):
        period = history.jobs[job_id].produced_at, routed_at.get(job_id, math.inf)
        if not (faults_during(history, *period) or history.subjects(DISTURBED, *period)):
            yield APPLIED
            if job_id not in failed:
                yield Violation("healthy record dead-lettered", f"r{job_id} never failed")


def busy_key_recovers(history):
    """A transactional member handles one record of a key per transaction, which is too few on a slow network.

    Manual: "Each record of a key waits for the previous one's Produce request, and for any commit in progress".
    """
    for call in history.calls:
        if call.options.get("transactional_id") and history.settings.latency > MAX_TRANSACTIONAL_LATENCY:
            continue
        for job in (history.jobs[each] for each in call.record_ids if history.jobs[each].is_prompt):
            yield APPLIED
            if call.began_at - job.produced_at > PROMPT_SECONDS:
                yield Violation("key did not recover", f"r{job.id} waited {call.began_at - job.produced_at:.1f} s")


def _was_free(history, job, call, earlier):
    """Whether the member of `call` could have started the job at once. `earlier` are its calls until then.

    Manual: "New records still get their first attempt at once, until the buffer is full".
    Manual: "rate limit for this member's handlers, including retries".
    Manual: "Up to concurrency (100) handlers run on the event loop".
    Manual: "Records with the same key and partition run sequentially".
    Manual: "While a partition is paused or the member's session is in doubt, its records wait".
    Manual: "the partition is held at that record and retried with backoff".
    """
    options = call.options
    period = job.produced_at, call.began_at
    is_limited = options["max_records_per_second"] or options["ordering"] == "partition" or options["has_small_buffer"]
    was_assigned = any(
        each.assignment == call.assignment
        and each.began_at < job.produced_at
        and history.jobs[each.record_ids[0]].partition == job.partition
        for each in earlier
    )
    is_busy = sum(each.ended_at > job.produced_at for each in earlier) >= options["concurrency"]
    is_held = history.subjects(STALLED, *period) or call.process in history.subjects(PAUSED, *period)
    return was_assigned and not (is_limited or is_busy or is_held or is_disturbed(history, call.process, *period))


def breaker_delays_no_first_attempt(history):
    """The first record of a new key starts promptly while the circuit breaker is open."""
    new_keys = {job.key: job for job in reversed(list(history.jobs.values()))}
    unstarted = {job.id: job for job in new_keys.values()}
    for index, call in enumerate(history.calls):
        for job in filter(None, (unstarted.pop(each, None) for each in call.record_ids)):
            earlier = [each for each in history.calls[:index] if each.process == call.process]
            if call.is_breaker_open and _was_free(history, job, call, earlier):
                yield APPLIED
                if call.began_at - job.produced_at > PROMPT_SECONDS:
                    yield Violation(
                        "first attempt delayed", f"r{job.id} waited {call.began_at - job.produced_at:.1f} s"
                    )


def handlers_start_behind_an_open_gate(history):
    """A handler starts only if its partition is assigned and not paused, and the member's session is valid."""
    for call in history.calls:
        yield APPLIED
        text = f"{call.process} started {call.record_ids} at {call.began_at:.3f}"
        if call.is_paused:
            yield Violation("paused record handled", text)
        if not call.is_assigned:
            yield Violation("unassigned record handled", text)
        if call.silent_seconds > history.settings.consumer["session_timeout_ms"] / 1000 + CLOCK_SECONDS:
            yield Violation("record handled without a session", text)


def consecutive_calls(history):
    """Yield (job id, call, the next call with that job) where both belong to the same assignment of a process."""
    last = {}
    for call in history.calls:
        for job_id in call.record_ids:
            before = last.get(job_id)
            last[job_id] = call
            if before is not None and (before.process, before.assignment) == (call.process, call.assignment):
                yield job_id, before, call


def permanent_errors_are_not_retried(history):
    """A ``dont_retry`` error ends its record's attempts, also if a library has wrapped it.

    Within one assignment, only an aborted transaction or a second copy brings the record back.
    Manual: "kiel commits these messages, retry records and dead letters with the input offsets".
    Manual: "A fault can leave two copies of a record in the retry topics".
    """
    may_return = any(call.options["transactional_id"] or call.options.get("retry_later_ms") for call in history.calls)
    if any(call.is_permanent for call in history.calls):
        yield APPLIED
    for job_id, before, call in consecutive_calls(history):
        if before.is_permanent and len(before.record_ids) == 1:
            period = history.jobs[job_id].produced_at, call.began_at
            if not (may_return and is_disturbed(history, call.process, *period)):
                yield Violation("permanent error retried", f"r{job_id} at {call.began_at:.3f}")


def outages_keep_batches_together(history):
    """In a full outage, the first retry of a batch is a batch, unless the circuit breaker probes.

    Manual: "Failed records are retried one at a time, at most a second apart".
    Manual: "counts every record of a batch".
    """
    first = {}
    for call in history.calls:
        for job_id in call.record_ids:
            first.setdefault(job_id, call)
    for job_id, before, call in consecutive_calls(history):
        is_new = len(before.record_ids) > 1 and all(first[each] is before for each in before.record_ids)
        is_limited = call.options["circuit_breaker_threshold"] or call.options["max_records_per_second"]
        if is_new and before.has_outage_error and job_id == before.record_ids[0] and not is_limited:
            if before.attempt == call.attempt == 1 and len(call.record_ids) > 1:
                yield APPLIED
            elif not _may_be_alone(history, job_id, before, call):
                yield Violation("outage split a batch", f"r{job_id} at {call.began_at:.3f}")


def _may_be_alone(history, job_id, before, call):
    """Full batches may leave one record over, and a crash makes a member run records one at a time.

    Manual: "An outage is partial for a record once another call has succeeded since its first outage error".
    Manual: "To find out, each repeated failure of a batch also retries one record alone".
    Manual: "After three starts without progress, kiel runs records one at a time".
    """
    others = [each for each in history.calls if each.process == call.process and each not in (before, call)]
    has_others = any(before.began_at <= each.ended_at and each.began_at <= call.began_at for each in others)
    return has_others or is_disturbed(history, call.process, history.jobs[job_id].produced_at, call.began_at)


def rate_limit_holds(history):
    """Between two calls, only as many records start as the rate allows."""
    for process, calls in _calls_by_process(history).items():
        rate = calls[0].options["max_records_per_second"]
        earliest = -math.inf
        for call in calls if rate is not None else ():
            yield APPLIED
            if call.began_at < earliest - BURST_SECONDS:
                yield Violation("rate limit exceeded", f"{process} at {call.began_at:.3f}")
                break
            earliest = max(earliest, call.began_at) + len(call.record_ids) / rate


CHECKS = (
    every_job_is_finished,
    keys_keep_their_order,
    outage_exhausts_no_record,
    outage_uses_no_attempts,
    outage_errors_use_no_attempts,
    only_new_failures_open_the_breaker,
    dead_letters_have_failed,
    busy_key_recovers,
    breaker_delays_no_first_attempt,
    handlers_start_behind_an_open_gate,
    permanent_errors_are_not_retried,
    outages_keep_batches_together,
    rate_limit_holds,
)
