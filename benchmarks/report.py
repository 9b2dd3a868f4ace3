"""Shows results: as text, and as the figures of docs/performance.rst and the README.

    python -m benchmarks.report FILE     of a file that ``python -m benchmarks --save FILE`` has written
"""
import importlib.metadata
import json
import os
import platform
import re
import statistics
import sys
import textwrap
import time

import kiel
from benchmarks import figures, python_build, suites
from benchmarks.footnotes import Footnotes
from benchmarks.scenarios import (
    AIOKAFKA,
    BULK,
    CONFLUENT,
    CONFLUENT_AIO,
    CONFLUENT_THREAD,
    CONSUME_LOOPS,
    DISPATCH,
    FETCH_INTERVAL,
    KAFKA_PYTHON,
    KIEL,
    LIVE,
    MIN_BYTES,
    PURE,
    SCENARIOS,
    SERVICE,
    YIELDING,
)
from kiel.protocol import records
from tests.support import maven

DOCS = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "docs")
README = os.path.join(os.path.dirname(DOCS), "README.md")
OTHERS = ("confluent-kafka", "aiokafka", "kafka-python", "tornado", "orjson", "fastavro", "pydantic")
FEW_RUNS = "Fewer than %d runs were recorded, so this is an estimate." % figures.RUNS
SHORT_RUNS = "The runs lasted under %d seconds, or their duration was not recorded." % figures.RUN_SECONDS
MISSED_RATE = "A run missed this rate by more than 10%."

# (figure, heading)
COLUMNS = (
    ("seconds", "run s"),
    ("rate", "records/s"),
    ("cpu_us", "CPU µs"),
    ("latency_ms", "p50 ms"),
    ("latency_p99_ms", "p99"),
    ("quiet_ms", "CPU ms/s"),
    ("delay_p50_ms", "loop lag p50"),
    ("delay_p99_ms", "p99"),
    ("delay_max_ms", "max ms"),
    ("answer_p50_ms", "HTTP p50"),
    ("answer_p99_ms", "p99"),
    ("answer_max_ms", "max ms"),
    ("import_ms", "import ms"),
    ("first_record_ms", "first record ms"),
    ("peak_mib", "peak MiB"),
)

# The clients that the performance page compares kiel with
PUBLISHED_CLIENTS = {
    PURE: "kiel-pure", AIOKAFKA: "aiokafka", YIELDING: "aiokafka (yielding)",
    CONFLUENT_AIO: "confluent-kafka (asyncio)", CONFLUENT_THREAD: "confluent-kafka (thread)",
    CONFLUENT: "confluent-kafka (blocking)", KAFKA_PYTHON: "kafka-python", DISPATCH: "floor",
}  # fmt: skip
LIVE_ROWS = [
    (each.name, figure, unit)
    for figure, unit in (("cpu_us", "CPU µs/record"), ("latency_ms", "p50 ms"), ("latency_p99_ms", "p99 ms"))
    for each in LIVE
]
# Tuned clients are compared only with kiel's defaults, never with an untuned peer.
TUNED_CLIENTS = {FETCH_INTERVAL: "``fetch_interval_ms``", MIN_BYTES: "``min_bytes``"}
TUNING_ROWS = LIVE_ROWS + [("quiet", "quiet_ms", "CPU ms/s")]
# The tables: {name of the marker in measured.inc: [(scenario, figure, unit or None)]}
TABLES = {
    "consume-loop": [(each.name, "rate", "records/s") for each in CONSUME_LOOPS]
    + [(each.name, "cpu_us", "CPU µs/record") for each in CONSUME_LOOPS],
    "live": LIVE_ROWS,
    "service-cpu": [(each.name, "cpu_us", None) for each in SERVICE],
    "bulk": [(each.name, "rate", None) for each in BULK],
    "latency": [
        ("service-awaited", "latency_ms", "p50"), ("echo", "latency_ms", "p50"),
        ("delayed-latency", "latency_ms", "p50"), ("loop", "delay_p99_ms", "event-loop lag, p99"),
        ("loop", "answer_p99_ms", "HTTP response, p99"),
    ],
    "resources": [
        ("import", "import_ms", "ms"), ("consume-6", "peak_mib", "peak MiB"), ("quiet", "quiet_ms", "CPU ms/s"),
        ("handle-waiting", "rate", "records/s"), ("zipf-waiting", "rate", "records/s"),
        ("partitions-10", "rate", "records/s"), ("partitions-1000", "rate", "records/s"),
        ("trace-unsampled", "cpu_us", "CPU µs/record"), ("trace-sampled", "cpu_us", "CPU µs/record"),
    ],
}  # fmt: skip

