"""The record of a run that the checks read: the results that applications saw, the faults, and every log."""

import collections
import contextlib
import dataclasses
import math

# Outcomes of a record. It is UNOBSERVED if the application crashed, cancelled the call or got no individual result.
PENDING = "pending"
ACKNOWLEDGED = "acknowledged"
FAILED = "failed"
UNCERTAIN = "uncertain"
UNOBSERVED = "unobserved"

# States of a log entry, and outcomes of a transaction besides UNCERTAIN. A non-transactional entry is COMMITTED.
OPEN = "open"
COMMITTED = "committed"
ABORTED = "aborted"

# Kinds of Condition, and their subjects
FAULT = "fault"  # the fault's name
STARTED = "started"  # the process
CLOSING = "closing"  # the process
CLOSE_EXPIRED = "close() timed out"  # the process
WRITE_DENIED = "Write denied"  # the topic
READ_DENIED = "Read denied"  # the topic
BATCH_LIMIT = "max.message.bytes"  # the limit
REQUEST_LIMIT = "socket.request.max.bytes"  # the limit
RECORD_LIMIT = "max_request_bytes or buffer_bytes"  # the limit
KEY_REQUIRED = "compacted"  # the topic
STATE_LOST = "producer state lost"  # the topic, which was recreated alone or with its cluster
LATE_END_TXN = "late EndTxn"  # the transactional id; the client had already closed the request's connection
LATE_JOIN = "late JoinGroup"  # the group instance id; the request had no member id, and its connection was closed
LATE_HEARTBEAT_JOIN = "late KIP-848 join"  # the process; it had already closed the request's connection
DISCOVERED = "has the metadata"  # the process and the topic
UNLISTED = "unlisted"  # a stale metadata response omitted the partition with this index
STALE_SESSION = "stale session"  # the process whose heartbeat an isolated coordinator accepted
OLD_TOPIC_ID = "old topic id"  # the process that received it in a stale metadata response
FROZEN = "frozen"  # the process
REMOVED = "removed from its group"  # the process
DISTURBED = "disturbed"  # the process: it crashed, froze, stalled, was removed or had too little time to close
OUTAGE = "outage"  # the handlers' dependency
CLOCK_STEP = "clock step"  # the seconds by which the wall clock was set
STALLED = "stalled"  # the deserializer
PAUSED = "paused"  # the process, which has paused its input
ENCOUNTER = "encounter"  # a process() member, and what it met; see checks/processing_pairs.py
FENCED = "fenced"  # the process, which has received FencedError
STATE_EXPIRED = "producer state expired"  # the topic and partition

# Outcomes of a handler call, besides FAILED. It stays PENDING if it is cancelled, or its process crashes.
SUCCEEDED = "succeeded"

Event = collections.namedtuple("Event", "time actor text is_routine")
# `value` is a checksum. The application leaves `timestamp` None to have the current time.
Contents = collections.namedtuple("Contents", "key value headers timestamp")
Entry = collections.namedtuple("Entry", "offset record_id state contents", defaults=(None,))
# produce_many() raised a ProduceError with these counts, after it had read `records`.
BulkFailure = collections.namedtuple("BulkFailure", "records acknowledged failed")
# A record was sent to a retry or dead-letter topic, or skipped. `kind` is that of the ProcessingEvent.
Routing = collections.namedtuple("Routing", "time process record_id kind")
# An unclean election removed a partition's last records. `before` is its whole Log until then, and `lost` their Log.
Truncation = collections.namedtuple("Truncation", "time before lost")
Violation = collections.namedtuple("Violation", "kind text")
# A check yields this for a case that it has judged.
APPLIED = "applied"


@dataclasses.dataclass
class Record:
    """Ids follow call order. A fresh record is produced after the faults. `source` is the id of its input record.

    `chosen_partition` is the application's choice, and `partition` is the one that the producer reported.
    """

    id: int
    producer: str
    topic: str
    size: int = 0
    produced_at: float = 0.0
    finished_at: float = math.inf
    outcome: str = PENDING
    cause: str = ""
    partition: int | None = None
    offset: int | None = None
    is_transactional: bool = False
    is_fresh: bool = False
    source: int | None = None
    contents: Contents | None = None
    chosen_partition: int | None = None
    leader_epoch: int | None = None

    def __str__(self):
        return f"r{self.id}"


@dataclasses.dataclass
class Transaction:
    """It is OPEN until the application asks to commit it, and then UNCERTAIN until the application learns more."""

    id: int
    transactional_id: str
    began_at: float = 0.0
    outcome: str = OPEN
    records: list = dataclasses.field(default_factory=list)

    def __str__(self):
        return f"t{self.id}"


@dataclasses.dataclass
class Job:
    """A record for process(). `kind` says how handlers react to it. An `is_prompt` job must not have to wait."""

    id: int
    partition: int
    key: bytes | None
    kind: str
    produced_at: float = 0.0
    is_prompt: bool = False


