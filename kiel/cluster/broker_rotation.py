"""Whom to ask next: not the one again whose last answer has led to the same question."""
import collections

from kiel import clock

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Deque, Hashable, List, Optional, Tuple  # noqa: F401

# For so many seconds a question that comes again goes to another broker.
LATELY_SECONDS = 10.0

# So many brokers are passed over then. More of them hardly lag at once, and each may need a new connection.
PASSED_OVER = 2


class BrokerRotation(object):
    """The turns of one question, like "where is the coordinator?"."""

    def __init__(self):
        # type: () -> None
        self._about = None  # type: Optional[int]
        self._asked = collections.deque(maxlen=PASSED_OVER)  # type: Deque[Tuple[int, float]]

    def begin(self, about):
        # type: (Hashable) -> None
        """What is asked now is about this; if that is something else than before, no answer has failed to help yet."""
        # (What it was about isn't kept: that may be the names of thousands of topics.)
        if hash(about) != self._about:
            self._about = hash(about)
            self._asked.clear()

    def note(self, broker_id):
        # type: (int) -> None
        """The broker has been asked."""
        self._asked.append((broker_id, clock.now()))

    def lately(self):
        # type: () -> List[int]
        """The ids of the brokers that were asked lately, those first that it is longest ago for."""
        since = clock.now() - LATELY_SECONDS
        return [broker_id for broker_id, when in self._asked if when >= since]

    def order(self, ready, others):
        # type: (List[int], List[int]) -> List[int]
        """The ids in the order to ask them in: `ready` ones are connected, `others` would have to be."""
        lately = self.lately()
        fresh = [each for each in ready if each not in lately]
        new = [each for each in others if each not in lately]
        again = [each for each in lately if each in ready]
        return fresh + new[:1] + again + new[1:] + [each for each in lately if each in others]
