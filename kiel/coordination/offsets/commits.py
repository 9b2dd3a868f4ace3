"""The commit state of a member's partitions. It has no I/O or clock; callers pass the time in seconds.

Acknowledgements and explicit commits are numbered in the order in which the application made them. An automatic commit
has the number of its acknowledgement, however late it is sent, so it never replaces a later request.
"""

import collections
from collections.abc import Callable, Iterable, Mapping

from kiel.exc import BrokerError
from kiel.groups import verdict
from kiel.protocol import errors
lazy from kiel.exc import KielError
lazy from kiel.type_aliases import TP

type Results = Mapping[TP, KielError | None]  # None: stored

# The next record's offset, the leader epoch of the record before it (-1: unknown), and the commit metadata
Committed = collections.namedtuple("Committed", ("offset", "leader_epoch", "metadata"))

# The queues in which an acknowledged offset waits for its automatic commit
PENDING = "pending"  # It is part of the next commit.
REFUSED = "refused"  # After a non-retriable error, it waits until another partition is pending.
UNKNOWN = "unknown"  # The coordinator does not know the partition. It has its own backoff, and delays no other.


class PartitionCommit:
    """One partition's state while this member owns it. Only ``Commits`` changes it."""

    tenure = 0
    acknowledged = -1  # the latest acknowledged offset
    acknowledged_number = 0
    queue: str | None = None  # where that offset waits
    is_urgent = False  # Until a commit succeeds, `auto_commit_interval_ms` does not apply.
    taken_number = 0  # of the acknowledgement in the latest automatic commit
    in_doubt: tuple[int, Committed] | None = None  # the newest commit that may be stored, and its number
    committed: int | None = None  # the offset of the latest commit, if that has succeeded
    committed_number = 0  # of the newest commit that has succeeded
    stored: Committed | None = None  # what the coordinator has last confirmed or returned
    own: Committed | None = None  # the same, without what other clients have committed during this tenure
    refusal: KielError | None = None  # the non-retriable error of its automatic commits
    failing: tuple[float, KielError] | None = None  # since when its commits fail, and the latest error

    @property
    def is_unanswered(self) -> bool:
        return self.failing is not None and is_passing(self.failing[1])


_NOT_HELD = PartitionCommit()  # only for reading


