"""Acknowledgements say what the application decided, and a job is redelivered only for a reason.

See "Consuming batches" and "Locks and redelivery" in docs/share_groups.rst.
"""

from tests.simulation.history import APPLIED, FAULT, FROZEN, Violation
from tests.simulation.share_history import (
    ACCEPT,
    LOCK_SECONDS,
    NEVER,
    REJECT,
    RELEASE,
    RENEW,
    SHORT_CLOSE_MS,
    share_check,
)

# These faults do not affect the brokers or the network.
APPLICATION_FAULTS = {"cancellation", "close", "crash", "freeze"}
# Held requests, lost responses and backoff can outlast their fault by this long.
FAULT_EFFECT_SECONDS = 10
# An acknowledgement waits for at most one fetch, and then takes one round trip.
ACKNOWLEDGEMENT_SECONDS = 1
# Two events this close may have reached the client in either order.
RACE_SECONDS = 0.01


def has_cluster_fault(history, start, end, harmless=frozenset()):
    """Whether a fault of the brokers or the network may have had an effect from `start` to `end`."""
    return not (APPLICATION_FAULTS | harmless).issuperset(history.subjects(FAULT, start - FAULT_EFFECT_SECONDS, end))


def was_frozen(history, worker, start, end):
    return worker.name in history.subjects(FROZEN, start - RACE_SECONDS, end)


def _was_absent(delivery, until):
    """Whether the worker exceeded max_poll_interval_ms while it had the delivery.

    Manual: "after this long without a consume call, the consumer releases its records".
    """
    worker = delivery.worker
    starts = [each.start for each in worker.calls[1:]] + [NEVER]
    return any(
        call.end + worker.max_poll_seconds - RACE_SECONDS <= min(start, until) and delivery.acquired_at <= start
        for call, start in zip(worker.calls, starts)
    )


def may_have_lost_lock(history, run, delivery, until):
    """Whether a fault has touched this lock by `until`. Faults elsewhere in the cluster or the run do not count.

    Manual: "The broker redelivers a record after a release, an expired lock, a lost connection or a leader change".
    Manual: "Renewal needs a responsive event loop".
    Manual: "Whether locks can be renewed" is a group config.
    """
    start = delivery.acquired_at
    if min(delivery.worker.crashed_at, delivery.job.deleted_at) <= until or _was_absent(delivery, until):
        return True
    if was_frozen(history, delivery.worker, start, until):
        return True
    if not run.renews and until - start >= LOCK_SECONDS - RACE_SECONDS:
        return True
    is_touched = delivery.broken_at <= until or any(
        each.is_troubled and each.broker_id == delivery.broker_id and each.sent_at <= until and start <= each.ended_at
        for each in delivery.worker.requests
    )
    return is_touched and (not run.renews or has_cluster_fault(history, start, until))


def _is_cut_short(delivery):
    """Whether the worker stopped too abruptly to send the application's verdict.

    Manual: "Acknowledgements that it cannot send in that time are lost, so their records are redelivered".
    Manual: "Cancelling its Future cancels the handlers and commits the finished records; the consumer stays open and
    redelivers the rest".
    """
    worker = delivery.worker
    if worker.close_timeout_ms < SHORT_CLOSE_MS and worker.stopped_at <= delivery.decided_at + ACKNOWLEDGEMENT_SECONDS:
        return True
    return worker.cancelled_at <= delivery.decided_at + RACE_SECONDS


def _sent(run):
    """Yield the time, type and Delivery of each acknowledgement that ends a lock."""
    for request in (request for worker in run.workers for request in worker.requests):
        for each in request.acknowledgements:
            if each.delivery is not None and each.type != RENEW:
                yield request.sent_at, each.type, each.delivery


def _was_decided(delivery, verdict, time):
    """process() continues a running job under its next lock, so an earlier delivery's verdict counts too.

    Manual: "If a record returns to the same worker after a lost lock, it continues under the new lock".
    """
    worker = delivery.worker
    candidates = (
        [each for each in delivery.job.deliveries if each.worker is worker] if worker.runs_process else [delivery]
    )
    return any(each.verdict == verdict and each.decided_at <= time for each in candidates)


@share_check
def only_finished_jobs_are_accepted_or_rejected(history, run):
    for time, kind, delivery in _sent(run):
        if kind != RELEASE:
            yield APPLIED
            is_dead_letter = (
                kind == ACCEPT and delivery.worker.has_dead_letters and delivery.job.dead_lettered_at <= time
            )
            if not (is_dead_letter or _was_decided(delivery, kind, time)):
                yield Violation(
                    f"unfinished job acknowledged ({kind})", f"{delivery.worker} sent {kind} for {delivery}"
                )


