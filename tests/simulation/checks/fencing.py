"""FencedError has one of the causes in docs/transactions.rst."""

import math

from tests.simulation import request_trace
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.checks.requests import BUMP_SECONDS
from tests.simulation.history import APPLIED, FAULT, FENCED, STARTED, STATE_LOST, Violation


def _precedes_bump(history, late, earlier):
    """Whether a late request opened a transaction before its producer could bump the epoch.

    Manual: "A copy that arrives before the bump can open an empty transaction, and the bump then causes FencedError".
    """
    ends = [each for each in earlier if each.api == "end_txn" and each.sent_at > late.sent_at]
    if history.settings.kafka == "2.4" or not ends or not ends[-1].is_answered:
        return True
    ended_at = ends[-1].handled_at
    is_bumping = any(
        (each.process, each.api) == (late.process, "init_producer_id") and ended_at < each.sent_at < late.handled_at
        for each in history.requests
    )
    is_delayed = set(faults_during(history, ended_at, late.handled_at)) - {"held_request"}
    return is_bumping or is_delayed or late.handled_at - ended_at < BUMP_SECONDS


def _coordinator_aborts(history, process, requests):
    """Yield the times from which faults had left the coordinator a transaction to abort, which fences its producer."""
    timeout = max(each.transaction_timeout or 0 for each in requests if each.process == process)
    for index, request in enumerate(requests):
        if request.process != process or not request.leaves_open:
            continue
        if index and requests[index - 1].leaves_open:
            continue
        closing = next((each for each in requests[index:] if not each.leaves_open), None)
        has_timed_out = closing is None or closing.handled_at >= request.handled_at + timeout - BUMP_SECONDS
        if request.is_late and not _precedes_bump(history, request, requests[:index]):
            continue
        if has_timed_out and faults_during(history, request.sent_at, request.handled_at + timeout):
            yield request.handled_at + timeout - BUMP_SECONDS
        elif request.is_late and closing is not None and closing.api == "init_producer_id":
            yield closing.handled_at


def _causes(history, own, transactional_id):
    """Yield the times of the events that may fence the process with the requests `own`.

    Manual: "Another producer took the id, or kiel could not recover from a timeout, an expired id or a delayed
    request".
    Manual: "A commit that is already in flight at the timeout can raise FencedError on any broker".
    """
    process = own[0].process
    started_at = own[0].sent_at
    requests = [each for each in history.requests if each.transactional_id == transactional_id]
    requests.sort(key=lambda each: (each.handled_at, each.handled_number))
    for each in requests:
        has_effect = each.api == "init_producer_id" and each.error in (None, "CONCURRENT_TRANSACTIONS")
        if has_effect and each.handled_at >= started_at and (each.process != process or each.is_late):
            yield each.handled_at
    yield from _coordinator_aborts(history, process, requests)
    cannot_bump = history.settings.kafka == "2.4"
    # The process has seen the old cluster's metadata before its first traced request.
    starts = [each.start for each in history.conditions if (each.kind, each.subject) == (STARTED, process)]
    for each in history.conditions:
        is_replaced = (each.kind, each.subject) == (FAULT, "replaced_cluster")
        is_lost = cannot_bump and each.kind == STATE_LOST
        if is_replaced and each.start >= min(starts, default=started_at) or is_lost and each.start >= started_at:
            yield each.start
    if cannot_bump:
        # Manual: "cannot bump its epoch, so a record with an unknown outcome causes FencedError".
        # A record's outcome is unknown, or an abort failed because the coordinator never saw the transaction.
        unknown = [each for each in own if not each.is_answered and each.api != "init_producer_id"]
        yield from (each.sent_at for each in unknown)
        for each in own:
            # A fault that starts after the request was sent can still delay its response.
            answered_by = each.handled_at + history.settings.latency if each.is_answered else each.sent_at
            if each.api == "produce" and (each.error or faults_during(history, each.sent_at, answered_by)):
                yield each.sent_at


def fenced_error_has_a_cause(history):
    fenced_at = {each.subject: each.start for each in history.conditions if each.kind == FENCED}
    for process, own in request_trace.by_process(history).items():
        transactional_id = next(filter(None, (each.transactional_id for each in own)), None)
        if transactional_id is not None:
            first_cause_at = min(_causes(history, own, transactional_id), default=math.inf)
            if any(each.api == "end_txn" and each.sent_at < first_cause_at for each in own):
                yield APPLIED
            if fenced_at.get(process, math.inf) < first_cause_at:
                yield Violation("fenced without a rival", f"{process} at {fenced_at[process]:.3f}")


CHECKS = (fenced_error_has_a_cause,)
