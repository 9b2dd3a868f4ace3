"""Cumulative latency histograms for ``metrics()``."""

import bisect
import collections
from collections.abc import Callable, Hashable
from typing import Any

from kiel.exc import error_name

# Bucket upper bounds in seconds, from OpenTelemetry's messaging conventions.
BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0)

# Timed operations: requests by (broker id, API), process() handlers by topic, and commits by group
REQUEST = "request"
HANDLER = "handler"
COMMIT = "commit"


class Histogram:
    """``counts`` has one bucket per bound plus an overflow bucket; ``seconds`` is the sum."""

    __slots__ = ("counts", "seconds")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS) + 1)
        self.seconds = 0.0

    def add(self, seconds: float) -> None:
        # Most durations fall in the first bucket. Skipping the search saves process() almost 1% in instructions.
        self.counts[bisect.bisect_left(BOUNDS, seconds) if seconds > BOUNDS[0] else 0] += 1
        self.seconds += seconds

    def snapshot(self) -> dict[str, Any]:
        """Return {"count", "seconds": the sum, "buckets": {upper bound: cumulative count}}."""
        buckets: dict[float, int] = {}
        count: int = 0
        for bound, more in zip(BOUNDS, self.counts):
            count += more
            buckets[bound] = count
        return {"count": count + self.counts[-1], "seconds": self.seconds, "buckets": buckets}


class LatencyHistograms:
    """One Histogram per operation and error type.

    ``listeners`` are called with (what, which, error name or None, seconds) for every measurement.
    """

    def __init__(self) -> None:
        self.listeners: list[Callable[[str, Any, str | None, float], None]] = []
        self._found: dict[tuple[str, Hashable, str | None], Histogram] = collections.defaultdict(Histogram)

    def add(self, what: str, which: Hashable, seconds: float, error: BaseException | None = None) -> None:
        """Record a duration. `what` is REQUEST, HANDLER or COMMIT, and `which` is its key."""
        name = None if error is None else error_name(error)
        self._found[what, which, name].add(seconds)
        if self.listeners:
            for listener in self.listeners:
                listener(what, which, name, seconds)

    def successes(self, what: str) -> int:
        """Return how many operations of this kind have succeeded."""
        return sum(sum(each.counts) for (kind, _, error), each in self._found.items() if kind == what and not error)

    def forget(self, what: str, which: Hashable) -> None:
        """Discard an operation's histograms."""
        for key in [key for key in self._found if key[:2] == (what, which)]:
            del self._found[key]

    def snapshot(self, what: str) -> dict[Any, dict[str, Any]]:
        """Return {which: {"duration": histogram of successes, "errors": {name: histogram}}}; see Histogram.snapshot."""
        found: dict[Any, dict[str, Any]] = {}
        for (each, which, name), histogram in list(self._found.items()):
            if each == what:
                entry = found.setdefault(which, {"duration": Histogram().snapshot(), "errors": {}})
                if name is None:
                    entry["duration"] = histogram.snapshot()
                else:
                    entry["errors"][name] = histogram.snapshot()
        return found
