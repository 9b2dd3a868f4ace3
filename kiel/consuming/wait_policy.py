"""How long a call waits for records."""
import collections

from kiel import clock

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Deque, Iterable, Optional  # noqa: F401

# The first call waits no longer than this until it is known where to read. (Kafka keeps the first member of a group
# waiting for 3 s.)
FIRST_SECONDS = 5.0

# The first fetch has at least so much time, however short `max_wait_time` is: it may have to connect to a broker.
FETCH_SECONDS = 1.0

# Whoever waits for either looks so often whether it is so.
LOOK_AGAIN_SECONDS = 0.05

# What the first call for a topic may be waiting for
POSITIONS, FETCHES = "positions", "fetches"

# So many readers are gone through at a time.
READERS_AT_A_TIME = 1000


class WaitPolicy(object):
    """A call's time: `max_wait_ms`, which the first call has from when it is known where to read.

    :param awaits: for a first call a function that gives what is still to come: POSITIONS, FETCHES or None
    """

    def __init__(self, max_wait_ms, awaits=None):
        # type: (float, Optional[Callable[[], Optional[str]]]) -> None
        self._seconds, self._awaits = max_wait_ms / 1000.0, awaits
        self._began = clock.now()
        self._latest = self._began + FIRST_SECONDS

    @property
    def deadline(self):
        # type: () -> float
        return self._began + self._seconds

    def looked_up(self):
        # type: () -> None
        """What had to be looked up first is known, unless there is nothing to wait for."""
        if self._awaits is not None and self._awaits() is not None:
            self._began = clock.now()

    def remaining(self):
        # type: () -> float
        """For how many seconds to wait before looking again; 0 when the time is over."""
        now, awaited = clock.now(), self._awaits() if self._awaits is not None else None
        if awaited == POSITIONS and now < self._latest:
            self._began = now
            return min(LOOK_AGAIN_SECONDS, self._seconds)
        if awaited is not None and self.deadline <= now < self._began + FETCH_SECONDS:
            return LOOK_AGAIN_SECONDS
        return max(0, self.deadline - now)


class Awaited(object):
    """For a first call: what holds up records that are there already. POSITIONS, FETCHES, or None for nothing.

    Each reader is passed once, when it doesn't hold anything up any more, however often this is called.

    :param readers: a function that gives the readers that the call is about
    :param has_share: a function that tells whether these are known
    """

    def __init__(self, readers, has_share=lambda: True):
        # type: (Callable[[], Iterable[Any]], Callable[[], bool]) -> None
        self._readers, self._has_share = readers, has_share
        self._lost, self._unread = None, collections.deque()  # type: Optional[Deque[Any]], Deque[Any]

    def __call__(self):
        # type: () -> Optional[str]
        if not self._has_share():
            self._lost = None
            return POSITIONS
        if self._lost is None:
            self._lost, self._unread = collections.deque(self._readers()), collections.deque()
        for _ in range(READERS_AT_A_TIME):
            if self._lost:
                if self._lost[0].awaits == POSITIONS:
                    break
                self._unread.append(self._lost.popleft())
            elif self._unread:
                if self._unread[0].awaits is not None:
                    break
                self._unread.popleft()
            else:
                break
        return POSITIONS if self._lost else FETCHES if self._unread else None