# The README's figures, all of them costs: (label, scenario, figure)
HEADLINES = [
    ("p99 event-loop lag while a web server consumes a backlog (ms)", "loop", "delay_p99_ms"),
    ("CPU time per record in a JSON backlog (µs)", "yield-grouped", "cpu_us"),
    ("CPU time per record, caught up at 500 records/s (µs)", "live-500", "cpu_us"),
]
# {heading: {client: format of its figure}}
HEADLINE_COLUMNS = {
    "kiel": {KIEL: "%s"},
    "aiokafka": {AIOKAFKA: "%s", YIELDING: "%s with `sleep(0)` per batch"},
    "confluent-kafka": {CONFLUENT_AIO: "%s (asyncio)", CONFLUENT: "%s (blocking)"},
}


def machine():
    """What the results depend on."""
    versions = {each.metadata["Name"]: each.version for each in importlib.metadata.distributions()}
    others = {name: versions[name] for name in OTHERS if name in versions}
    return {
        "date": time.strftime("%Y-%m-%d"), "python": platform.python_version(), "cores": os.cpu_count(),
        "kafka": maven.KAFKA, "kiel": kiel.__version__, "records": records.implementation, "others": others,
        "build": python_build.describe(),
    }  # fmt: skip


def about(machine):
    return "kiel %s, %s" % (machine["kiel"], _environment(machine))


def _environment(machine: dict) -> str:
    others = ", ".join("%s %s" % item for item in machine["others"].items())
    text = "%(records)s record codec; {}; Python %(python)s ({}); Kafka %(kafka)s; %(cores)d cores"
    return (text % machine).format(others, machine.get("build", "build not recorded"))


def _machine_of(saved, name):
    """Return the machine that measured a scenario or suite."""
    return saved["earlier"].get(name, saved["machine"])


def _provenance(saved: dict, name: str) -> str:
    """In the latest run's environment, name only kiel and the packages whose version has changed."""
    own, latest = _machine_of(saved, name), saved["machine"]
    if dict(own, date=latest["date"], kiel=latest["kiel"], others=latest["others"]) != latest:
        return "Measured on %s with %s." % (own["date"], about(own))
    changed = ["%s %s" % item for item in own["others"].items() if item not in latest["others"].items()]
    return "Measured on %s with %s." % (own["date"], ", ".join(["kiel " + own["kiel"], *changed]))


def _table_footnotes(saved: dict, chosen: list) -> Footnotes:
    """The caption names the run that measured most of the table, so only rows from other runs get a marker."""
    runs = [_provenance(saved, scenario) for scenario, _, _ in chosen if scenario in saved["results"]]
    return Footnotes(statistics.mode(runs) if runs else "")


def _run_markers(saved: dict, name: str, footnotes: Footnotes) -> str:
    """Return the markers of runs that were too short or missed their rate."""
    markers = ""
    timed = [run for runs in saved["results"].get(name, {}).values() for run in runs if "rate" in run]
    if any(run.get("seconds", 0) < figures.RUN_SECONDS for run in timed):
        markers += footnotes.marker(SHORT_RUNS)
    live_rate = SCENARIOS[name].job.get("live_rate") if timed else None
    if live_rate and any(abs(run["rate"] / live_rate - 1) > 0.1 for run in timed):
        markers += footnotes.marker(MISSED_RATE)
    return markers


def _cell(figure, footnotes, unit=None):
    """Return a figure with its range. In a comparison, only the ratio has one."""
    cell = "%s %s" % (figure, unit) if unit else str(figure)
    return cell + _few_runs_marker(figure, footnotes)


