"""A share group's job is finished, dead-lettered or still queued, and its workers keep making progress.

See "The delivery limit" and "Processing records" in docs/share_groups.rst.
"""

from tests.simulation.checks.share_locks import (
    APPLICATION_FAULTS,
    RACE_SECONDS,
    has_cluster_fault,
    may_have_lost_lock,
    was_frozen,
)
from tests.simulation.checks.share_sessions import STALLED_SECONDS
from tests.simulation.history import APPLIED, FAULT, FROZEN, OUTAGE, Violation
from tests.simulation.share_history import (
    HEALTHY,
    NEVER,
    REJECT,
    SHORT_CLOSE_MS,
    SLOW,
    UNDECODABLE,
    Span,
    share_check,
)

# These faults do not affect the producer of dead letters.
SESSION_FAULTS = frozenset({"session_errors", "session_reset"})
# An enqueued job waits at most this long while nothing explains it.
MAX_IDLE_SECONDS = 3
# A worker has resumed this long after a fault.
BACKOFF_SECONDS = 5
# The longest pause between two fetches while the circuit breaker is open
PROBE_SECONDS = 1.1
# A retry backoff of this length leaves time for a fetch.
MIN_BACKOFF_SECONDS = 0.15
# A worker notices this late that its next probe is due.
PROBE_DELAY_SECONDS = 0.5
# The pause after a throttled fetch: the quota window and the throttle time
THROTTLE_PAUSE_SECONDS = 12


def _is_healthy(job):
    return job.kind in (HEALTHY, SLOW)


def _is_lost(job):
    is_finished = any(each.is_finished for each in job.deliveries)
    return not is_finished and job.dead_lettered_at == NEVER and job.deleted_at == NEVER


def _last_deliveries(run, job):
    return [each for each in job.deliveries if each.count >= run.limit]


@share_check
def jobs_are_accounted_for(history, run):
    """Manual: "If the last one, by default the fifth, ends unfinished, the broker drops the record"."""
    for job in run.jobs:
        yield APPLIED
        if _is_lost(job) and not _last_deliveries(run, job):
            yield Violation("job lost before its last delivery", f"{job} is neither finished nor dead-lettered")


@share_check
def last_deliveries_are_kept_or_logged(history, run):
    """Only a last delivery that no worker receives, or whose worker crashes, may be dropped without an error log.

    process() drops one only when it ends, and only if it cannot write a dead letter.
    Manual: "The worker crashes while it holds the last delivery".
    Manual: "The response with the last delivery does not arrive".
    Manual: "Until it has read the limit, it assumes 5".
    Manual: "The write must finish within the timeout_ms of close()".
    """
    for delivery in (each for job in run.jobs for each in _last_deliveries(run, job)):
        job = delivery.job
        worker = delivery.worker
        if delivery.received_at == NEVER or not run.knows_limit(delivery):
            continue
        if worker.crashed_at < job.logged_at and delivery.confirmed_at == NEVER:
            continue
        yield APPLIED
        if delivery.lost_at < job.logged_at:
            yield Violation("lost lock not logged", f"{worker} lost the last {delivery}")
        if not _is_lost(job):
            continue
        if job.logged_at == NEVER:
            yield Violation("job dropped silently", f"{worker} had the last {delivery}")
        elif worker.runs_process and job.dropped_at < worker.stopped_at:
            yield Violation("last delivery abandoned", f"{worker} dropped {job} while process() was running")
        elif worker.has_dead_letters and worker.close_timeout_ms >= SHORT_CLOSE_MS:
            closing = worker.stopped_at, job.dropped_at
            if not (has_cluster_fault(history, *closing, SESSION_FAULTS) or was_frozen(history, worker, *closing)):
                yield Violation("last delivery not dead-lettered", f"{worker} released {job}")


@share_check
def healthy_jobs_are_not_failed(history, run):
    """process() dead-letters a healthy job only if it ends, or the topic is deleted, during the job's last delivery.

    Manual: "This applies to healthy jobs too, and during an outage".
    Manual: "process() abandons a recreated topic's old records as if it had ended".
    """
    for job in filter(_is_healthy, run.jobs):
        yield APPLIED
        ends = [min(each.worker.stopped_at, job.deleted_at) for each in _last_deliveries(run, job)]
        if job.dead_lettered_at < min(ends, default=NEVER) or any(each.verdict == REJECT for each in job.deliveries):
            yield Violation("healthy job failed", f"{job} was dead-lettered or skipped")