@share_check
def jobs_are_released_only_for_a_reason(history, run):
    """Manual: "close() leaves the group and releases the waiting records at once".
    Manual: "process() abandons a recreated topic's old records".
    """
    for time, kind, delivery in _sent(run):
        if kind != RELEASE or delivery.job.deleted_at <= time or _was_absent(delivery, time):
            continue
        yield APPLIED
        if delivery.is_finished and delivery.decided_at <= time:
            if not (_is_cut_short(delivery) or delivery.redelivered_at <= time):
                yield Violation("finished job released", f"{delivery.worker} released {delivery}")
        elif min(delivery.decided_at, delivery.worker.stopped_at) > time:
            yield Violation("job released unasked", f"{delivery.worker} released {delivery}")


@share_check
def finished_jobs_do_not_run_again(history, run):
    for delivery in (each for each in run.deliveries() if each.is_finished):
        until = min(delivery.redelivered_at, delivery.confirmed_at)
        is_exempt = _is_cut_short(delivery) or may_have_lost_lock(history, run, delivery, until)
        if not is_exempt:
            yield APPLIED
        for each in delivery.job.deliveries:
            is_repeated = any(span.start > delivery.decided_at for span in each.runs)
            if is_repeated and (each is delivery or (each.count > delivery.count and not is_exempt)):
                yield Violation("finished job ran again", f"{delivery.worker} finished {delivery}, but {each} ran")


@share_check
def held_jobs_stay_locked(history, run):
    """A worker renews its locks, also those of a revoked partition, until it has a verdict or stops."""
    released = {delivery for _, kind, delivery in _sent(run) if kind == RELEASE}
    for delivery in run.deliveries():
        until = min(delivery.decided_at, delivery.confirmed_at, delivery.worker.stopped_at, delivery.redelivered_at)
        if delivery in released or may_have_lost_lock(history, run, delivery, until):
            continue
        if until - delivery.acquired_at > LOCK_SECONDS:
            yield APPLIED
        if until == delivery.redelivered_at < NEVER:
            yield Violation("lock lost without a fault", f"{delivery.worker} still held {delivery}")


@share_check
def verdicts_reach_the_broker(history, run):
    for delivery in (each for each in run.deliveries() if each.verdict):
        deadline = delivery.decided_at + ACKNOWLEDGEMENT_SECONDS
        if not (_is_cut_short(delivery) or may_have_lost_lock(history, run, delivery, deadline)):
            yield APPLIED
            if delivery.confirmed_at > deadline:
                text = f"{delivery.worker} did not send {delivery.verdict} for {delivery} in time"
                yield Violation("acknowledgement not sent", text)


@share_check
def failed_acknowledgements_are_reported(history, run):
    """commit() raises, and the metrics count a failure, unless the broker has confirmed the acknowledgement."""
    for worker in (each for each in run.workers if not each.runs_process):
        finished = [each for each in worker.deliveries if each.is_finished]
        since = 0.0
        for commit in worker.commits:
            for each in () if commit.has_failed else finished:
                if since < each.decided_at <= commit.start:
                    yield APPLIED
                    if each.outcome != each.verdict or each.confirmed_at > commit.end:
                        yield Violation("commit() hid a failure", f"{worker} has not acknowledged {each}")
            since = commit.start
        unconfirmed = sum(each.outcome != each.verdict for each in finished)
        if worker.crashed_at == NEVER and worker.failed_count != unconfirmed:
            text = f"{worker} counted {worker.failed_count} failed acknowledgements instead of {unconfirmed}"
            yield Violation("failed acknowledgements miscounted", text)


@share_check
def only_confirmed_acknowledgements_count(history, run):
    """An acknowledgement stays in the lock tracker until the broker confirms it, or it is reported as failed."""
    for worker in (each for each in run.workers if each.crashed_at == NEVER and each.finished_count):
        yield APPLIED
        confirmed = sum(each.outcome in (ACCEPT, REJECT) for each in worker.deliveries)
        if worker.finished_count > confirmed:
            text = f"{worker} counted {worker.finished_count} acknowledgements, but brokers confirmed {confirmed}"
            yield Violation("unconfirmed acknowledgement counted", text)


CHECKS = (
    only_finished_jobs_are_accepted_or_rejected,
    jobs_are_released_only_for_a_reason,
    finished_jobs_do_not_run_again,
    held_jobs_stay_locked,
    verdicts_reach_the_broker,
    failed_acknowledgements_are_reported,
    only_confirmed_acknowledgements_count,
)
