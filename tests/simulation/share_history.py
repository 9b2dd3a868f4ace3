"""What the share group workload adds to the History: its jobs, workers, deliveries and share session requests.

Times are seconds on the virtual clock. The time of something that never happened is NEVER.
"""

import collections
import dataclasses
import functools
import math

NEVER = math.inf

# The kind of Condition whose subject is the ShareRun
SHARE_RUN = "share group"

# What a job does: return soon, outlast the lock, always raise, fail to deserialize, or crash its process
HEALTHY = "healthy"
SLOW = "slow"
POISON = "poison"
UNDECODABLE = "undecodable"
CRASHING = "crashing"

# Acknowledgement types, and their names by number
ACCEPT = "ACCEPT"
RELEASE = "RELEASE"
REJECT = "REJECT"
RENEW = "RENEW"
ACKNOWLEDGEMENT_TYPES = ("GAP", ACCEPT, RELEASE, REJECT, RENEW)

LOCK_SECONDS = 2
DEFAULT_LIMIT = 5
# With less time than this, close() may be unable to write a dead letter or to send its acknowledgements.
SHORT_CLOSE_MS = 2000

Span = collections.namedtuple("Span", "start end")
ConsumeCall = collections.namedtuple("ConsumeCall", "start end max_records")
# A commit() that returned, or that raised CommitFailedError
Commit = collections.namedtuple("Commit", "start end has_failed")
# The (topic id, partition) pairs in a heartbeat response, and when the worker read it
Assignment = collections.namedtuple("Assignment", "time partitions")

_entity = dataclasses.dataclass(eq=False, repr=False)


def _list():
    return dataclasses.field(default_factory=list)


@_entity
class Job:
    """`partition` is (topic id, index).

    At `logged_at`, an error log said that the last delivery at its offset ended unfinished. After a topic is recreated,
    that can mean a job of the deleted topic. At `dropped_at`, such a log could only mean this job.
    """

    id: int
    kind: str = HEALTHY
    enqueued_at: float = 0.0
    partition: tuple | None = None
    deleted_at: float = NEVER
    dead_lettered_at: float = NEVER
    logged_at: float = NEVER
    dropped_at: float = NEVER
    deliveries: list = _list()

    def __str__(self):
        return f"j{self.id}"


@_entity
class Worker:
    """One ShareConsumer. It runs process() with `slots` for records, or calls consume() if `slots` is None.

    `stopped_at` is when close() was called, or process() was cancelled. `pill` is the Delivery that crashed it.
    `failed_count` and `finished_count` are the final metrics of failed acknowledgements, and of accepts and rejects.
    """

    name: str
    slots: int | None = None
    has_dead_letters: bool = False
    backoff_seconds: float = 1.0
    max_poll_seconds: float = NEVER
    limit_read_at: float = NEVER
    stopped_at: float = NEVER
    cancelled_at: float = NEVER
    crashed_at: float = NEVER
    close_timeout_ms: float = NEVER
    pill: Delivery | None = None
    failed_count: int = 0
    finished_count: int = 0
    deliveries: list = _list()
    requests: list = _list()
    assignments: list = _list()
    calls: list = _list()
    commits: list = _list()

    def __str__(self):
        return self.name

    @property
    def runs_process(self):
        return self.slots is not None


@_entity
class Delivery:
    """One lock on a job. `runs` are the Spans in which the application worked on it.

    `verdict` is the acknowledgement type that the application asked for, at `decided_at`. `confirmed_at` is when the
    worker read that the broker had stored its `outcome`. By `broken_at`, the lock's connection had closed, a
    late request had disturbed its session, or its partition had a new leader epoch. At `lost_at`, after a run,
    health() showed no lock on its partition.
    """

    job: Job
    worker: Worker
    count: int = 1
    broker_id: int = 1
    acquired_at: float = 0.0
    received_at: float = NEVER
    verdict: str | None = None
    decided_at: float = NEVER
    outcome: str | None = None
    confirmed_at: float = NEVER
    broken_at: float = NEVER
    lost_at: float = NEVER
    runs: list = _list()

    def __str__(self):
        return f"delivery {self.count} of {self.job}"

    @property
    def is_finished(self):
        return self.verdict in (ACCEPT, REJECT)

    @property
    def redelivered_at(self):
        return next((each.acquired_at for each in self.job.deliveries if each.count > self.count), NEVER)


# `delivery` is the latest that the worker has received for the offset from the same broker, or None.
Acknowledgement = collections.namedtuple("Acknowledgement", "partition offset type delivery")


@_entity
class Request:
    """A ShareFetch or ShareAcknowledge request, as its worker saw it. A partition is (topic id, index).

    `max_records` is 0 unless it can acquire records. `is_troubled` means that its response was missing, late or
    throttled, or had an error.
    """

    broker_id: int = 1
    is_fetch: bool = True
    epoch: int = 1
    max_records: int = 0
    sent_at: float = 0.0
    ended_at: float = NEVER
    partitions: frozenset = frozenset()
    forgotten: frozenset = frozenset()
    acknowledgements: list = _list()
    is_troubled: bool = False
    is_throttled: bool = False
    is_empty: bool = False


@_entity
class ShareRun:
    """`limit` is the group's delivery limit, and `renews` says whether it allows lock renewal."""

    limit: int = DEFAULT_LIMIT
    renews: bool = True
    jobs: list = _list()
    workers: list = _list()

    def deliveries(self):
        return [delivery for worker in self.workers for delivery in worker.deliveries]

    def knows_limit(self, delivery):
        """Whether the worker knew the delivery limit when it received the job."""
        return self.limit == DEFAULT_LIMIT or delivery.worker.limit_read_at <= delivery.received_at


def share_check(check):
    """Call `check` with the History and its ShareRun, if it has one."""

    @functools.wraps(check)
    def checked(history):
        for run in history.subjects(SHARE_RUN, 0, NEVER):
            yield from check(history, run)

    return checked