def _few_runs_marker(figure: figures.Figure, footnotes: Footnotes) -> str:
    return footnotes.marker(FEW_RUNS) if figure.runs < figures.RUNS else ""


def _comparison_cells(ratio, footnotes):
    """Return both figures of the round with the median ratio, and the ratio."""
    return [figures.two_digits(ratio.ours), figures.two_digits(ratio.theirs), _cell(ratio, footnotes)]


def text(scenario, clients):
    """All figures of a scenario, and how many times as fast as each client kiel is, in columns that line up."""
    results = {scenario.name: clients}
    there = {figure for rounds in clients.values() for each in rounds for figure in each}
    columns = {figure: heading for figure, heading in COLUMNS if figure in there}
    rows = [[scenario.title, *columns.values(), "kiel speedup"]]
    for client in clients:
        cells = [str(figures.of_scenario(results, scenario.name, client, figure) or "") for figure in columns]
        kiels, theirs = [figures.of_scenario(results, scenario.name, each, "rate") for each in (KIEL, client)]
        rows.append([client, *cells, str(figures.Ratio(kiels, theirs)) if kiels and theirs and client != KIEL else ""])
    return "\n".join(_lines(rows))


def suite_text(suite):
    headings, footnotes = _suite_headings(suite["rows"]), Footnotes()
    rows = [["\\", *headings, "goal"]]
    for row in suite["rows"]:
        rows.append([row["label"], *(_suite_cells(row, footnotes) + ["", ""])[:len(headings)], _suite_goal(row)])
    return "\n".join([suite["title"], textwrap.fill(suite["description"], 120), *_lines(rows), *footnotes.notes()])


def _suite_goal(row):
    for key in "at_least", "at_most":
        if row.get(key) is not None:
            bound = figures.of_suite(row[key])
            verdict = figures.verdict(figures.of_suite(row["value"]), bound, key == "at_least")
            return "%s %s: %s" % (key.replace("_", " "), bound, verdict)
    return ""


def _suite_headings(rows):
    return ["kiel", "baseline", "ratio"] if any("baseline" in row for row in rows) else ["measured"]


def _suite_ratio(row: dict) -> figures.Ratio:
    return figures.Ratio(figures.of_suite(row["value"]), figures.of_suite(row["baseline"]))


def _suite_cells(row, footnotes):
    if "baseline" not in row:
        return [_cell(figures.of_suite(row["value"]), footnotes, row["unit"])]
    ours, theirs, ratio = _comparison_cells(_suite_ratio(row), footnotes)
    return ["%s %s" % (ours, row["unit"]), "%s %s" % (theirs, row["unit"]), ratio]


def _lines(rows):
    widths = [max(len(row[at]) for row in rows) for at in range(len(rows[0]))]
    for row in rows:
        cells = [cell.rjust(width) for cell, width in zip(row[1:], widths[1:])]
        yield "  ".join([row[0].ljust(widths[0])] + cells).rstrip()


def _measured(saved, scenario, figure, clients):
    """Return kiel's Figure or None, and {name: Figure} for those of {client: name} that were measured."""
    found = {name: figures.of_scenario(saved["results"], scenario, client, figure) for client, name in clients.items()}
    others = {name: each for name, each in found.items() if each}
    return figures.of_scenario(saved["results"], scenario, KIEL, figure), others


def _conclusive_ratios(kiels: figures.Figure, others: dict) -> dict:
    """Return {name: Ratio} for those of {name: Figure} whose comparison with kiel can be published."""
    ratios = {name: figures.Ratio(kiels, other) for name, other in others.items()}
    return {name: ratio for name, ratio in ratios.items() if not ratio.is_inconclusive}


def _label(saved, scenario, unit, footnotes):
    markers = footnotes.marker(_provenance(saved, scenario)) + _run_markers(saved, scenario, footnotes)
    return SCENARIOS[scenario].title + (" (%s)" % unit if unit else "") + markers


