"""What waits on a connection: requests whose answers are due, and those that may not be sent yet."""
import collections

from kiel import clock, constants

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Deque, Dict, List  # noqa: F401

# A broker that names a longer throttle time is believed only so far: nothing may wait for good.
LONGEST_THROTTLE = 300.0

PendingRequest = collections.namedtuple("PendingRequest", ("future", "deadline", "request", "version"))


class PendingRequests(object):
    """``sent`` is {correlation id: PendingRequest}, in order; ``held`` has those that wait to be sent.

    Nothing is sent before ``held_until``, and ``unread_until`` is when the broker may read what is sent now. While
    ``is_reading``, a long response is taken in, and nothing is overdue: it may be what has come.

    :param on_overdue: called with a request that was sent and isn't answered in time
    :param on_held_up: called with one that couldn't be sent in time, which isn't held any more
    """

    def __init__(self, loop, on_overdue, on_held_up):
        # type: (Any, Callable[[PendingRequest], None], Callable[[PendingRequest], None]) -> None
        self.sent = collections.OrderedDict()  # type: Dict[int, PendingRequest]
        self.held = collections.deque()  # type: Deque[PendingRequest]
        self.held_until = self.unread_until = 0.0
        self.is_reading = False
        self._on_overdue, self._on_held_up = on_overdue, on_held_up
        self._alarm = clock.Alarm(loop, self._look)

    def __len__(self):
        # type: () -> int
        return len(self.sent) + len(self.held)

    def add(self, correlation_id, waiting):
        # type: (int, PendingRequest) -> None
        self.sent[correlation_id] = waiting
        self._alarm.set_by(waiting.deadline)
        # Brokers read a connection's next request when they have answered the one before.
        held = clock.now() + getattr(waiting.request, "max_wait_ms", 0) / 1000.0
        self.unread_until = max(self.unread_until, held)

    def hold(self, waiting):
        # type: (PendingRequest) -> None
        self.held.append(waiting)
        self._alarm.set_by(waiting.deadline)

    def throttle(self, seconds):
        # type: (float) -> None
        """The broker reads nothing for so long (KIP-219), which isn't the fault of what was sent before."""
        seconds = min(seconds, LONGEST_THROTTLE)
        now = clock.now()
        self.held_until = max(self.held_until, now + seconds)
        self.unread_until = max(self.unread_until, now) + seconds
        for correlation_id, each in self.sent.items():
            self.sent[correlation_id] = each._replace(deadline=each.deadline + seconds)

    def take_all(self):
        # type: () -> List[PendingRequest]
        """End: all that waited."""
        self._alarm.stop()
        waiting = list(self.sent.values()) + list(self.held)
        self.sent.clear()
        self.held.clear()
        return waiting

    def _look(self):
        # type: () -> None
        now = clock.now()
        if self.is_reading:
            self._alarm.set_by(now + constants.SLICE_SECONDS)
            return
        overdue = [each for each in self.held if each.deadline <= now]
        for each in overdue:
            self.held.remove(each)
        late = [each for each in self.sent.values() if each.deadline <= now]
        if late:
            self._on_overdue(min(late, key=lambda each: each.deadline))
        elif len(self):
            self._alarm.set_by(min(each.deadline for each in list(self.sent.values()) + list(self.held)))
        for each in overdue:
            self._on_held_up(each)
