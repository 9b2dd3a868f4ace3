"""Finds the records and the periods that faults touched, so that a check can exempt only those."""

from tests.simulation import request_trace
from tests.simulation.history import DISTURBED, FAULT, STATE_EXPIRED

# Backoff, and a short request timeout, prolong a fault's effects by up to this much.
AFTERMATH_SECONDS = 3.0
# With a longer request timeout, a client waits up to this long for a request that a fault has held back.
MAX_HOLD_SECONDS = 8.0

# These affect only their own process, which DISTURBED then names.
_PROCESS_FAULTS = ("cancellation", "close", "crash", "freeze")


def faults_during(history, start, end=None):
    """Return the names of the faults whose effects may be felt at `start`, or at any time from then to `end`."""
    timeout = max(history.settings.client[name] for name in ("request_timeout_ms", "connect_timeout_ms")) / 1000
    aftermath = max(AFTERMATH_SECONDS, min(timeout, MAX_HOLD_SECONDS) + 1)
    return history.subjects(FAULT, start - aftermath, start if end is None else end)


def is_disturbed(history, process, start, end):
    """Whether the process crashed, froze or closed in haste in this period, or the cluster or network had a fault.

    Manual: "The records since its last commit are redelivered".
    """
    has_fault = any(name not in _PROCESS_FAULTS for name in faults_during(history, start, end))
    return has_fault or process in history.subjects(DISTURBED, start - AFTERMATH_SECONDS, end)


def has_id_from_before(history, record, time):
    """Whether a record may have been sent under an id that predates its producer's notice of a recreation at `time`.

    A request for an id shows that notice, unless it is for the first id and the producer had already used the topic.
    Manual: "notices the change at the next metadata refresh".
    """
    own = [each for each in request_trace.batches(history) if each[0].process == record.producer]
    used = {batch.producer[0] for _, batch in own if record.id in batch.record_ids}
    asked = [each for each in history.requests if (each.process, each.api) == (record.producer, "init_producer_id")]
    earlier = [each for each in history.records if each.producer == record.producer and each.produced_at <= time]
    since = max(time, own[0][0].sent_at) if own and any(each.topic == record.topic for each in earlier) else time
    renewed_at = next((each.sent_at for each in asked if each.sent_at > since), None)
    if renewed_at is None or not used:
        return bool(earlier) or any(each.sent_at <= time for each in asked)
    return any(request.sent_at < renewed_at and batch.producer[0] in used for request, batch in own)


def unconfirmed_at_expiry(history):
    """Return the ids of the records that had an attempt without a response when their producer state expired.

    Manual: "If that state disappears while a response is lost or a request is delayed, a record can be duplicated or
    reordered".
    """
    return {
        record_id
        for expiry in history.conditions
        if expiry.kind == STATE_EXPIRED
        for request, batch in request_trace.batches(history)
        if batch[:2] == expiry.subject and request.sent_at <= expiry.start and _is_unconfirmed(history, request)
        for record_id in batch.record_ids
    }


def _is_unconfirmed(history, request):
    """Other faults can also discard or replace a response that the broker has sent."""
    others = set(faults_during(history, request.handled_at)) - {"expiry_in_pipeline"}
    return not request.is_answered or bool(others)
