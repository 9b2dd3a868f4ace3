"""Recommits a consumer group's offsets before they expire.

Committed offsets expire after ``offsets.retention.minutes``. Since Kafka 2.1, they do not expire while the group has
members known to Kafka. On older brokers, or with membership in ZooKeeper, an idle partition loses its committed offset
even while it is assigned.
"""

import collections
import itertools

from tornado import gen

from kiel import clock, escaping
from kiel.exc import KielError
from kiel.groups import verdict
from kiel.log_once import LogOnce

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Iterable, List, Optional  # noqa: F401

    from kiel.background_tasks import BackgroundTasks  # noqa: F401
    from kiel.consuming.consumer_interface import GroupMember  # noqa: F401
    from kiel.coordination.group_offsets import GroupOffsets  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401

log = escaping.logger(__name__)

# The refresh interval is divided into STEPS. Each step covers up to AT_A_TIME partitions, or more if necessary.
STEPS = 60
AT_A_TIME = 100

# The time of the last commit (None: unknown, by another member) and the possible committed offsets (several if a
# response was lost).
_Known = collections.namedtuple("_Known", ("since", "offsets"))


class RecommitSchedule(object):
    """Selects the partitions to recommit. It performs no I/O and reads no clock.

    Offsets of unknown age fill a step's spare capacity. Others are due at an age between half of `seconds` and
    `seconds`: the more partitions, the earlier.
    """

    def __init__(self, seconds):
        # type: (float) -> None
        self._seconds = seconds
        self._uncertain = collections.OrderedDict()  # type: Dict[TP, _Known]
        self._known = collections.OrderedDict()  # type: Dict[TP, _Known]

    def note(self, tp, offset, now, is_certain):
        # type: (TP, int, Optional[float], bool) -> None
        """Record a commit at `now` (None: unknown). Unless `is_certain`, the previous offset may still apply."""
        before = self._uncertain.pop(tp, None) or self._known.pop(tp, None)
        offsets = {offset}
        if before is not None and not is_certain:
            now = before.since
            offsets = before.offsets | offsets
        kept = self._known if is_certain and now is not None else self._uncertain
        kept[tp] = _Known(now, offsets)

    def forget(self, tp):
        # type: (TP) -> None
        self._uncertain.pop(tp, None)
        self._known.pop(tp, None)

    def is_same(self, tp, offset):
        # type: (TP, int) -> bool
        """Whether `offset` matches the last known commit."""
        known = self._uncertain.get(tp) or self._known.get(tp)
        return known is not None and offset in known.offsets

    def next(self, now):
        # type: (float) -> List[TP]
        """Return the partitions to recommit in this step."""
        count = len(self._uncertain) + len(self._known)
        limit = max(AT_A_TIME, -(-2 * count // STEPS))
        steps_needed = 1 + -(-count // limit)
        due = now - self._seconds * (1 - steps_needed / float(STEPS))
        found = [tp for tp in _first(self._known, limit) if self._known[tp].since <= due]
        return found + _first(self._uncertain, limit - len(found))

    def requeue(self, tp):
        # type: (TP) -> None
        """Move a failed partition to the end of the queue."""
        known = self._known.pop(tp, None) or self._uncertain.pop(tp, None)
        if known is not None:
            self._uncertain[tp] = known


def _first(tps, count):
    # type: (Dict[TP, _Known], int) -> List[TP]
    return list(itertools.islice(tps, count))


class OffsetRecommitter(object):
    """:param client: the consumer
    :param tasks: its BackgroundTasks
    :param group_offsets: its GroupOffsets
    :param seconds: the maximum age of a committed offset
    """

    def __init__(self, client, tasks, group_offsets, seconds):
        # type: (GroupMember, BackgroundTasks, GroupOffsets, float) -> None
        self._client = client
        self._tasks = tasks
        self._group_offsets = group_offsets
        self._seconds = seconds
        self._due = RecommitSchedule(seconds)
        self._log_once = LogOnce(log)

    def note(self, tp, offset, is_certain=True):
        # type: (TP, int, bool) -> None
        """Record a commit, or an attempted commit, by this member."""
        self._due.note(tp, offset, clock.now(), is_certain)

    def found(self, tp, offset):
        # type: (TP, int) -> None
        """Record the committed offset at which this member resumes."""
        self._due.note(tp, offset, None, True)

    def forget(self, tps):
        # type: (Iterable[TP]) -> None
        """Stop refreshing revoked partitions."""
        for tp in tps:
            self._due.forget(tp)

    @gen.coroutine
    def run(self):
        # type: () -> Any
        """Refresh offsets until the client closes."""
        while not self._client.closing:
            yield self._tasks.sleep_unless_closing(self._seconds / STEPS)
            tps = self._due.next(clock.now())
            if tps and not self._client.closing and self._group_offsets.are_forgotten():
                yield self._recommit(tps)

    @gen.coroutine
    def _recommit(self, tps):
        # type: (List[TP]) -> Any
        held = {tp for tp in tps if self._group_offsets.commits.holds(tp)}
        for tp in set(tps) - held:
            self._due.forget(tp)
        if not held:
            return
        results = yield self._group_offsets.commit_again(held, lambda tp, found: self._due.is_same(tp, found.offset))
        for tp, result in results.items():
            if result is False:
                # The offset was changed externally or removed. Leave it alone until this member commits again.
                self._due.forget(tp)
            elif result is not None:
                self._due.requeue(tp)
        self._log_failures([result for result in results.values() if isinstance(result, KielError)])

    def _log_failures(self, failures):
        # type: (List[KielError]) -> None
        """Log each non-retriable error once. The next step retries all failures."""
        texts = {str(error) for error in failures if verdict.word(error) == "refused"}
        for text in sorted(texts):
            self._log_once.warning(
                "group %s: cannot refresh a committed offset, so it may expire (offsets.retention.minutes): %s",
                self._client.group_name,
                text,
                key=text,
            )
        self._log_once.retain(texts)
