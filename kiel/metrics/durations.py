"""How long things take: histograms that only grow, for ``metrics()``."""
import bisect

from kiel.exc import BrokerError

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Hashable, List, Optional, Tuple  # noqa: F401

# Upper bounds in seconds: those that OpenTelemetry's conventions for messaging want.
BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0)

# What is timed: requests, by (broker's id, API); handlers of process(), by topic; and commits, by group
REQUEST, HANDLER, COMMIT = "request", "handler", "commit"


class Histogram(object):
    """``counts`` has one number more than there are BOUNDS, for what takes longer; ``seconds`` is the sum."""

    __slots__ = ("counts", "seconds")

    def __init__(self):
        # type: () -> None
        self.counts, self.seconds = [0] * (len(BOUNDS) + 1), 0.0

    def add(self, seconds):
        # type: (float) -> None
        self.counts[bisect.bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds

    def told(self):
        # type: () -> Dict[str, Any]
        """{"count", "seconds": their sum, "buckets": {bound in seconds: how many took no longer}}"""
        buckets, count = {}, 0  # type: Dict[float, int], int
        for bound, more in zip(BOUNDS, self.counts):
            count += more
            buckets[bound] = count
        return {"count": count + self.counts[-1], "seconds": self.seconds, "buckets": buckets}


class Durations(object):
    """A Histogram for each operation, and one for each error that it has ended with.

    ``listeners`` are functions (what, which, name of the error or None, seconds) that hear of each one.
    """

    def __init__(self):
        # type: () -> None
        self.listeners = []  # type: List[Callable[[str, Any, Optional[str], float], None]]
        self._found = {}  # type: Dict[Tuple[str, Hashable, Optional[str]], Histogram]

    def add(self, what, which, seconds, error=None):
        # type: (str, Hashable, float, Optional[BaseException]) -> None
        """`what` is REQUEST, HANDLER or COMMIT, and `which` says more."""
        name = None if error is None else error_name(error)
        histogram = self._found.get((what, which, name))
        if histogram is None:
            histogram = self._found[what, which, name] = Histogram()
        histogram.add(seconds)
        for listener in self.listeners:
            listener(what, which, name, seconds)

    def forget(self, what, which):
        # type: (str, Hashable) -> None
        """There won't be any more of these."""
        for key in [key for key in self._found if key[:2] == (what, which)]:
            del self._found[key]

    def told(self, what):
        # type: (str) -> Dict[Any, Dict[str, Any]]
        """{which: {"duration": what Histogram.told gives of those that went well, "errors": {name: the same}}}"""
        found = {}  # type: Dict[Any, Dict[str, Any]]
        for (each, which, name), histogram in list(self._found.items()):
            if each == what:
                entry = found.setdefault(which, {"duration": Histogram().told(), "errors": {}})
                if name is None:
                    entry["duration"] = histogram.told()
                else:
                    entry["errors"][name] = histogram.told()
        return found


def error_name(error):
    # type: (BaseException) -> str
    """One of few: what Kafka calls a broker's error, or else the class."""
    return error.name if isinstance(error, BrokerError) else type(error).__name__
