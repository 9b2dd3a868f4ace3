"""A share group's job is finished, dead-lettered or still queued, and its workers keep making progress.

See docs/share_groups.rst. The workload describes its run as the History's conditions, of the kinds below.
"""

import collections
import functools
import re

from tests.simulation.history import FAULT, Violation

# What a job's handler does: return soon, outlast the lock, always raise, or crash its process
HEALTHY = "healthy"
SLOW = "slow"
POISON = "poison"
CRASHING = "crashing"

Setup = collections.namedtuple("Setup", "limit has_dead_letters renews")
Job = collections.namedtuple("Job", "id kind topic partition offset")
JobDelivery = collections.namedtuple("JobDelivery", "process job count")

# Kinds of Condition, and their subjects
SETUP = "share group"  # the Setup
ENQUEUED = "job enqueued"  # the Job
DELETED = "job deleted with its topic"  # the Job
ACQUIRED = "job acquired"  # the JobDelivery, when the broker increments the delivery count
RECEIVED = "job received"  # the JobDelivery, when the member reads the response
HANDLING = "job in its handler"  # the JobDelivery
FINISHED = "job finished"  # the Job
SKIPPED = "job skipped"  # the Job
DEAD_LETTERED = "job dead-lettered"  # the Job
DROP_LOGGED = "last delivery logged as an error"  # the log line
LIMIT_READ = "delivery limit read"  # the process
STOPPED = "process() ended"  # the process
SHORT_CLOSE = "close() with a short timeout"  # the process
CRASHED = "process crashed"  # the process
OUTAGE = "downstream outage"  # None
EMPTY_FETCH = "empty fetch"  # (process, broker id), when it is sent
THROTTLED = "throttled fetch"  # (process, broker id), when the member reads the response

# These faults do not affect the brokers or the network.
APPLICATION_FAULTS = {"cancellation", "close", "crash"}
DEFAULT_LIMIT = 5
# A broken connection can delay a dead letter for this long after its fault.
FAULT_EFFECT_SECONDS = 10
# An enqueued job waits at most this long while no handler runs. That includes the start of the first worker.
MAX_IDLE_SECONDS = 5
MAX_EMPTY_FETCHES_PER_SECOND = 25
QUOTA_WINDOW_SECONDS = 11

_DROP = re.compile(r"of (\S+)\[(\d+)\] at offsets? (\d+)(?: to (\d+))? ended unfinished")


def _all(history, kind):
    return [each for each in history.conditions if each.kind == kind]


def _subjects(history, kind):
    return {each.subject for each in _all(history, kind)}


def _times(history, kind):
    """Return {subject: start times}."""
    found = collections.defaultdict(list)
    for each in _all(history, kind):
        found[each.subject].append(each.start)
    return found


def _is_last(setup, delivery):
    return delivery.count >= setup.limit


def _knew_limit(history, setup, process, time):
    return setup.limit == DEFAULT_LIMIT or process in history.subjects(LIMIT_READ, 0, time)


def _logged_at(history, job):
    """Return when an error named the job's offset, or None."""
    for each in _all(history, DROP_LOGGED):
        topic, partition, first, last = _DROP.search(each.subject).groups()
        if (topic, int(partition)) == (job.topic, job.partition) and int(first) <= job.offset <= int(last or first):
            return each.start
    return None


def _lost_jobs(history):
    accounted = set().union(*(_subjects(history, kind) for kind in (FINISHED, SKIPPED, DEAD_LETTERED, DELETED)))
    return sorted(_subjects(history, ENQUEUED) - accounted)


def _is_fault_free(history, setup):
    return setup.renews and not (_all(history, FAULT) or _all(history, OUTAGE))


def _for_share_groups(check):
    """Call `check` with the History and its Setup, if it has one."""

    @functools.wraps(check)
    def checked(history):
        return [violation for setup in _subjects(history, SETUP) for violation in check(history, setup)]

    return checked


