"""The rules for a published figure: two significant digits, per-round ratios, and ties.

The machine's speed drifts between rounds, so only runs of the same round decide whether a client is faster.
"""

import itertools
import statistics
from collections.abc import Sequence
from typing import Any

# A published figure has a footnote unless it comes from this many runs of at least this length.
RUNS = 5
RUN_SECONDS = 2

# If the rounds disagree on the winner, and their ratios differ by more than this factor, they only measured noise.
MAX_TIE_SPREAD = 5

# {scenario: {client: [{metric: value} for each round]}}
Results = dict[str, dict[str, list[dict[str, Any]]]]


def rounded(value: float) -> float:
    return float("%.1e" % value)


def two_digits(value: float) -> str:
    """Return, for example, "48", "0.50" or "1,800,000"."""
    exponent = int(("%.1e" % value).partition("e")[2])
    return "{:,.{}f}".format(rounded(value), max(0, 1 - exponent))


class Figure:
    """One metric's value in each round, and their median and range."""

    def __init__(self, samples: Sequence[float]) -> None:
        self.samples = samples
        self.runs = len(samples)
        self.median = statistics.median(samples)
        self.low = min(samples)
        self.high = max(samples)

    def __str__(self) -> str:
        if self.runs == 1:
            return self._format(self.median)
        return "%s (%s–%s)" % (self._format(self.median), self._format(self.low), self._format(self.high))

    def _format(self, value: float) -> str:
        return two_digits(value)


class Ratio(Figure):
    """The ratio in each round that both clients completed. A client that fails runs in no later round.

    Of two middle rounds, the lower is the median.
    """

    def __init__(self, ours: Figure, theirs: Figure) -> None:
        super().__init__([our / their for our, their in zip(ours.samples, theirs.samples)])
        self.median = statistics.median_low(self.samples)
        self.is_tie = self.low <= 1 <= self.high
        self.is_inconclusive = self.is_tie and self.high > MAX_TIE_SPREAD * self.low

    def __str__(self) -> str:
        return super().__str__() + self._remark()

    def _remark(self) -> str:
        if self.is_inconclusive:
            return ", inconclusive"
        return ", tie" if self.is_tie else ""

    def _format(self, value: float) -> str:
        # "1.0" would hide whether the range includes 1.
        return "%.3f" % value if rounded(value) == 1 else two_digits(value)


class RatioOfMedians(Ratio):
    """The quotient of the two figures that a table shows. Its range, and a tie, still come from the single rounds."""

    def __init__(self, ours: Figure, theirs: Figure) -> None:
        super().__init__(ours, theirs)
        self.median = ours.median / theirs.median


def of_scenario(results: Results, scenario: str, client: str, metric: str) -> Figure | None:
    """Return None if the metric was not measured."""
    samples = [run[metric] for run in results.get(scenario, {}).get(client, ()) if metric in run]
    return Figure(samples) if samples else None


def of_suite(value: Any) -> Figure:
    """Return the figure of a number or a list of numbers in a suite's row."""
    return Figure(value if isinstance(value, list) else [value])


def verdict(figure: Figure, bound: Figure, is_minimum: bool) -> str:
    """Return "met" or "NOT MET" if all rounds agree, and otherwise "tie". A single bound applies to every round."""
    rounds = zip(figure.samples, itertools.cycle(bound.samples))
    met = [value >= limit if is_minimum else value <= limit for value, limit in rounds]
    if all(met):
        return "met"
    return "tie" if any(met) else "NOT MET"
