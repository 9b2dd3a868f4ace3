"""The rules for a published figure: two significant digits, the range of its runs, and ties."""

import statistics
from typing import Any, Dict, List, NamedTuple, Optional, Sequence

# A published figure has a footnote unless it comes from this many runs of at least this length.
RUNS = 3
RUN_SECONDS = 2

# {scenario: {client: [{metric: value} for each run]}}
Results = Dict[str, Dict[str, List[Dict[str, Any]]]]


def rounded(value: float) -> float:
    return float("%.1e" % value)


def two_digits(value: float) -> str:
    """Return, for example, "48", "0.50" or "1,800,000"."""
    exponent = int(("%.1e" % value).partition("e")[2])
    return "{:,.{}f}".format(rounded(value), max(0, 1 - exponent))


class Figure(NamedTuple):
    """The median and range of one metric over several runs."""

    median: float
    low: float
    high: float
    runs: int

    @classmethod
    def of(cls, samples: Sequence[float]) -> "Figure":
        return cls(statistics.median(samples), min(samples), max(samples), len(samples))

    def __str__(self) -> str:
        if self.runs == 1:
            return two_digits(self.median)
        return "%s (%s–%s)" % (two_digits(self.median), two_digits(self.low), two_digits(self.high))

    def ties(self, other: "Figure") -> bool:
        """Return whether the ranges overlap as they are printed."""
        return rounded(self.low) <= rounded(other.high) and rounded(other.low) <= rounded(self.high)

    def times(self, factor: float) -> "Figure":
        return Figure(factor * self.median, factor * self.low, factor * self.high, self.runs)

    def divided_by(self, other: "Figure") -> "Figure":
        """Return the ratio of the medians. Its range covers every pair of runs."""
        runs = max(self.runs, other.runs)
        return Figure(self.median / other.median, self.low / other.high, self.high / other.low, runs)


def of_scenario(results: Results, scenario: str, client: str, metric: str) -> Optional[Figure]:
    """Return None if the metric was not measured."""
    samples = [run[metric] for run in results.get(scenario, {}).get(client, ()) if metric in run]
    return Figure.of(samples) if samples else None


def of_suite(value: Any) -> Figure:
    """Return the figure of a number or a list of numbers in a suite's row."""
    return Figure.of(value if isinstance(value, list) else [value])


def comparison(ours: Figure, theirs: Figure) -> str:
    """Return the ratio, or "tie"."""
    return "tie" if ours.ties(theirs) else str(ours.divided_by(theirs))


def verdict(figure: Figure, bound: Figure, is_minimum: bool) -> str:
    """Return "met", "NOT MET" or "tie". Two single values have no range, so they are compared exactly."""
    has_range = figure.runs > 1 or bound.runs > 1
    if has_range and figure.ties(bound):
        return "tie"
    is_met = figure.median >= bound.median if is_minimum else figure.median <= bound.median
    return "met" if is_met else "NOT MET"