@_for_share_groups
def jobs_are_accounted_for(history, setup):
    """Only a last delivery that no member receives, or whose member crashes, may be dropped without an error log."""
    for job in _lost_jobs(history):
        if not any(each.job == job and _is_last(setup, each) for each in _subjects(history, ACQUIRED)):
            yield Violation("job lost before its last delivery", f"{job} is neither finished nor dead-lettered")
        for received in _all(history, RECEIVED):
            delivery = received.subject
            process = received.subject.process
            if delivery.job != job or not _is_last(setup, delivery) or process in _subjects(history, CRASHED):
                continue
            if not _knew_limit(history, setup, process, received.start):
                continue
            logged_at = _logged_at(history, job)
            if logged_at is None:
                yield Violation("job dropped silently", f"{process} had the last delivery of {job}")
            elif setup.has_dead_letters and process not in _subjects(history, SHORT_CLOSE):
                faults = history.subjects(FAULT, received.start - FAULT_EFFECT_SECONDS, logged_at)
                if APPLICATION_FAULTS.issuperset(faults):
                    yield Violation("last delivery not dead-lettered", f"{process} released {job}")


@_for_share_groups
def healthy_jobs_are_not_failed(history, setup):
    """A member dead-letters a healthy job only if it stops during a delivery that it assumes to be the last."""
    stopped = _subjects(history, STOPPED) | _subjects(history, DELETED)

    def was_abandoned(received):
        delivery = received.subject
        limit = setup.limit if _knew_limit(history, setup, delivery.process, received.start) else 2
        return delivery.count >= limit and (delivery.process in stopped or delivery.job in stopped)

    abandoned = {each.subject.job for each in _all(history, RECEIVED) if was_abandoned(each)}
    for job in sorted(_subjects(history, DEAD_LETTERED) - abandoned | _subjects(history, SKIPPED)):
        if job.kind != POISON:
            yield Violation("healthy job failed", f"{job} was dead-lettered or skipped")


@_for_share_groups
def jobs_near_the_limit_run_alone(history, setup):
    calls = _all(history, HANDLING)
    for call in calls:
        process, job, count = call.subject
        received_at = min(each.start for each in _all(history, RECEIVED) if each.subject == call.subject)
        if count < max(2, setup.limit - 1) or not _knew_limit(history, setup, process, received_at):
            continue
        for other in calls:
            overlaps = other is not call and other.start < call.end and call.start < other.end
            if overlaps and other.subject.process == process and not _subjects(history, DELETED):
                text = f"{process} ran delivery {count} of {job} together with {other.subject.job}"
                yield Violation("job near its limit not alone", text)


@_for_share_groups
def one_poison_pill_drops_no_healthy_job(history, setup):
    """This needs two isolated deliveries, which a limit of 2 lacks. A failing job may be in its backoff meanwhile."""
    pills = [job for job in _subjects(history, ENQUEUED) if job.kind == CRASHING]
    if len(pills) <= 1 and setup.limit > 2 and _is_fault_free(history, setup):
        for job in (each for each in _lost_jobs(history) if each.kind in (HEALTHY, SLOW)):
            yield Violation("job dropped with a poison pill", f"{job} is neither finished nor dead-lettered")


@_for_share_groups
def failing_jobs_do_not_delay_others(history, setup):
    if _all(history, CRASHED) or not _is_fault_free(history, setup):
        return
    calls = _all(history, HANDLING)
    for enqueued in _all(history, ENQUEUED):
        idle = 0.0
        busy_until = enqueued.start
        for call in calls:
            idle = idle + max(0, call.start - busy_until)
            busy_until = max(busy_until, call.end)
            if call.subject.job == enqueued.subject:
                break
        if idle > MAX_IDLE_SECONDS:
            yield Violation("job delayed", f"{enqueued.subject} waited {idle:.1f} s while no handler was running")


@_for_share_groups
def fetches_are_paced(history, setup):
    most = MAX_EMPTY_FETCHES_PER_SECOND
    fetches = _times(history, EMPTY_FETCH)
    for (process, broker_id), times in fetches.items():
        if any(later - earlier < 1 for earlier, later in zip(times, times[most:])):
            yield Violation("request storm", f"{process} sent broker {broker_id} over {most} empty fetches in a second")
    for (process, broker_id), times in _times(history, THROTTLED).items():
        if any(0 < sent - time < QUOTA_WINDOW_SECONDS for time in times for sent in fetches[process, broker_id]):
            yield Violation("fetch within the quota window", f"{process} did not pause for broker {broker_id}")


CHECKS = (
    jobs_are_accounted_for,
    healthy_jobs_are_not_failed,
    jobs_near_the_limit_run_alone,
    one_poison_pill_drops_no_healthy_job,
    failing_jobs_do_not_delay_others,
    fetches_are_paced,
)
