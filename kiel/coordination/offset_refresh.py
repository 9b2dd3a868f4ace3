"""Has a group's offsets committed again before the broker forgets them.

Kafka keeps a committed offset for a time (``offsets.retention.minutes``). Since Kafka 2.1 that time doesn't run while
the group has members that Kafka knows. Before that, and where ZooKeeper keeps the members, a partition that gets no
records loses its offset under the consumer that has it.
"""
import collections
import itertools
import logging

from tornado import gen

from kiel import clock
from kiel.exc import KielError
from kiel.groups import verdict

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict, Iterable, List, Optional, Set, Tuple  # noqa: F401

    TP = Tuple[str, int]

log = logging.getLogger(__name__)

# The work is spread over the time that there is, in so many steps. Each takes up to so many partitions, or more if
# there are too many for that.
STEPS = 60
AT_A_TIME = 100

# What is known of an offset: when it was committed last (None: by another member, some time ago), and which offsets it
# may be (several where no answer came).
_Known = collections.namedtuple("_Known", ("since", "offsets"))


class RefreshSchedule(object):
    """Which partitions are next to be committed again: without sockets and clocks.

    What nobody knows the age of comes as soon as there is room. The others come at the age of `seconds` at most, and
    the sooner the more there are, but not before half of that.
    """

    def __init__(self, seconds):
        # type: (float) -> None
        self._seconds = seconds
        self._unsure = collections.OrderedDict()  # type: Dict[TP, _Known]
        self._known = collections.OrderedDict()  # type: Dict[TP, _Known]

    def note(self, tp, offset, now, is_certain):
        # type: (TP, int, Optional[float], bool) -> None
        """An offset was committed `now` (None: some time ago); unless that `is_certain`, it may be the one before."""
        before = self._unsure.pop(tp, None) or self._known.pop(tp, None)
        offsets = {offset}
        if before is not None and not is_certain:
            now, offsets = before.since, before.offsets | offsets
        kept = self._known if is_certain and now is not None else self._unsure
        kept[tp] = _Known(now, offsets)

    def forget(self, tp):
        # type: (TP) -> None
        self._unsure.pop(tp, None)
        self._known.pop(tp, None)

    def is_same(self, tp, offset):
        # type: (TP, int) -> bool
        """Whether that is what was committed last, as far as is known here."""
        known = self._unsure.get(tp) or self._known.get(tp)
        return known is not None and offset in known.offsets

    def next(self, now):
        # type: (float) -> List[TP]
        """What is to be committed again in this step."""
        count = len(self._unsure) + len(self._known)
        most = max(AT_A_TIME, -(-2 * count // STEPS))
        steps_needed = 1 + -(-count // most)
        due = now - self._seconds * (1 - steps_needed / float(STEPS))
        found = [tp for tp in _first(self._known, most) if self._known[tp].since <= due]
        return found + _first(self._unsure, most - len(found))

    def put_off(self, tp):
        # type: (TP) -> None
        """It didn't succeed: the others come first now."""
        known = self._known.pop(tp, None) or self._unsure.pop(tp, None)
        if known is not None:
            self._unsure[tp] = known


def _first(tps, count):
    # type: (Dict[TP, _Known], int) -> List[TP]
    return list(itertools.islice(tps, count))


class OffsetRefresher(object):
    """:param client: the consumer
    :param tasks: its Tasks
    :param group_offsets: its GroupOffsets
    :param seconds: no committed offset gets older than that
    """

    def __init__(self, client, tasks, group_offsets, seconds):
        # type: (Any, Any, Any, float) -> None
        self._client, self._tasks, self._group_offsets, self._seconds = client, tasks, group_offsets, seconds
        self._due = RefreshSchedule(seconds)
        self._told = set()  # type: Set[str]

    def note(self, tp, offset, is_certain=True):
        # type: (TP, int, bool) -> None
        """This member has committed an offset, or tried to."""
        self._due.note(tp, offset, clock.now(), is_certain)

    def found(self, tp, offset):
        # type: (TP, int) -> None
        """This member goes on from an offset that the group has committed."""
        self._due.note(tp, offset, None, True)

    def forget(self, tps):
        # type: (Iterable[TP]) -> None
        """They aren't this member's any more."""
        for tp in tps:
            self._due.forget(tp)

    @gen.coroutine
    def run(self):
        # type: () -> Any
        """Go on until the client closes."""
        while not self._client.closing:
            yield self._tasks.sleep_unless_closing(self._seconds / STEPS)
            tps = self._due.next(clock.now())
            if tps and not self._client.closing and self._group_offsets.are_forgotten():
                yield self._commit_again(tps)

    @gen.coroutine
    def _commit_again(self, tps):
        # type: (List[TP]) -> Any
        held = {tp for tp in tps if self._group_offsets.commits.holds(tp)}
        for tp in set(tps) - held:
            self._due.forget(tp)
        if not held:
            return
        results = yield self._group_offsets.commit_again(
            held, lambda tp, found: self._due.is_same(tp, found.offset)
        )
        for tp, result in results.items():
            if result is False:
                # Somebody has set it, or it is gone: until this member commits another one it isn't its business.
                self._due.forget(tp)
            elif result is not None:
                self._due.put_off(tp)
        self._tell([result for result in results.values() if isinstance(result, KielError)])

    def _tell(self, failures):
        # type: (List[KielError]) -> None
        """It is tried again with the next step. What won't pass by itself is said once."""
        texts = {str(error) for error in failures if verdict.word(error) == "refused"}
        for text in sorted(texts - self._told):
            log.warning(
                "group %s: cannot refresh a committed offset, so it may expire (offsets.retention.minutes): %s",
                self._client.group_name, text,
            )
        self._told = texts