def _comparison_table(saved, chosen):
    """Return an entry of TABLES. Each other client has a row, because a column for each would not fit the page."""
    rows, footnotes = [["\\", "kiel", "other", "other client", "ratio"]], _table_footnotes(saved, chosen)
    for scenario, figure, unit in chosen:
        kiels, others = _measured(saved, scenario, figure, PUBLISHED_CLIENTS)
        if kiels is None:
            continue
        if not others:
            rows.append([_label(saved, scenario, unit, footnotes), _cell(kiels, footnotes), "", "", ""])
        for number, (name, ratio) in enumerate(_conclusive_ratios(kiels, others).items()):
            label = "\\" if number else _label(saved, scenario, unit, footnotes)
            ours, theirs, ratio_cell = _comparison_cells(ratio, footnotes)
            rows.append([label, ours, theirs, name, ratio_cell])
    return _rst_table(rows, footnotes)


def _tuning_table(saved):
    rows, footnotes = [["\\", "setting", "tuned", "default", "ratio"]], _table_footnotes(saved, TUNING_ROWS)
    for scenario, figure, unit in TUNING_ROWS:
        default, by_setting = _measured(saved, scenario, figure, TUNED_CLIENTS)
        if default is None:
            continue
        for setting, tuned in by_setting.items():
            ratio = figures.Ratio(tuned, default)
            if not ratio.is_inconclusive:
                rows.append([_label(saved, scenario, unit, footnotes), setting, *_comparison_cells(ratio, footnotes)])
    return _rst_table(rows, footnotes)


def _suite_table(saved, name):
    published = [row for row in (saved["suites"].get(name) or {}).get("rows", ()) if row.get("is_published")]
    rows, footnotes = [["\\", *_suite_headings(published)]], Footnotes(_provenance(saved, name))
    for row in published:
        if "baseline" in row and _suite_ratio(row).is_inconclusive and not row.get("is_spread_expected"):
            continue
        label = row["label"]
        if "note" in row:
            label += footnotes.marker(row["note"])
        rows.append([label, *_suite_cells(row, footnotes), "", ""][:len(rows[0])])
    return _rst_table(rows, footnotes)


def rst(saved):
    """Yield the parts of measured.inc. docs/performance.rst includes each by its markers."""
    parts = {"machine": "Environment: %s." % _environment(saved["machine"]), "tuning": _tuning_table(saved)}
    parts["summary"] = _summary_table(saved)
    parts.update((name, _comparison_table(saved, chosen)) for name, chosen in TABLES.items())
    parts.update((name, _suite_table(saved, name)) for name in suites.PUBLISHED)
    for name, part in parts.items():
        yield ".. begin %s\n\n%s\n\n.. end %s\n" % (name, part, name)


def _rst_table(rows, footnotes):
    heading, *lines = _lines(rows)
    if not lines:
        return "There is no result."
    rule = "  ".join("=" * max(len(row[at]) for row in rows) for at in range(len(rows[0])))
    return "\n\n".join(["\n".join([rule, heading, rule, *lines, rule]), footnotes.caption, *footnotes.notes()])


def write(saved, folder=DOCS):
    """Write the tables of the performance page from saved results."""
    with open(os.path.join(folder, "measured.inc"), "w", encoding="utf-8") as target:
        target.write("\n".join(rst(saved)))


def _headline_cell(saved: dict, scenario: str, figure: str, formats: dict, footnotes: Footnotes) -> str:
    kiels, found = _measured(saved, scenario, figure, formats)
    cells = []
    for template, ratio in _conclusive_ratios(kiels, found).items():
        cell = template % figures.two_digits(found[template].median)
        if ratio.is_tie and KIEL not in formats:
            cell += " (tie)"
        cells.append(cell + _few_runs_marker(found[template], footnotes))
    return ", or ".join(cells)


def _dead_host_figures(saved: dict) -> dict:
    """Return {client: Figure of its longest wait}, without the comparisons in which records failed."""
    found = {}
    for row in (saved["suites"].get("broker_faults") or {}).get("rows", ()):
        subject, _, peer = row["label"].partition("; ")
        if subject == "Dead host, longest wait" and peer in HEADLINE_COLUMNS:
            found.update({KIEL: figures.of_suite(row["value"]), peer: figures.of_suite(row["baseline"])})
    return found


