"""Share session requests follow the invariants in kiel/share/README.md."""

import collections

from tests.simulation.checks.share_locks import FAULT_EFFECT_SECONDS, RACE_SECONDS
from tests.simulation.history import APPLIED, OUTAGE, Violation
from tests.simulation.share_history import RENEW, share_check

MAX_EMPTY_FETCHES_PER_SECOND = 25
QUOTA_WINDOW_SECONDS = 11
# After this long, a worker may ask another leader for the records that an unanswered fetch has requested.
STALLED_SECONDS = 5 - RACE_SECONDS


def _by_broker(worker):
    found = collections.defaultdict(list)
    for request in worker.requests:
        found[request.broker_id].append(request)
    return found.items()


@share_check
def acknowledgements_go_to_the_lock_holder(history, run):
    for worker in run.workers:
        for request in worker.requests:
            for each in request.acknowledgements:
                yield APPLIED
                if each.delivery is None or each.delivery.confirmed_at < request.sent_at:
                    text = f"{worker} sent broker {request.broker_id} {each.type} for offset {each.offset}"
                    yield Violation("acknowledgement without a lock", text)


@share_check
def fetches_carry_only_permitted_acknowledgements(history, run):
    for worker in run.workers:
        for request in (each for each in worker.requests if each.is_fetch and each.acknowledgements):
            yield APPLIED
            if request.epoch == 0:
                yield Violation("acknowledgement at epoch 0", f"{worker} at {request.sent_at:.3f}")
            if any(each.type == RENEW for each in request.acknowledgements):
                yield Violation("renewal in a fetch", f"{worker} at {request.sent_at:.3f}")


def _assigned(worker, time):
    """Return the partitions of the assignments that may be in effect.

    Manual: "If a partition is revoked between two calls, the second call's first fetch may still acquire its records".
    """
    calls = [each for each in worker.calls if each.start < time - RACE_SECONDS]
    applied_until = min([time] + [each.end for each in calls[-1:]])
    partitions = frozenset()
    for each in worker.assignments:
        if each.time <= time:
            partitions = each.partitions if each.time < applied_until - RACE_SECONDS else partitions | each.partitions
    return partitions


@share_check
def only_assigned_partitions_are_fetched(history, run):
    """Any partition that a fetch names joins the session, even if it is named only for an acknowledgement."""
    for worker in run.workers:
        for broker_id, requests in _by_broker(worker):
            session = frozenset()
            for request in (each for each in requests if each.is_fetch):
                yield APPLIED
                session = (request.partitions | session if request.epoch else request.partitions) - request.forgotten
                if not session | request.partitions <= _assigned(worker, request.sent_at):
                    text = f"{worker} fetched from broker {broker_id} at {request.sent_at:.3f}"
                    yield Violation("unassigned partition fetched", text)


def _capacity(worker, time):
    if worker.runs_process:
        return worker.slots
    return max([each.max_records for each in worker.calls if each.start <= time <= each.end], default=0)


def _occupied(history, worker):
    """Yield (job, start, end) for each period in which a job was running, or waiting for its first run."""
    for each in (each for each in worker.deliveries if each.runs):
        first = each.runs[0].start
        # Manual: "the affected records stay locked, and the worker fetches only from its other partitions".
        is_held = history.subjects(OUTAGE, each.received_at - FAULT_EFFECT_SECONDS, first)
        for start, end in each.runs + ([] if is_held else [(each.received_at, first)]):
            yield each.job, start, min(end, each.job.deleted_at)


@share_check
def fetches_request_only_what_can_start(history, run):
    """Manual: "A fetch that is unanswered for 5 s no longer counts".
    Manual: "Their handlers may still run, but nothing waits for them".
    """
    for worker in run.workers:
        occupied = list(_occupied(history, worker))
        in_flight = []
        for request in (each for each in worker.requests if each.max_records):
            yield APPLIED
            now = request.sent_at
            in_flight = [each for each in in_flight if now < min(each.ended_at, each.sent_at + STALLED_SECONDS)]
            in_flight.append(request)
            free = _capacity(worker, now) - len({job for job, start, end in occupied if start < now < end})
            requested = sum(each.max_records for each in in_flight)
            if requested > free:
                text = f"{worker} had requested {requested} records at {now:.3f}, but could take {free}"
                yield Violation("records prefetched", text)


@share_check
def fetches_are_paced(history, run):
    most = MAX_EMPTY_FETCHES_PER_SECOND
    for worker in run.workers:
        for broker_id, requests in _by_broker(worker):
            empty = [each.sent_at for each in requests if each.is_empty]
            if len(empty) > most:
                yield APPLIED
            if any(later - earlier < 1 for earlier, later in zip(empty, empty[most:])):
                yield Violation("request storm", f"{worker} sent broker {broker_id} over {most} empty fetches a second")
            for time in (each.ended_at for each in requests if each.is_throttled):
                yield APPLIED
                if any(each.max_records and 0 < each.sent_at - time < QUOTA_WINDOW_SECONDS for each in requests):
                    yield Violation("fetch within the quota window", f"{worker} did not pause for broker {broker_id}")


CHECKS = (
    acknowledgements_go_to_the_lock_holder,
    fetches_carry_only_permitted_acknowledgements,
    only_assigned_partitions_are_fetched,
    fetches_request_only_what_can_start,
    fetches_are_paced,
)
