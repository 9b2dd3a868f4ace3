"""How long a call waits for records."""

import collections

from kiel import clock

if False:  # Python 2.7 has no typing module.
    from typing import Callable, Deque, Iterable, Optional  # noqa: F401

    from kiel.consuming.partition import PartitionReader  # noqa: F401

# The longest that a first call waits for starting offsets. Kafka delays a group's first rebalance by 3 s.
FIRST_SECONDS = 5.0

# The minimum time for the first fetch, regardless of `max_wait_time`: it may have to connect to a broker.
FETCH_SECONDS = 1.0

# The polling interval during both waits.
POLL_SECONDS = 0.05

# What the first call for a topic may be waiting for
POSITIONS = "positions"
FETCHES = "fetches"

# The maximum number of readers examined per check.
MAX_READERS_PER_CHECK = 1000


class ConsumeTimeout(object):
    """A call's deadline. For a first call, `max_wait_ms` starts once the starting offsets are known.

    :param awaits: for a first call, a function that returns what is pending: POSITIONS, FETCHES or None
    """

    def __init__(self, max_wait_ms, awaits=None):
        # type: (float, Optional[Callable[[], Optional[str]]]) -> None
        self._seconds = max_wait_ms / 1000.0
        self._awaits = awaits
        self._began = clock.now()
        self._latest = self._began + FIRST_SECONDS

    @property
    def deadline(self):
        # type: () -> float
        return self._began + self._seconds

    def looked_up(self):
        # type: () -> None
        """Restart the wait after the initial lookup, unless nothing is pending."""
        if self._awaits is not None and self._awaits() is not None:
            self._began = clock.now()

    def remaining(self):
        # type: () -> float
        """Return the seconds until the next check, or 0 if the call has timed out."""
        now = clock.now()
        awaited = self._awaits() if self._awaits is not None else None
        if awaited == POSITIONS and now < self._latest:
            self._began = now
            return min(POLL_SECONDS, self._seconds)
        if awaited is not None and self.deadline <= now < self._began + FETCH_SECONDS:
            return POLL_SECONDS
        return max(0, self.deadline - now)


class FirstPollProgress(object):
    """Reports what keeps a first call from delivering existing records: POSITIONS, FETCHES or None.

    A reader that has become ready is not examined again.

    :param readers: returns the readers that the call covers
    :param has_assignment: returns whether the assignment is known
    """

    def __init__(self, readers, has_assignment=lambda: True):
        # type: (Callable[[], Iterable[PartitionReader]], Callable[[], bool]) -> None
        self._readers = readers
        self._has_assignment = has_assignment
        self._unpositioned = None  # type: Optional[Deque[PartitionReader]]
        self._unfetched = collections.deque()  # type: Deque[PartitionReader]

    def __call__(self):
        # type: () -> Optional[str]
        if not self._has_assignment():
            self._unpositioned = None
            return POSITIONS
        if self._unpositioned is None:
            self._unpositioned = collections.deque(self._readers())
            self._unfetched = collections.deque()
        for _ in range(MAX_READERS_PER_CHECK):
            if self._unpositioned:
                if self._unpositioned[0].awaits == POSITIONS:
                    break
                self._unfetched.append(self._unpositioned.popleft())
            elif self._unfetched:
                if self._unfetched[0].awaits is not None:
                    break
                self._unfetched.popleft()
            else:
                break
        return POSITIONS if self._unpositioned else FETCHES if self._unfetched else None
