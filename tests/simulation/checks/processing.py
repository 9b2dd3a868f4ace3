"""process() keeps key order, obeys its limits, and uses up no attempts during an outage: docs/processing.rst."""

import collections
import itertools
import math

from tests.simulation.history import FAILED, OUTAGE, SUCCEEDED, Violation

# The rate limiter allows a burst of this length, which includes a few iterations between admission and handler call.
BURST_SECONDS = 0.02 + 0.03
# A fetch, a commit interval and a few round trips. It is less than the retry delay of a key that has not recovered.
PROMPT_SECONDS = 0.65


def _calls_by_process(history):
    found = collections.defaultdict(list)
    for call in history.calls:
        found[call.process].append(call)
    return found


def every_job_is_finished(history):
    handled = {each for call in history.calls if call.outcome == SUCCEEDED for each in call.record_ids}
    for job_id in sorted(history.jobs.keys() - handled - history.dead_letters):
        yield Violation("record not handled", f"r{job_id} neither succeeded nor is in the dead-letter topic")


def keys_keep_their_order(history):
    """A record may be redelivered, but never starts before the older records of its key have finished once."""
    if any(call.options["ordering"] == "unordered" for call in history.calls):
        return
    finished = collections.defaultdict(lambda: math.inf)
    ends = [(each, call.ended_at) for call in history.calls if call.outcome == SUCCEEDED for each in call.record_ids]
    ends += [(each.record_id, each.time) for each in history.routings if each.kind == "dead_lettered"]
    for job_id, time in ends:
        finished[job_id] = min(time, finished[job_id])
    previous = {}
    last = {}
    for job in history.jobs.values():
        if job.key is not None:
            previous[job.id] = last.get(job.key)
            last[job.key] = job.id
    for call in history.calls:
        for index, job_id in enumerate(call.record_ids):
            older = previous.get(job_id)
            if older is not None and older not in call.record_ids[:index] and finished[older] > call.began_at:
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
            if outage.start < call.began_at < outage.end and len(call.record_ids) == 1 and call.outcome == FAILED:
                groups[call.process, call.assignment].append(call)
        for calls in groups.values():
            yield outage, calls, [call for call in calls if first[call.record_ids[0]] is call and call.attempt == 1]


def outage_exhausts_no_record(history):
    """Once an outage has failed enough new records to open the circuit breaker, no record exhausts its attempts."""
    for outage, calls, first_attempts in _outage_calls(history):
        threshold = calls[0].options["circuit_breaker_threshold"]
        for routing in history.routings if len(first_attempts) >= threshold else ():
            record_calls = [
                call
                for call in history.calls
                if (call.process, call.record_ids) == (routing.process, [routing.record_id])
                and call.began_at < routing.time
            ]
            is_in_outage = record_calls and record_calls[-1] in calls and routing.time < outage.end
            if is_in_outage and first_attempts[threshold - 1].began_at < record_calls[-1].ended_at < routing.time:
                yield Violation("outage exhausted a record", f"r{routing.record_id} was {routing.kind}")


def outage_uses_no_attempts(history):
    """When consecutive failures open the circuit breaker, the records that opened it return to their first attempt."""
    by_process = _calls_by_process(history)
    routed = {each.record_id for each in history.routings}
    for _, calls, first_attempts in _outage_calls(history):
        threshold = calls[0].options["circuit_breaker_threshold"]
        streak = sorted(first_attempts, key=lambda call: call.ended_at)[:threshold]
        start, end = (streak[0].ended_at, streak[-1].ended_at) if len(streak) == threshold else (0, math.inf)
        if any(call.outcome == SUCCEEDED and start <= call.ended_at <= end for call in by_process[calls[0].process]):
            continue
        ids = {call.record_ids[0] for call in streak} - routed
        for call in calls:
            if call.began_at > end and call.record_ids[0] in ids and call.attempt > 1:
                yield Violation("outage used an attempt", f"r{call.record_ids[0]} is at attempt {call.attempt}")


def only_new_failures_open_the_breaker(history):
    """Once a member has handled a record, records that failed before it received them do not open its breaker.

    This checks the first opening. Records that were suspended in an outage may cause later ones.
    """
    for process, calls in _calls_by_process(history).items():
        earlier = list(itertools.takewhile(lambda call: not call.is_breaker_open, calls))
        # The breaker opened after the last of these calls began.
        proven = [call for call in earlier if call.outcome == SUCCEEDED and call.ended_at < earlier[-1].began_at]
        if not proven or len(earlier) == len(calls):
            continue
        first_success_at = min(call.ended_at for call in proven)
        last_proven_at = max(call.began_at for call in proven)
        failed = [call for call in earlier if call.outcome == FAILED and len(call.record_ids) == 1]
        new = {call.record_ids[0] for call in failed if call.attempt == 1 or call.ended_at <= first_success_at}
        suspected = new.intersection(call.record_ids[0] for call in failed if call.ended_at >= last_proven_at)
        if len(suspected) < calls[0].options["circuit_breaker_threshold"]:
            yield Violation("breaker opened without an outage", f"{process} after {len(suspected)} new failures")


def dead_letters_have_failed(history):
    """Only a crash or a lost partition can use attempts without a failed call."""
    if history.settings.faults or any(job.kind == "crashing" for job in history.jobs.values()):
        return
    failed = {each for call in history.calls if call.outcome == FAILED for each in call.record_ids}
    for job_id in sorted(history.dead_letters - failed):
        yield Violation("healthy record dead-lettered", f"r{job_id} never failed")


def busy_key_recovers(history):
    for call in history.calls:
        for job in (history.jobs[each] for each in call.record_ids):
            if job.is_prompt and call.began_at - job.produced_at > PROMPT_SECONDS:
                yield Violation("key did not recover", f"r{job.id} waited {call.began_at - job.produced_at:.1f} s")


def rate_limit_holds(history):
    """Between two calls, only as many records start as the rate allows."""
    for process, calls in _calls_by_process(history).items():
        rate = calls[0].options["max_records_per_second"]
        earliest = -math.inf
        for call in calls if rate is not None else ():
            if call.began_at < earliest - BURST_SECONDS:
                yield Violation("rate limit exceeded", f"{process} at {call.began_at:.3f}")
                break
            earliest = max(earliest, call.began_at) + len(call.record_ids) / rate


CHECKS = (
    every_job_is_finished,
    keys_keep_their_order,
    outage_exhausts_no_record,
    outage_uses_no_attempts,
    only_new_failures_open_the_breaker,
    dead_letters_have_failed,
    busy_key_recovers,
    rate_limit_holds,
)
