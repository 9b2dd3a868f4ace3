"""Shows results: as text, and as the figures of docs/performance.rst and the README.

    python -m benchmarks.report FILE     of a file that ``python -m benchmarks --save FILE`` has written
"""
import importlib.metadata
import json
import os
import platform
import re
import sys
import textwrap
import time

import kiel
from benchmarks import figures, provenance, python_build, suites, tables
from benchmarks.footnotes import Footnotes
from benchmarks.rows import FEW_RUNS
from benchmarks.scenarios import KIEL, SCENARIOS
from kiel.protocol import records
from tests.support import maven

DOCS = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "docs")
README = os.path.join(os.path.dirname(DOCS), "README.md")
OTHERS = ("confluent-kafka", "aiokafka", "kafka-python", "tornado", "msgspec", "fastavro", "pydantic")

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


def machine():
    """What the results depend on."""
    versions = {each.metadata["Name"]: each.version for each in importlib.metadata.distributions()}
    others = {name: versions[name] for name in OTHERS if name in versions}
    return {
        "date": time.strftime("%Y-%m-%d"), "python": platform.python_version(), "cores": os.cpu_count(),
        "kafka": maven.KAFKA, "kiel": kiel.__version__, "records": records.implementation, "others": others,
        "build": python_build.describe(), "cpu": provenance.cpu_model(),
    }  # fmt: skip


def _cell(figure, footnotes, unit=None):
    """Return a figure with its range. In a comparison, only the ratio has one."""
    cell = "%s %s" % (figure, unit) if unit else str(figure)
    return cell + _few_runs_marker(figure, footnotes)


def _few_runs_marker(figure: figures.Figure, footnotes: Footnotes) -> str:
    return footnotes.marker(FEW_RUNS) if figure.runs < figures.RUNS else ""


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
    return "\n".join(tables.aligned(rows))


def suite_text(suite):
    headings, footnotes = _suite_headings(suite["rows"]), Footnotes()
    rows = [["\\", *headings, "goal"]]
    for row in suite["rows"]:
        label = _suite_label(row) + (footnotes.marker(row["note"]) if "note" in row else "")
        rows.append([label, *(_suite_cells(row, footnotes) + ["", ""])[:len(headings)], _suite_goal(row)])
    description = textwrap.fill(suite["description"], 120)
    return "\n".join([suite["title"], description, *tables.aligned(rows), *footnotes.notes()])


def _suite_goal(row):
    for key in "at_least", "at_most":
        if row.get(key) is not None:
            bound = figures.of_suite(row[key])
            verdict = figures.verdict(figures.of_suite(row["value"]), bound, key == "at_least")
            return "%s %s: %s" % (key.replace("_", " "), bound, verdict)
    return ""


def _suite_headings(rows):
    return ["kiel", "baseline", "ratio"] if any("baseline" in row for row in rows) else ["measured"]


def _suite_label(row: dict) -> str:
    return "; ".join(row[key] for key in ("label", "baseline_name") if key in row)


def _suite_cells(row, footnotes):
    ours = figures.of_suite(row["value"])
    if "baseline" not in row:
        return [_cell(ours, footnotes, row["unit"])]
    theirs = figures.of_suite(row["baseline"])
    medians = ["%s %s" % (figures.two_digits(each.median), row["unit"]) for each in (ours, theirs)]
    return [*medians, _cell(figures.Ratio(ours, theirs), footnotes)]


def write(saved, folder=DOCS):
    """Write the tables of the performance page from saved results."""
    with open(os.path.join(folder, "measured.inc"), "w", encoding="utf-8") as target:
        target.write("\n".join(tables.rst(saved)))


def publish(path, folder=DOCS, readme=README):
    """Update the performance page and the README from a file of results."""
    saved = load(path)
    write(saved, folder)
    with open(readme, encoding="utf-8") as source:
        page = source.read()
    marked = "(?<=<!-- benchmark figures -->).*(?=<!-- end of benchmark figures -->)"
    page, count = re.subn(marked, tables.headlines(saved), page, flags=re.DOTALL)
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
    machines = {name: provenance.machine_of(saved, name) for name in [*saved["results"], *saved["suites"]]}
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