def _headline_rows(saved: dict) -> tuple:
    """Return the heading and rows of the summary, which has each client's median, and its Footnotes."""
    rows, footnotes = {}, Footnotes()
    for label, scenario, figure in HEADLINES:
        if figures.of_scenario(saved["results"], scenario, KIEL, figure):
            label += _run_markers(saved, scenario, footnotes)
            cells = [_headline_cell(saved, scenario, figure, each, footnotes) for each in HEADLINE_COLUMNS.values()]
            rows[scenario] = [label, *cells]
    waits = _dead_host_figures(saved)
    if waits:
        label = "Longest `produce()` when a broker's host dies (s)" + _few_runs_marker(waits[KIEL], footnotes)
        cells = [figures.two_digits(waits[each].median) if each in waits else "" for each in HEADLINE_COLUMNS]
        rows["broker_faults"] = [label, *cells]
    versions = sorted({_machine_of(saved, name)["kiel"] for name in rows})
    footnotes.caption = "The figures are medians, measured with kiel %s." % " and ".join(versions)
    return [["Lower is better", *HEADLINE_COLUMNS], *rows.values()], footnotes


def _summary_table(saved: dict) -> str:
    rows, footnotes = _headline_rows(saved)
    return _rst_table([[cell.replace("`", "``") for cell in row] for row in rows], footnotes)


def _headlines(saved):
    """Return the summary in Markdown, for the README."""
    rows, footnotes = _headline_rows(saved)
    rows.insert(1, ["---"] + ["---:"] * len(HEADLINE_COLUMNS))
    table = "\n".join("| %s |" % " | ".join(row) for row in rows)
    return "\n\n%s\n\n" % "\n\n".join([table, footnotes.caption, *footnotes.notes()])


def publish(path, folder=DOCS, readme=README):
    """Update the performance page and the README from a file of results."""
    saved = load(path)
    write(saved, folder)
    with open(readme, encoding="utf-8") as source:
        page = source.read()
    marked = "(?<=<!-- benchmark figures -->).*(?=<!-- end of benchmark figures -->)"
    page, count = re.subn(marked, _headlines(saved), page, flags=re.DOTALL)
    if not count:
        raise ValueError("%s lacks the comments that mark the benchmark figures" % readme)
    with open(readme, "w", encoding="utf-8") as target:
        target.write(page)


def load(path):
    """Return the saved results of the scenarios, clients and suites that still exist.

    "machine" describes the latest run, and "earlier" is {name: machine} for the results that it did not replace.
    """
    with open(path) as source:
        saved = json.load(source)
    results = {
        name: {client: runs for client, runs in saved["results"][name].items() if client in each.clients + each.once}
        for name, each in SCENARIOS.items()
        if name in saved["results"]
    }
    kept = {name: suite for name, suite in saved.get("suites", {}).items() if name in suites.PUBLISHED}
    return dict(saved, results=results, suites=kept, earlier=saved.get("earlier", {}))


def save(path, machine, results, suite_results):
    """Merge results into a file. A failed measurement replaces the earlier one too, so no stale figure remains."""
    saved = load(path) if os.path.exists(path) else {"results": {}, "suites": {}}
    machines = {name: _machine_of(saved, name) for name in [*saved["results"], *saved["suites"]]}
    # A scenario is replaced as a whole, because its ratios pair the runs of one round.
    saved["results"].update(results)
    saved["suites"].update((name, suite) for name, suite in suite_results.items() if name in suites.PUBLISHED)
    replaced = {*results, *suite_results}
    earlier = {name: each for name, each in machines.items() if each != machine and name not in replaced}
    with open(path + ".new", "w") as target:
        json.dump(dict(saved, machine=machine, earlier=earlier), target, indent=1)
        target.write("\n")
    os.replace(path + ".new", path)


if __name__ == "__main__":
    publish(sys.argv[1])
