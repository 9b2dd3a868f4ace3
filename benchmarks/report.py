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
from benchmarks import goals, suites
from benchmarks.scenarios import AIOKAFKA, BULK, CONFLUENT, CONFLUENT_AIO, KAFKA_PYTHON, KIEL, PURE, SCENARIOS, SERVICE
from kiel.protocol import records
from tests.support import maven

DOCS = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "docs")
README = os.path.join(os.path.dirname(DOCS), "README.md")
README_FIGURES = re.compile("(?<=<!-- benchmark figures -->).*(?=<!-- end of benchmark figures -->)", re.DOTALL)
OTHERS = ("confluent-kafka", "aiokafka", "kafka-python", "tornado", "orjson")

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
PUBLISHED_CLIENTS = (KIEL, PURE, CONFLUENT, AIOKAFKA, KAFKA_PYTHON)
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
# The README's rows, all in CPU time per record: (scenario, label)
HEADLINES = [(each.name, each.title) for each in SERVICE]
HEADLINES.append(("consume-6", "Best case: consume bare 100-byte values, 1,000 per batch"))


def machine():
    """What the results depend on."""
    versions = {each.metadata["Name"]: each.version for each in importlib.metadata.distributions()}
    others = {name: versions[name] for name in OTHERS if name in versions}
    return {
        "date": time.strftime("%Y-%m-%d"), "python": platform.python_version(), "cores": os.cpu_count(),
        "kafka": maven.KAFKA, "kiel": kiel.__version__, "records": records.implementation, "others": others,
    }  # fmt: skip


def about(machine):
    others = ", ".join("%s %s" % item for item in machine["others"].items())
    text = "kiel %(kiel)s (%(records)s record codec); {}; Python %(python)s; Kafka %(kafka)s; %(cores)d cores"
    return text.format(others) % machine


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
    _, *rows = _lines(list(_suite_rows(suite)))
    return "\n".join([suite["title"], textwrap.fill(suite["description"], 120)] + rows)


def _suite_rows(suite):
    yield ["\\", "measured", "goal"]
    for row in suite["rows"]:
        value, bounds = row["value"], (row.get("at_least"), row.get("at_most"))
        goal = "" if bounds == (None, None) else "%s: %s" % goals.verdict(value, *bounds)
        yield [row["label"], _suite_value(row), goal]


def _suite_value(row):
    return ("{:,.0f} {}" if abs(row["value"]) >= 100 else "{:.3g} {}").format(row["value"], row["unit"])


def _lines(rows):
    widths = [max(len(row[at]) for row in rows) for at in range(len(rows[0]))]
    for row in rows:
        cells = [cell.rjust(width) for cell, width in zip(row[1:], widths[1:])]
        yield "  ".join([row[0].ljust(widths[0])] + cells).rstrip()


def _comparison(results, chosen):
    """Return the rows of an entry of TABLES, with a column for each client that has a figure."""
    rows = [["\\", *PUBLISHED_CLIENTS]]
    for scenario, figure, unit in chosen:
        # Its asyncio clients stand in for confluent-kafka where a scenario needs them.
        confluent = CONFLUENT_AIO if CONFLUENT_AIO in results.get(scenario, ()) else CONFLUENT
        clients = [confluent if client == CONFLUENT else client for client in PUBLISHED_CLIENTS]
        title = SCENARIOS[scenario].title + (" (%s)" % unit if unit else "")
        rows.append([title] + _cells(results, [(scenario, client, figure, FORMS[figure]) for client in clients]))
    columns = [column for at, column in enumerate(zip(*rows)) if at < 2 or any(column[1:])]
    return [list(row) for row in zip(*columns)]


def _by_client(results, scenario, columns):
    """Figures of a scenario that COLUMNS has, a row for each client. `columns` is [(figure, heading)]."""
    yield [SCENARIOS[scenario].title] + [heading for _, heading in columns]
    for client in results.get(scenario, ()):
        yield [client] + _cells(results, [(scenario, client, figure, FORMS[figure]) for figure, _ in columns])


def _cells(results, wanted):
    """The texts of (scenario, client, figure, format) each; "" for what wasn't measured."""
    values = [goals.over_rounds(results, (scenario, client), figure) for scenario, client, figure, _ in wanted]
    return ["" if value is None else form.format(value) for value, (_, _, _, form) in zip(values, wanted)]


def rst(machine, results, suite_results):
    """Yield the parts of measured.inc. docs/performance.rst includes each by its markers."""
    parts = {"machine": "Measured on %s with %s." % (machine["date"], about(machine))}
    parts.update((name, _rst_table(_comparison(results, chosen))) for name, chosen in TABLES.items())
    for name in suites.PUBLISHED:
        rows = [row for row in (suite_results.get(name) or {}).get("rows", ()) if row.get("is_published")]
        table = [["\\", "measured"]] + [[row["label"], _suite_value(row)] for row in rows]
        parts[name] = _rst_table(table) if rows else "The latest run produced no result."
    for name, part in parts.items():
        yield ".. begin %s\n\n%s\n\n.. end %s\n" % (name, part, name)


def _rst_table(rows):
    lines = list(_lines(rows))
    rule = "  ".join("=" * max(len(row[at]) for row in rows) for at in range(len(rows[0])))
    return "\n".join([rule, lines[0], rule] + lines[1:] + [rule])


def write(saved, folder=DOCS):
    """Write the tables of the performance page from saved results."""
    with open(os.path.join(folder, "measured.inc"), "w", encoding="utf-8") as target:
        target.write("\n".join(rst(saved["machine"], saved["results"], saved["suites"])))


def headlines(results):
    """The README's table, in Markdown."""
    clients = [KIEL, CONFLUENT, AIOKAFKA]
    rows = [["CPU time per record (µs)"] + clients, ["---"] + ["---:"] * len(clients)]
    for scenario, label in HEADLINES:
        rows.append([label] + _cells(results, [(scenario, client, "cpu_us", FORMS["cpu_us"]) for client in clients]))
    return "".join("| %s |\n" % " | ".join(row) for row in rows)


def publish(path, folder=DOCS, readme=README):
    """Update the performance page and the README from a file of results."""
    saved = load(path)
    write(saved, folder)
    with open(readme, encoding="utf-8") as source:
        updated, count = README_FIGURES.subn("\n\n%s\n" % headlines(saved["results"]), source.read())
    if not count:
        raise ValueError("%s lacks the comments that mark the benchmark figures" % readme)
    with open(readme, "w", encoding="utf-8") as target:
        target.write(updated)


def load(path):
    """Return the saved results of the scenarios, clients and suites that still exist."""
    with open(path) as source:
        saved = json.load(source)
    results = {
        name: {client: runs for client, runs in saved["results"][name].items() if client in each.clients + each.once}
        for name, each in SCENARIOS.items()
        if name in saved["results"]
    }
    kept = {name: suite for name, suite in saved.get("suites", {}).items() if name in suites.PUBLISHED}
    return dict(saved, results=results, suites=kept)


def save(path, machine, results, suite_results):
    """Merge results into a file. A failed measurement replaces the earlier one too, so no stale figure remains."""
    saved = load(path) if os.path.exists(path) else {"results": {}, "suites": {}}
    for name, clients in results.items():
        saved["results"].setdefault(name, {}).update(clients)
    saved["suites"].update((name, suite) for name, suite in suite_results.items() if name in suites.PUBLISHED)
    with open(path + ".new", "w") as target:
        json.dump(dict(saved, machine=machine), target, indent=1)
        target.write("\n")
    os.replace(path + ".new", path)


if __name__ == "__main__":
    publish(sys.argv[1])
