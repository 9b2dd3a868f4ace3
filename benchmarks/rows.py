"""Selects the published figures from saved results: one row per scenario and metric, with a figure per client."""

import dataclasses
from collections.abc import Sequence

from benchmarks import figures, scenarios
from benchmarks.provenance import Saved
from benchmarks.scenarios import KIEL, SCENARIOS

FEW_RUNS = "Fewer than %d runs were recorded, so this is an estimate." % figures.RUNS
SHORT_RUNS = "The runs lasted under %d seconds, or their duration was not recorded." % figures.RUN_SECONDS
MISSED_RATE = "A run missed this rate by more than 10%."

# {client: heading}, in the order of the columns
HEADINGS = {
    KIEL: "kiel",
    scenarios.PURE: "kiel (pure)",
    scenarios.AIOKAFKA: "aiokafka",
    scenarios.MIN_BYTES: "aiokafka (min bytes)",
    scenarios.YIELDING: "aiokafka (yielding)",
    scenarios.CONFLUENT_AIO: "confluent (asyncio)",
    scenarios.CONFLUENT_THREAD: "confluent (thread)",
    scenarios.CONFLUENT: "confluent (blocking)",
    scenarios.KAFKA_PYTHON: "kafka-python",
    scenarios.DISPATCH: "floor",
}
# The ratios omit these columns: they are no alternatives to kiel, or are tuned for one kind of traffic.
NOT_PEERS = ("kiel", "kiel (pure)", "aiokafka (min bytes)", "floor", "leader election")

# (scenario, metric, unit for the label or None)
Selection = tuple[str, str, str | None]


@dataclasses.dataclass
class Row:
    source: str  # the name of the scenario or suite
    label: str
    by_heading: dict[str, figures.Figure]
    notes: list[str]
    is_throughput: bool
    is_spread_expected: bool = False

    @property
    def peers(self) -> list[str]:
        return [heading for heading in self.by_heading if heading not in NOT_PEERS]

    @property
    def ratio(self) -> figures.Ratio | None:
        """Return kiel's ratio to the peer with the best median, or None without a peer."""
        peers = [self.by_heading[heading] for heading in self.peers]
        if not peers:
            return None
        best = max if self.is_throughput else min
        return figures.RatioOfMedians(self.by_heading["kiel"], best(peers, key=lambda figure: figure.median))

    @property
    def is_noise(self) -> bool:
        return self.ratio is not None and self.ratio.is_inconclusive and not self.is_spread_expected

    @property
    def all_notes(self) -> list[str]:
        if any(figure.runs < figures.RUNS for figure in self.by_heading.values()):
            return [*self.notes, FEW_RUNS]
        return self.notes


def of_scenario(saved: Saved, selection: Selection, headings: dict[str, str]) -> Row | None:
    """Return the row of the clients in {client: heading}, or None if kiel has no result."""
    scenario, metric, unit = selection
    by_heading = {}
    for client, heading in headings.items():
        figure = figures.of_scenario(saved["results"], scenario, client, metric)
        if figure is not None:
            by_heading[heading] = figure
    if "kiel" not in by_heading:
        return None
    label = SCENARIOS[scenario].title + (" (%s)" % unit if unit else "")
    return Row(scenario, label, by_heading, _run_notes(saved, scenario), is_throughput=metric == "rate")


def of_scenarios(saved: Saved, selections: Sequence[Selection]) -> list[Row]:
    found = [of_scenario(saved, each, HEADINGS) for each in selections]
    return [row for row in found if row is not None and not row.is_noise]


def _run_notes(saved: Saved, scenario: str) -> list[str]:
    notes = []
    timed = [run for runs in saved["results"][scenario].values() for run in runs if "rate" in run]
    if any(run.get("seconds", 0) < figures.RUN_SECONDS for run in timed):
        notes.append(SHORT_RUNS)
    live_rate = SCENARIOS[scenario].job.get("live_rate")
    if live_rate and any(abs(run["rate"] / live_rate - 1) > 0.1 for run in timed):
        notes.append(MISSED_RATE)
    return notes


def of_suite(saved: Saved, name: str) -> list[Row]:
    """Merge a suite's comparisons that have the same label. They share kiel's runs."""
    rows: dict[str, Row] = {}
    suite = saved["suites"].get(name) or {"rows": []}
    for result in suite["rows"]:
        if not result.get("is_published"):
            continue
        label = "%s (%s)" % (result["label"], result["unit"])
        if label not in rows:
            rows[label] = Row(
                name,
                label,
                {"kiel": figures.of_suite(result["value"])},
                notes=[],
                is_throughput=result["unit"].endswith("/s"),
                is_spread_expected=result.get("is_spread_expected", False),
            )
        row = rows[label]
        if "baseline" in result:
            row.by_heading[result["baseline_name"]] = figures.of_suite(result["baseline"])
        if "note" in result and result["note"] not in row.notes:
            row.notes.append(result["note"])
    return [row for row in rows.values() if not row.is_noise]
