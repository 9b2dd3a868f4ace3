"""What the Table workload adds to the History: every write to the topic, and what each table showed its application."""

import collections
import dataclasses
import functools
import math

from tests.simulation.history import COMMITTED

NEVER = math.inf

# The kind of Condition whose subject is the TableRun
TABLE_RUN = "table"

# The topic is created with this key, whose value is the number of its earlier incarnations.
INCARNATION = "incarnation"

# The calls that wait for a table
CONNECT = "connect"
CATCH_UP = "catch_up"
WAIT_FOR = "wait_for"

Snapshot = collections.namedtuple("Snapshot", "time contents")
# A call of on_change. `served` is the key's value in the table when the call began.
Change = collections.namedtuple("Change", "start end key old new served")
# `contents` is None if the call timed out. `write` is the argument of wait_for(), and `known_incarnation` is the
# latest that the table had noticed when the call began.
Wait = collections.namedtuple("Wait", "call start end contents write known_incarnation", defaults=(None, 0))


@dataclasses.dataclass(eq=False)
class Write:
    """A `value` of None is a tombstone. An invalid write has a value too, which a table can only raise for.
    `number` is its index in the run's writes.

    The log cleaner or retention removes it at `removed_at`, and the log start offset passes it at `expired_at`.
    """

    key: str
    value: int | None
    incarnation: int = 0
    partition: int = 0
    offset: int = 0
    written_at: float = 0.0
    is_valid: bool = True
    state: str = COMMITTED
    decided_at: float = 0.0
    removed_at: float = NEVER
    expired_at: float = NEVER
    number: int = 0

    def __str__(self):
        return f"{self.key}={self.value} at offset {self.offset} of partition {self.partition}"


@dataclasses.dataclass(eq=False)
class Reader:
    """One Table. `final` is its Snapshot after the writes and faults had ended, and it had had time to follow.

    `warned_at` is when it last warned that a reload was too slow to see every tombstone.
    """

    name: str
    reads_committed: bool = True
    has_callback: bool = True
    snapshots: list = dataclasses.field(default_factory=list)
    changes: list = dataclasses.field(default_factory=list)
    waits: list = dataclasses.field(default_factory=list)
    final: Snapshot | None = None
    warned_at: float = -1.0

    def can_read(self, write, time):
        if self.reads_committed:
            return write.state == COMMITTED and write.decided_at <= time
        return write.written_at <= time


@dataclasses.dataclass(eq=False)
class TableRun:
    """`writes` are in log and timestamp order, and `by_key` has them by (incarnation, key).

    `created_at` is per incarnation. From `may_reload_at` on, a table may reload although the topic is the same.
    """

    writes: list = dataclasses.field(default_factory=list)
    created_at: list = dataclasses.field(default_factory=list)
    readers: list = dataclasses.field(default_factory=list)
    by_key: dict = dataclasses.field(default_factory=dict)
    may_reload_at: float = NEVER

    def add(self, write):
        write.number = len(self.writes)
        self.writes.append(write)
        self.by_key.setdefault((write.incarnation, write.key), []).append(write)

    def incarnation_at(self, time):
        return sum(each <= time for each in self.created_at) - 1


def table_check(check):
    """Call `check` with the History, its TableRun and each Reader."""

    @functools.wraps(check)
    def checked(history):
        for run in history.subjects(TABLE_RUN, 0, NEVER):
            for reader in run.readers:
                yield from check(history, run, reader)

    return checked