class Commits:
    """An acknowledgement or a result counts only within its tenure, because another owner may have committed since.

    :param interval: the minimum time between automatic commits, except for the retry of a failed one
    :param backoff: returns the time until a retry, given the number of earlier failures
    """

    def __init__(self, interval: float, backoff: Callable[[int], float]) -> None:
        self._interval = interval
        self._backoff = backoff
        self._partitions: dict[TP, PartitionCommit] = {}
        # An index of PartitionCommit.queue, so that idle partitions cost a commit nothing
        self._queues: dict[str, set[TP]] = {PENDING: set(), REFUSED: set(), UNKNOWN: set()}
        self._in_flight: dict[TP, int] = {}  # the automatic commit between take() and settle()
        self._last_number = 0
        self._not_before = float("-inf")
        self._failures = 0
        self._unknown_not_before = float("-inf")
        self._unknown_failures = 0

    # -- ownership

    def hold(self, tps: Iterable[TP]) -> None:
        """Begin a tenure of these partitions."""
        tenure = self.number()
        for tp in tps:
            self._partitions.setdefault(tp, PartitionCommit()).tenure = tenure

    def drop(self, tps: Iterable[TP]) -> None:
        """End their tenure, and discard their state."""
        for tp in filter(self.holds, tps):
            self._enqueue(tp, None)
            self._in_flight.pop(tp, None)
            del self._partitions[tp]

    def hold_anew(self, tps: Iterable[TP]) -> None:
        """Discard the state of those of `tps` that are still held."""
        held = list(filter(self.holds, tps))
        self.drop(held)
        self.hold(held)

    def holds(self, tp: TP) -> bool:
        return tp in self._partitions

    def tenures(self, tps: Iterable[TP]) -> dict[TP, int]:
        """Return the current tenures of those of `tps` that are held."""
        return {tp: self._partitions[tp].tenure for tp in tps if tp in self._partitions}

    def stands(self, tp: TP, tenures: Mapping[TP, int]) -> bool:
        """Whether the partition has been held without interruption since ``tenures`` returned these."""
        return tenures.get(tp) == self._get(tp).tenure

    # -- queries

    def _get(self, tp: TP) -> PartitionCommit:
        return self._partitions.get(tp, _NOT_HELD)

    def uncommitted(self, queues: Iterable[str] = (PENDING, REFUSED, UNKNOWN)) -> dict[TP, int]:
        """Return the acknowledged offsets that wait in these queues."""
        return {tp: self._partitions[tp].acknowledged for queue in queues for tp in self._queues[queue]}

    def in_flight(self) -> dict[TP, int]:
        return dict(self._in_flight)

    def has_pending(self) -> bool:
        return bool(self._queues[PENDING])

    def is_queued(self, tp: TP) -> bool:
        """Whether ``uncommitted`` has it."""
        return self._get(tp).queue is not None

    def is_left(self, tp: TP) -> bool:
        """Whether it has an uncommitted offset whose automatic commit may still succeed."""
        return self._get(tp).queue in (PENDING, UNKNOWN) or tp in self._in_flight

    def is_in_doubt(self, tp: TP) -> bool:
        """Whether one of its commits is in flight, or failed in a way that may still store it."""
        return self._get(tp).in_doubt is not None

    def is_overtaken(self, tp: TP, number: int) -> bool:
        """Whether a commit that was requested later than `number` has succeeded."""
        return self._get(tp).committed_number > number

    def has_committed(self, tp: TP) -> bool:
        """Whether a commit has succeeded in this tenure."""
        return self._get(tp).committed_number > 0

    def committed(self, tps: Iterable[TP]) -> dict[TP, int]:
        """Return the offsets of those of `tps` whose latest commit has succeeded."""
        offsets = {tp: self._get(tp).committed for tp in tps}
        return {tp: offset for tp, offset in offsets.items() if offset is not None}

    def stored(self, tp: TP) -> Committed | None:
        return self._get(tp).stored

    def own(self, tp: TP) -> Committed | None:
        return self._get(tp).own

    def refusal(self, tp: TP) -> KielError | None:
        """Return the non-retriable error of its automatic commit, while that waits for its next attempt."""
        return self._get(tp).refusal if tp in self._queues[REFUSED] else None

    def failing(self) -> dict[TP, tuple[float, KielError]]:
        return {tp: each.failing for tp, each in self._partitions.items() if each.failing is not None}

    def urgent(self) -> set[TP]:
        return {tp for tp, each in self._partitions.items() if each.is_urgent}

    def has_urgent_commit(self) -> bool:
        """Whether an urgent partition's commit is pending, in flight or refused."""
        tps = self._queues[PENDING].union(self._queues[REFUSED], self._in_flight)
        return any(self._partitions[tp].is_urgent for tp in tps)

    # -- automatic commits

    def _enqueue(self, tp: TP, queue: str | None) -> None:
        partition = self._partitions[tp]
        if partition.queue is not None:
            self._queues[partition.queue].remove(tp)
        if queue is not None:
            self._queues[queue].add(tp)
        partition.queue = queue

    def set_urgent(self, tps: Iterable[TP], is_urgent: bool) -> None:
        for tp in filter(self.holds, tps):
            self._partitions[tp].is_urgent = is_urgent

    def acknowledge(self, tp: TP, offset: int) -> None:
        partition = self._partitions.get(tp)
        if partition is None:
            return
        partition.acknowledged = offset
        partition.acknowledged_number = self.number()
        if partition.queue not in (PENDING, UNKNOWN):
            is_stored = partition.committed == offset and partition.in_doubt is None
            self._enqueue(tp, None if is_stored else PENDING)

    def pause(self, now: float) -> float | None:
        """Return the time until the next automatic commit is due, or None if nothing waits for one."""
        if self._queues[PENDING]:
            return max(0, self._not_before - now)
        return max(0, self._not_before - now, self._unknown_not_before - now) if self._queues[UNKNOWN] else None

    def take(self, now: float, is_last: bool = False) -> tuple[dict[TP, int], dict[TP, int]]:
        """Return the offsets to commit now and their tenures, for ``settle``. `is_last`: no later commit may follow."""
        queues = [REFUSED, PENDING]
        if is_last or now >= self._unknown_not_before:
            queues.append(UNKNOWN)
        self._in_flight = {}
        for tp, offset in self.uncommitted(queues).items():
            self._enqueue(tp, None)
            partition = self._partitions[tp]
            if not self.is_overtaken(tp, partition.acknowledged_number):
                self._in_flight[tp] = offset
                partition.committed = None
                partition.taken_number = partition.acknowledged_number
        if self._in_flight:
            self._not_before = now + self._interval
        return self.in_flight(), self.tenures(self._in_flight)

    def settle(
        self, now: float, sent: Mapping[TP, int], tenures: Mapping[TP, int], results: Results
    ) -> dict[TP, KielError]:
        """Apply the results of what ``take`` returned. Return the non-retriable errors that are new."""
        news = {}
        retried = set()
        self._in_flight = {}
        for tp in [tp for tp in sent if self.stands(tp, tenures)]:
            partition = self._partitions[tp]
            error = results[tp]
            if error is None:
                if not self.is_overtaken(tp, partition.taken_number):
                    partition.committed = sent[tp]
                    partition.committed_number = partition.taken_number
                partition.refusal = None
                partition.is_urgent = False
            elif verdict.reaction(error) == errors.REFRESH_METADATA:
                self._enqueue(tp, UNKNOWN)
                retried.add(UNKNOWN)
            elif is_passing(error):
                self._enqueue(tp, PENDING)
                retried.add(PENDING)
            elif partition.queue != PENDING:
                self._enqueue(tp, REFUSED)
                if str(partition.refusal) != str(error):
                    news[tp] = error
                partition.refusal = error
        if PENDING in retried:
            self._not_before = now + self._backoff(self._failures)
        self._failures = self._failures + 1 if PENDING in retried else 0
        if UNKNOWN in retried:
            self._unknown_not_before = now + self._backoff(self._unknown_failures)
            self._unknown_failures += 1
        elif not self._queues[UNKNOWN]:
            self._unknown_failures = 0
        return news

    # -- the order of commits

    def number(self) -> int:
        """Return a higher number than any before, for a commit, an acknowledgement or a tenure."""
        self._last_number += 1
        return self._last_number

    def automatic_numbers(self, offsets: Mapping[TP, int]) -> dict[TP, int]:
        """Return the numbers of offsets that kiel, or an override of ``commit_offsets``, commits automatically."""
        numbers = {}
        for tp, offset in offsets.items():
            partition = self._get(tp)
            numbers[tp] = partition.acknowledged_number if partition.acknowledged == offset else partition.taken_number
        return numbers

    def begin_attempt(self, commits: Mapping[TP, Committed], numbers: Mapping[TP, int]) -> dict[TP, Committed]:
        """Return what to send. A newer commit in doubt replaces an older one, which would move the offset back."""
        newest = {}
        for tp, committed in commits.items():
            partition = self._partitions[tp]
            if partition.in_doubt is None or partition.in_doubt[0] <= numbers[tp]:
                partition.in_doubt = numbers[tp], committed
            newest[tp] = partition.in_doubt[1]
        return newest

    def end_attempt(self, results: Results, numbers: Mapping[TP, int]) -> None:
        """A commit is in doubt until it is refused or its own attempt succeeds."""
        for tp, error in results.items():
            partition = self._get(tp)
            if partition.in_doubt is None:
                continue
            number, committed = partition.in_doubt
            if error is None:
                partition.stored = partition.own = committed
            is_decided = number == numbers[tp] if error is None else not is_passing(error)
            if is_decided:
                partition.in_doubt = None

    def note_outcome(self, now: float, tenures: Mapping[TP, int], results: Results) -> None:
        """Update ``failing`` from the results of an attempt that began during `tenures`."""
        for tp in [tp for tp in results if self.stands(tp, tenures)]:
            partition = self._partitions[tp]
            error = results[tp]
            if error is None:
                partition.failing = None
            elif not is_passing(error):
                since, _ = partition.failing or (now, None)
                partition.failing = since, error
            elif isinstance(error, BrokerError) and partition.is_unanswered:
                # The coordinator responds again, and the RefusalTracker reports its retriable errors.
                partition.failing = None

    def note_unanswered(self, since: float, tenures: Mapping[TP, int], error: KielError) -> None:
        """Commits have had no response since that time. A non-retriable error remains, because it says more."""
        for tp in [tp for tp in tenures if self.stands(tp, tenures)]:
            partition = self._partitions[tp]
            if partition.failing is None or partition.is_unanswered:
                first, _ = partition.failing or (since, None)
                partition.failing = first, error

    def note_stored(self, tp: TP, committed: Committed, is_own: bool = True) -> None:
        if self.holds(tp):
            self._partitions[tp].stored = committed
            if is_own:
                self._partitions[tp].own = committed

    def confirm(self, offsets: Mapping[TP, int], number: int) -> None:
        """The explicit commit or transaction with this number has stored `offsets`."""
        for tp in filter(self.holds, offsets):
            partition = self._partitions[tp]
            partition.committed = offsets[tp]
            partition.committed_number = number
            partition.is_urgent = False
            partition.failing = None
            if partition.acknowledged == offsets[tp]:
                self._enqueue(tp, None)


def is_passing(error: Exception) -> bool:
    """Whether the same member may succeed by retrying the commit that failed with `error`."""
    return verdict.word(error) != "refused"