def _is_isolated(run, delivery):
    return delivery.count >= max(2, run.limit - 1) and run.knows_limit(delivery)


def _fetches(worker):
    """Return the Spans in which the worker waited for a fetch that could acquire records.

    Manual: "A fetch that is unanswered for 5 s no longer counts".
    """
    fetches = [each for each in worker.requests if each.max_records]
    return [Span(each.sent_at, min(each.ended_at, each.sent_at + STALLED_SECONDS)) for each in fetches]


@share_check
def jobs_near_the_limit_run_alone(history, run):
    """The handlers of a deleted topic's jobs are abandoned, so nothing waits for them.

    Manual: "Their handlers may still run, but nothing waits for them".
    Manual: "Until it has read the limit, it assumes 5".
    """
    for worker in (each for each in run.workers if each.runs_process):
        spans = [(each, span) for each in worker.deliveries for span in each.runs if span.end < each.job.deleted_at]
        fetches = _fetches(worker)
        for delivery, span in spans:
            if not _is_isolated(run, delivery):
                continue
            yield APPLIED
            for other, each in spans:
                if other is not delivery and each.start < span.end and span.start < each.end:
                    yield Violation("job near its limit not alone", f"{worker} ran {delivery} with {other}")
            if any(each.start < span.end and span.start < each.end for each in fetches):
                yield Violation("fetch during an isolated delivery", f"{worker} fetched while it ran {delivery}")


def _may_be_paused(history, run, delivery, end):
    """Whether a fault, an outage or a revocation may have stopped the fetches of the delivery's partition by `end`.

    Manual: "During a deserializer outage, the affected records stay locked, and the worker fetches only from its other
    partitions".
    """
    worker = delivery.worker
    start = delivery.acquired_at - PROBE_SECONDS
    is_assigned = any(
        each.start <= delivery.acquired_at and end <= each.end
        for each in _assigned_periods([worker], delivery.job.partition)
    )
    return (
        not is_assigned
        or may_have_lost_lock(history, run, delivery, end)
        or not APPLICATION_FAULTS.issuperset(history.subjects(FAULT, start, end))
        or history.subjects(OUTAGE, start - BACKOFF_SECONDS, end)
    )


def _isolated_dead_letters(run, worker):
    """Return the Spans in which the worker wrote the dead letter of an isolated delivery, which is still unfinished.

    Manual: "A redelivered record runs alone on its last two deliveries".
    """
    return [
        Span(each.runs[-1].end if each.runs else each.received_at, each.job.dead_lettered_at)
        for each in worker.deliveries
        if _is_isolated(run, each) and each.job.dead_lettered_at < each.redelivered_at
    ]


@share_check
def isolated_retries_do_not_block_others(history, run):
    """During the retry backoff of an isolated job, its worker runs other jobs or fetches them."""
    for delivery in (each for each in run.deliveries() if _is_isolated(run, each)):
        worker = delivery.worker
        for failed, retry in zip(delivery.runs, delivery.runs[1:]):
            received_at = max(each.received_at for each in worker.deliveries if each.received_at <= retry.start)
            # Manual: "It slows to one record per backoff_ms, or per second if that is shorter".
            start = max(failed.end, received_at + worker.backoff_seconds + PROBE_DELAY_SECONDS)
            writes = _isolated_dead_letters(run, worker)
            start = max([start] + [each.end for each in writes if each.start < retry.start])
            if retry.start - start < MIN_BACKOFF_SECONDS or _may_be_paused(history, run, delivery, retry.start):
                continue
            yield APPLIED
            work = _fetches(worker) + [span for each in worker.deliveries for span in each.runs]
            if not any(each.start < retry.start and failed.end < each.end for each in work):
                yield Violation("retry backoff blocked a worker", f"{worker} was idle between attempts of {delivery}")


