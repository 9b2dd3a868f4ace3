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
from benchmarks import goals, python_build, suites
from benchmarks.scenarios import (
    AIOKAFKA,
    BULK,
    CONFLUENT,
    CONFLUENT_AIO,
    CONFLUENT_THREAD,
    KAFKA_PYTHON,
    KIEL,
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
# Follows a published figure that rests on one run
SINGLE_RUN = "†"
LEGEND = "%s marks a figure from a single run." % SINGLE_RUN

# (figure, heading, format)
COLUMNS = (
    ("rate", "records/s", "{:,.0f}"),
    ("cpu_us", "CPU µs", "{:.2f}"),
    ("latency_ms", "p50 ms", "{:.2f}"),
    ("quiet_ms", "CPU ms/s", "{:.2f}"),
    ("delay_p50_ms", "loop lag p50", "{:.1f}"),
    ("delay_p99_ms", "p99", "{:.1f}"),
    ("delay_max_ms", "max ms", "{:.1f}"),
    ("answer_p50_ms", "HTTP p50", "{:.1f}"),
    ("answer_p99_ms", "p99", "{:.1f}"),
    ("answer_max_ms", "max ms", "{:.1f}"),
    ("import_ms", "import ms", "{:.0f}"),
    ("first_record_ms", "first record ms", "{:.0f}"),
    ("peak_mib", "peak MiB", "{:.0f}"),
)

FORMS = {figure: form for figure, _, form in COLUMNS}

# The columns of the performance page. The other clients are baselines for the goals.
PUBLISHED_CLIENTS = {
    KIEL: "kiel", PURE: "kiel-pure", AIOKAFKA: "aiokafka", YIELDING: "aiokafka (yielding)",
    CONFLUENT_AIO: "confluent-kafka (asyncio)", CONFLUENT_THREAD: "confluent-kafka (thread)",
    CONFLUENT: "confluent-kafka (blocking)", KAFKA_PYTHON: "kafka-python",
}  # fmt: skip
# Its tables: {name of the marker in measured.inc: [(scenario, figure, unit or None)]}
TABLES = {
    "service-cpu": [(each.name, "cpu_us", None) for each in SERVICE],
    "service-rate": [(each.name, "rate", None) for each in SERVICE],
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
    others = ", ".join("%s %s" % item for item in machine["others"].items())
    text = "kiel %(kiel)s (%(records)s record codec); {}; Python %(python)s ({}); Kafka %(kafka)s; %(cores)d cores"
    return (text % machine).format(others, machine.get("build", "build not recorded"))


def _machine_of(saved, name):
    """Return the machine that measured a scenario or suite."""
    return saved["earlier"].get(name, saved["machine"])


def _provenance(saved, names):
    """Return ({name: mark for its rows}, sentences that say when and with what these names were measured)."""
    measured = [_machine_of(saved, name) for name in names]
    machines = [each for at, each in enumerate(measured) if each not in measured[:at]]
    marks = [" [%d]" % number if number else "" for number in range(len(machines))]
    sentences = [
        "%s on %s with %s." % ("Rows marked%s were measured" % mark if mark else "Measured", each["date"], about(each))
        for mark, each in zip(marks, machines)
    ]
    return {name: marks[machines.index(each)] for name, each in zip(names, measured)}, sentences


def text(scenario, clients):
    """All figures of a scenario, and how many times as fast as each client kiel is, in columns that line up."""
    results = {scenario.name: clients}
    there = {figure for rounds in clients.values() for each in rounds for figure in each}
    columns = [(figure, heading) for figure, heading, _ in COLUMNS if figure in there]
    rows = list(_by_client(results, scenario.name, columns))
    rows[0].append("kiel speedup")
    for row in rows[1:]:
        kiels, theirs = [goals.over_rounds(results, (scenario.name, client), "rate") for client in (KIEL, row[0])]
        row.append("%.1f times" % (kiels / theirs) if kiels and theirs and row[0] != KIEL else "")
    return "\n".join(_lines(rows))


def suite_text(suite):
    rows = list(_lines(list(_suite_rows(suite))))
    return "\n".join([suite["title"], textwrap.fill(suite["description"], 120)] + rows)


def _suite_rows(suite):
    headings = _suite_headings(suite["rows"])
    yield ["\\", *headings, "goal"]
    for row in suite["rows"]:
        value, bounds = row["value"], (row.get("at_least"), row.get("at_most"))
        goal = "" if bounds == (None, None) else "%s: %s" % goals.verdict(value, *bounds)
        yield [row["label"], *(_suite_cells(row) + ["", ""])[:len(headings)], goal]


def _suite_headings(rows):
    return ["kiel", "baseline", "ratio"] if any("baseline" in row for row in rows) else ["measured"]


def _suite_cells(row):
    values = [row[key] for key in ("value", "baseline") if key in row]
    cells = [("{:,.0f} {}" if abs(value) >= 100 else "{:.3g} {}").format(value, row["unit"]) for value in values]
    cells += ["%.2f" % (row["value"] / row["baseline"])] if "baseline" in row else []
    return [_marked(cell, row.get("runs")) for cell in cells]


def _marked(cell, runs):
    return cell + SINGLE_RUN if runs == 1 else cell


def _lines(rows):
    widths = [max(len(row[at]) for row in rows) for at in range(len(rows[0]))]
    for row in rows:
        cells = [cell.rjust(width) for cell, width in zip(row[1:], widths[1:])]
        yield "  ".join([row[0].ljust(widths[0])] + cells).rstrip()


def _comparison(results, chosen, marks):
    """Return the rows of an entry of TABLES, without the rows and columns that have no figure."""
    rows = [["\\"] + list(PUBLISHED_CLIENTS.values())]
    for scenario, figure, unit in chosen:
        cells = _cells(results, [(scenario, client, figure, FORMS[figure]) for client in PUBLISHED_CLIENTS])
        if any(cells):
            rows.append([SCENARIOS[scenario].title + (" (%s)" % unit if unit else "") + marks[scenario]] + cells)
    columns = [column for at, column in enumerate(zip(*rows)) if at < 2 or any(column[1:])]
    return [list(row) for row in zip(*columns)]


def _by_client(results, scenario, columns):
    """Figures of a scenario that COLUMNS has, a row for each client. `columns` is [(figure, heading)]."""
    yield [SCENARIOS[scenario].title] + [heading for _, heading in columns]
    for client in results.get(scenario, ()):
        yield [client] + _cells(results, [(scenario, client, figure, FORMS[figure]) for figure, _ in columns])


def _cells(results, wanted):
    """The texts of (scenario, client, figure, format) each; "" for what wasn't measured."""
    cells = []
    for scenario, client, figure, form in wanted:
        value = goals.over_rounds(results, (scenario, client), figure)
        cells.append("" if value is None else _marked(form.format(value), len(results[scenario][client])))
    return cells


def rst(saved):
    """Yield the parts of measured.inc. docs/performance.rst includes each by its markers."""
    marks, sentences = _provenance(saved, [*saved["results"], *saved["suites"]])
    parts = {"machine": "\n\n".join(sentences + [LEGEND])}
    parts.update((name, _rst_table(_comparison(saved["results"], chosen, marks))) for name, chosen in TABLES.items())
    for name in suites.PUBLISHED:
        rows = [row for row in (saved["suites"].get(name) or {}).get("rows", ()) if row.get("is_published")]
        table = [["\\", *_suite_headings(rows)]] + [[row["label"] + marks[name], *_suite_cells(row)] for row in rows]
        parts[name] = _rst_table(table) if rows else "There is no result."
    for name, part in parts.items():
        yield ".. begin %s\n\n%s\n\n.. end %s\n" % (name, part, name)


def _rst_table(rows):
    lines = list(_lines(rows))
    rule = "  ".join("=" * max(len(row[at]) for row in rows) for at in range(len(rows[0])))
    return "\n".join([rule, lines[0], rule] + lines[1:] + [rule])


def write(saved, folder=DOCS):
    """Write the tables of the performance page from saved results."""
    with open(os.path.join(folder, "measured.inc"), "w", encoding="utf-8") as target:
        target.write("\n".join(rst(saved)))


def _lag(results):
    """The README's sentence on event-loop lag."""
    clients = {
        KIEL: "kiel", AIOKAFKA: "aiokafka", YIELDING: "aiokafka plus a `sleep(0)` after each batch",
        CONFLUENT_AIO: "confluent-kafka's asyncio consumer",
    }  # fmt: skip
    cells = _cells(results, [("loop", client, "delay_p99_ms", FORMS["delay_p99_ms"]) for client in clients])
    lags = ["%s ms with %s" % (cell, name) for cell, name in zip(cells, clients.values()) if cell]
    if not lags:
        return ""
    listed = " and ".join(filter(None, [", ".join(lags[:-1]), lags[-1]]))
    return "While a web server consumes a backlog at full speed, its p99 lag is %s." % listed


def publish(path, folder=DOCS, readme=README):
    """Update the performance page and the README from a file of results."""
    saved = load(path)
    write(saved, folder)
    with open(readme, encoding="utf-8") as source:
        page = source.read()
    marked = "(?<=<!-- benchmark lag -->).*(?=<!-- end of benchmark lag -->)"
    page, count = re.subn(marked, _lag(saved["results"]), page, flags=re.DOTALL)
    if not count:
        raise ValueError("%s lacks the comments that mark the benchmark lag" % readme)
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
    for name, clients in results.items():
        # A row never compares clients that were measured on different days or builds.
        comparable = saved["results"][name] if machines.get(name) == machine else {}
        saved["results"][name] = {**comparable, **clients}
    saved["suites"].update((name, suite) for name, suite in suite_results.items() if name in suites.PUBLISHED)
    replaced = {*results, *suite_results}
    earlier = {name: each for name, each in machines.items() if each != machine and name not in replaced}
    with open(path + ".new", "w") as target:
        json.dump(dict(saved, machine=machine, earlier=earlier), target, indent=1)
        target.write("\n")
    os.replace(path + ".new", path)


if __name__ == "__main__":
    publish(sys.argv[1])