@dataclasses.dataclass
class HandlerCall:
    """`options` are the arguments of process(). `assignment` counts the process's rebalances.

    `is_breaker_open` is the circuit breaker's state when the call began. `has_outage_error` means that it failed with
    one of the ``outage_errors``, and `is_permanent` with a ``dont_retry`` error. `outage` is the kind of outage during
    which it began. `is_assigned` and `is_paused` are what the application then knew of its records' partitions, and
    `silent_seconds` is the time since the coordinator had last heard from the process. The handler ran until
    `stopped_at`, even if it was cancelled, and may have asked for `retry_after_ms`.
    """

    process: str
    options: dict
    assignment: int
    record_ids: list
    attempt: int
    began_at: float
    ended_at: float = math.inf
    outcome: str = PENDING
    is_breaker_open: bool = False
    has_outage_error: bool = False
    is_permanent: bool = False
    outage: str | None = None
    is_assigned: bool = True
    is_paused: bool = False
    silent_seconds: float = 0.0
    stopped_at: float = 0.0
    retry_after_ms: int = 0


@dataclasses.dataclass
class Log:
    """One incarnation of a partition. `is_deleted` means that its topic was deleted without replacing the cluster."""

    topic: str
    partition: int
    entries: list
    created_at: float = 0.0
    is_deleted: bool = False

    def __str__(self):
        return f"{self.topic}[{self.partition}]"


@dataclasses.dataclass
class Condition:
    """A circumstance that a guarantee depends on, from `start` to `end`."""

    kind: str
    subject: object
    start: float
    end: float = math.inf


class History:
    """The runner sets ``now`` to its clock. Workloads add the ``violations`` that they detect during the run.

    Consumers cannot deserialize the ``invalid_records``. ``undecodable_until`` is {record id: when the deserializer is
    fixed for it}; those records must be delivered. Unless a partition without an offset ``starts_at_beginning``, only a
    RESET event gives it a position.
    """

    def __init__(self, settings):
        self.settings = settings
        self.now = lambda: 0.0
        self.events = []
        self.records = []
        self.bulk_failures = []
        self.transactions = []
        self.consumer_events = []
        self.assignments = []
        self.invalid_records = set()
        self.undecodable_until = {}
        self.starts_at_beginning = True
        self.jobs = {}
        self.calls = []
        self.routings = []
        self.dead_letters = set()
        self.filtered = set()
        self.written = []
        self.requests = []
        self.group_commits = []
        self.conditions = []
        self.logs = []
        self.truncations = []
        self.violations = []
        self.applied_checks = set()
        self.reported_situations = set()
        self.has_stopped_early = False

    def log(self, actor, text, is_routine=False):
        self.events.append(Event(self.now(), actor, text, is_routine))

    def reach(self, situation):
        """Report a situation that ``situations.declare()`` has returned."""
        self.log("situation", situation, is_routine=True)
        self.reported_situations.add(situation)

    def violate(self, kind, text):
        if not self.has_stopped_early:
            self.log("violation", kind)
            self.violations.append(Violation(kind, text))

    def stop_early(self, kind, text):
        """Add a violation that ends the run. Later ones would only be its consequences."""
        self.violate(kind, text)
        self.has_stopped_early = True

    def add_record(self, producer, topic, **fields):
        self.records.append(Record(len(self.records), producer, topic, produced_at=self.now(), **fields))
        return self.records[-1]

    def begin(self, kind, subject):
        self.conditions.append(Condition(kind, subject, self.now()))
        return self.conditions[-1]

    def mark(self, kind, subject):
        """Add a condition that lasts an instant."""
        self.begin(kind, subject).end = self.now()

    @contextlib.contextmanager
    def during(self, kind, subject):
        condition = self.begin(kind, subject)
        try:
            yield
        finally:
            condition.end = self.now()

    def subjects(self, kind, start, end):
        """Return the subjects of the conditions of a kind that held at any time from `start` to `end`."""
        return [
            each.subject for each in self.conditions if each.kind == kind and each.start <= end and start <= each.end
        ]

    def is_deliverable(self, entry):
        reads_committed = self.settings.consumer.get("isolation_level", "read_committed") == "read_committed"
        return (entry.state == COMMITTED or not reads_committed) and entry.record_id not in self.invalid_records

    def copies(self):
        """Return {record id: [(Log, Entry)]}. A record that no log has maps to an empty list."""
        found = collections.defaultdict(list)
        for log in self.logs + [truncation.lost for truncation in self.truncations]:
            for entry in log.entries:
                found[entry.record_id].append((log, entry))
        return found


def record_value(record, padding):
    return b"%d:%s" % (record.id, padding)


def record_id(value):
    """Return the id in a record's value, or None if no simulated application produced it."""
    prefix, separator, _ = (value or b"").partition(b":")
    return int(prefix) if separator else None


def format_ids(ids):
    return ",".join("foreign" if each is None else f"r{each}" for each in ids)
