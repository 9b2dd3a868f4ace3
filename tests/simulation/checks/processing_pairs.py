"""Declares a situation for each pair of a process() option and an event, and for each valid pair of options.

An option counts for a member only if it had an effect there, and an event only if it met pending records.
"""

import collections
import functools
import itertools

from tests.simulation import situations
from tests.simulation.history import ENCOUNTER, FAILED, SUCCEEDED

# Events, and effects of options, that only the workload can see. It marks each as an ENCOUNTER.
PAUSE = "a pause"
SESSION_EXPIRY = "a session expiry"
REVOCATION = "a revocation"
CLOSE = "close()"
FULL_OUTAGE = "a full outage"
PARTIAL_OUTAGE = "a partial outage"
BUSY_KEY = "a busy key"
EVENTS = PAUSE, SESSION_EXPIRY, REVOCATION, CLOSE, FULL_OUTAGE, PARTIAL_OUTAGE, BUSY_KEY
RAISED = "raised"

BUSY_KEY_RECORDS = 3

# `marks` are its encounters, and the kinds of its ProcessingEvents.
Member = collections.namedtuple("Member", "options calls marks")


def _is(name, value):
    return lambda member: member.options[name] == value


def _has(name, mark=None):
    return lambda member: bool(member.options[name]) and (mark is None or mark in member.marks)


def _on_failure(value, mark):
    return lambda member: member.options["on_failure"] == value and mark in member.marks


def _any_call(condition):
    return lambda member: any(map(condition, member.calls))


# {option: whether it had an effect on a Member}. The backoffs, batch_wait_ms and the serializer are always set.
OPTIONS = {
    "ordering=key": _is("ordering", "key"),
    "ordering=partition": _is("ordering", "partition"),
    "ordering=unordered": _is("ordering", "unordered"),
    "concurrency": lambda member: member.options["concurrency"] <= 2 and len(member.calls) > 2,
    "handler_timeout_ms": _has("handler_timeout_ms", "timed_out"),
    "max_attempts": lambda member: member.options["max_attempts"] > 1 and any(c.attempt > 1 for c in member.calls),
    "dont_retry": _any_call(lambda call: call.is_permanent),
    "outage_errors": _any_call(lambda call: call.has_outage_error),
    "on_failure=dead-letter": _on_failure("dead-letter", "dead_lettered"),
    "on_failure=skip": _on_failure("skip", "skipped"),
    "on_failure=callback": _on_failure("callback", "skipped"),
    "on_failure=raise": _on_failure("raise", RAISED),
    "retry_later_ms": _has("retry_later_ms", "put_off"),
    "retry_topic": _has("retry_topic", "put_off"),
    "dead_letter_topic": _has("dead_letter_topic", "dead_lettered"),
    "batch_size": _any_call(lambda call: len(call.record_ids) > 1),
    "async on_event": _has("is_on_event_async", "done"),
    "transactional_id": _has("transactional_id", "done"),
    "executor": _has("executor", "done"),
    "max_records_per_second": _has("max_records_per_second", "done"),
    "circuit_breaker_threshold": _any_call(lambda call: call.is_breaker_open),
    "circuit_breaker_max_open_ms": _any_call(lambda c: c.is_breaker_open and c.options["circuit_breaker_max_open_ms"]),
}


def _is_valid(first, second):
    if first.split("=")[0] == second.split("=")[0]:
        return False
    if first == "ordering=partition":
        return not second.startswith("retry_")
    return second != "dead_letter_topic" or not first.startswith("on_failure") or first.endswith("dead-letter")


def _has_busy_key(history, calls):
    """Whether several records of one key arrived while an earlier one was unfinished."""
    waits = collections.Counter()
    last_ended = {}
    for call in calls:
        for job in (history.jobs[each] for each in call.record_ids if call.outcome == SUCCEEDED):
            waits[job.key] += job.key is not None and job.produced_at < last_ended.get(job.key, 0)
            last_ended[job.key] = call.ended_at
    return max(waits.values(), default=0) >= BUSY_KEY_RECORDS


def _outages(calls):
    """A partial outage counts if the member also had a success during it."""
    found = {call.outage for call in calls if call.outcome == FAILED}
    has_success = any(call.outage == PARTIAL_OUTAGE and call.outcome == SUCCEEDED for call in calls)
    return found - {None} if has_success else found & {FULL_OUTAGE}


@functools.lru_cache(maxsize=1)
def pairs(history):
    """Return the (option, event) and (option, later option) pairs that met in one member."""
    calls = collections.defaultdict(list)
    for call in history.calls:
        calls[call.process].append(call)
    found = set()
    for process, own in calls.items():
        marks = {
            each.subject[1] for each in history.conditions if each.kind == ENCOUNTER and each.subject[0] == process
        }
        member = Member(own[0].options, own, marks)
        used = [name for name, had_effect in OPTIONS.items() if had_effect(member)]
        events = marks.intersection(EVENTS) | _outages(own) | ({BUSY_KEY} if _has_busy_key(history, own) else set())
        found.update(itertools.product(used, events), itertools.combinations(used, 2))
    return found


REQUIRED = [
    *itertools.product(OPTIONS, EVENTS),
    *(each for each in itertools.combinations(OPTIONS, 2) if _is_valid(*each)),
]

for _pair in REQUIRED:
    situations.observed("process() combined %s with %s" % _pair)(lambda history, pair=_pair: pair in pairs(history))