def _pill_that_ended(history, run, delivery):
    """Return the poison pill, if nothing else has ended the delivery, and the pill was at least as near the limit."""
    worker = delivery.worker
    if worker.pill is None or not worker.runs_process or worker.pill.count < delivery.count:
        return None
    period = delivery.received_at, worker.crashed_at - RACE_SECONDS
    ended_at = min(worker.stopped_at, delivery.confirmed_at, delivery.redelivered_at)
    is_held = delivery.received_at <= worker.crashed_at <= ended_at
    is_disturbed = history.subjects(OUTAGE, *period) or may_have_lost_lock(history, run, delivery, period[1])
    return worker.pill.job if is_held and run.knows_limit(delivery) and not is_disturbed else None


@share_check
def one_poison_pill_drops_no_healthy_job(history, run):
    """This needs two isolated deliveries, which a limit of 2 lacks.

    Manual: "It can also drop a job that is in its retry backoff at that moment, and healthy jobs if there are several
    poison pills or the limit is 2".
    """
    for job in run.jobs if run.limit > 2 else ():
        pills = [_pill_that_ended(history, run, each) for each in job.deliveries]
        if len(pills) > 1 and pills[-1] is not None and pills[-1] is pills[-2]:
            # Usually the job is the pill itself, which has had its isolated deliveries alone.
            yield APPLIED
            if _is_healthy(job) and _is_lost(job):
                yield Violation("job dropped with a poison pill", f"{job} was dropped together with {pills[-1]}")


def _explained_waits(history, run):
    """Return the Spans in which any queued job may have to wait.

    Manual: "process() acquires only as many records as its free handlers can start".
    Manual: "kiel logs a warning and stops fetching from that broker for the throttle time plus 11 seconds".
    Manual: "The breaker is open, and the latest fetch redelivered a record for one of its last three deliveries".
    """
    faults = [each for each in history.conditions if each.kind in (FAULT, FROZEN, OUTAGE)]
    spans = [Span(each.start, each.end + BACKOFF_SECONDS) for each in faults if each.subject not in APPLICATION_FAULTS]
    for worker in run.workers:
        spans += [Span(call.end, following.start) for call, following in zip(worker.calls, worker.calls[1:])]
        throttled = [each.ended_at for each in worker.requests if each.is_throttled]
        spans += [Span(time, time + THROTTLE_PAUSE_SECONDS) for time in throttled]
    for each in run.deliveries():
        spans += each.runs
        if each.received_at < NEVER:
            # A backlog costs a round trip per fetch.
            spans.append(Span(2 * each.acquired_at - each.received_at, each.received_at))
        if each.count > max(1, run.limit - 3):
            spans.append(Span(each.acquired_at, each.acquired_at + PROBE_SECONDS))
    return spans


def _gaps(spans):
    """Yield the Spans between these, including those before the first and after the last."""
    until = 0.0
    for span in sorted(spans):
        if span.start > until:
            yield Span(until, span.start)
        until = max(until, span.end)
    yield Span(until, NEVER)


def _assigned_periods(workers, partition):
    for worker in workers:
        ends = [each.time for each in worker.assignments[1:]] + [NEVER]
        for assignment, end in zip(worker.assignments, ends):
            if partition in assignment.partitions and assignment.time < worker.stopped_at:
                yield Span(assignment.time, min(end, worker.stopped_at))


@share_check
def failing_jobs_do_not_delay_others(history, run):
    explained = _explained_waits(history, run)
    partitions = {job.partition for job in run.jobs}
    idle_periods = {
        each: list(_gaps([*explained, *_gaps(_assigned_periods(run.workers, each))])) for each in partitions
    }
    for job in run.jobs:
        starts = [span.start for each in job.deliveries for span in each.runs]
        if not starts or job.kind == UNDECODABLE:
            continue
        started_at = min(starts)
        periods = idle_periods[job.partition]
        idle = sum(max(0, min(each.end, started_at) - max(each.start, job.enqueued_at)) for each in periods)
        if idle:
            yield APPLIED
        if idle > MAX_IDLE_SECONDS:
            yield Violation("job delayed", f"{job} waited {idle:.1f} s while no handler was running")


CHECKS = (
    jobs_are_accounted_for,
    last_deliveries_are_kept_or_logged,
    healthy_jobs_are_not_failed,
    jobs_near_the_limit_run_alone,
    isolated_retries_do_not_block_others,
    one_poison_pill_drops_no_healthy_job,
    failing_jobs_do_not_delay_others,
)
