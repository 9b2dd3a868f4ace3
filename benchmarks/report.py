"""Shows results: as text, and as the figures of docs/performance.rst and the README.

    python -m benchmarks.report FILE     of a file that ``python -m benchmarks --save FILE`` has written
"""
import importlib.metadata
import json
import os
import platform
import re
import sys
import time

import kiel
from benchmarks import goals, plot, suites
from benchmarks.scenarios import AIOKAFKA, BARE_LOOP, CLIENTS, CONFLUENT, CONFLUENT_AIO, FLOOR, KIEL, SCENARIOS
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

START = (("import_ms", "import, ms"), ("first_record_ms", "first record, ms"), ("peak_mib", "memory, MiB"))
# What a web application does: (scenario, figure, what that is)
SINGLY = (
    ("produce-awaited", "latency_ms", "p50 ms"), ("produce-awaited", "cpu_us", "CPU µs"),
    ("produce-handled", "rate", "records/s"), ("produce-handled", "cpu_us", "CPU µs"),
    ("echo", "latency_ms", "p50 ms"), ("echo", "cpu_us", "CPU µs"),
    ("quiet", "quiet_ms", "CPU ms/s"), ("delayed-latency", "latency_ms", "p50 ms"),
)  # fmt: skip
# A handler for each record
HANDLED = (
    ("handle-waiting", "rate", "records/s"), ("zipf-waiting", "rate", "records/s"),
    ("handle-nothing", "cpu_us", "CPU µs"), ("zipf-nothing", "cpu_us", "CPU µs"),
)  # fmt: skip
LATE = (
    ("delay_p50_ms", "lag p50"), ("delay_p99_ms", "p99"), ("delay_max_ms", "max"),
    ("answer_p50_ms", "HTTP p50"), ("answer_p99_ms", "p99"), ("answer_max_ms", "max"),
)  # fmt: skip
IN_BULK = [name for name in CLIENTS if name not in (CONFLUENT_AIO, FLOOR, BARE_LOOP)]
PLOTTED = ("consume-6", "batch-1", "consume-kib", "usual-json-consume", "produce-many", "delayed-produce")
# The README's rows: (scenario, figure, label)
HEADLINES = (
    ("consume-6", "rate", "Consume 100-byte values, 1,000 per batch (records/s)"),
    ("batch-1", "rate", "Consume 100-byte values, one per batch (records/s)"),
    ("consume-kib", "rate", "Consume 1 KiB values (records/s)"),
    ("delayed-produce", "rate", "Produce 1 kB values over a 20 ms link (records/s)"),
    ("transactions-1", "rate", "One-record transactions (per second)"),
    ("produce-awaited", "latency_ms", "Await one record on loopback (p50, ms)"),
    ("loop", "delay_p99_ms", "Event-loop lag while consuming (p99, ms)"),
    ("import", "import_ms", "Import time (ms)"),
)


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
    return "\n".join([suite["title"]] + list(_lines(list(_suite_rows(suite))))[1:])


def _suite_rows(suite):
    yield ["\\", "measured", "goal"]
    for row in suite["rows"]:
        value, bounds = row["value"], (row.get("at_least"), row.get("at_most"))
        goal = "" if bounds == (None, None) else "%s: %s" % goals.verdict(value, *bounds)
        yield [row["label"], ("{:,.0f} {}" if abs(value) >= 100 else "{:.3g} {}").format(value, row["unit"]), goal]


def _losses(results):
    yield ["\\", KIEL, "best", "client"]
    units = {figure: heading for figure, heading, _ in COLUMNS}
    for scenario, figure, best in goals.losses(results):
        cells = _cells(results, [(scenario, client, figure, FORMS[figure]) for client in (KIEL, best)])
        yield ["%s: %s" % (SCENARIOS[scenario].title, units[figure])] + cells + [best]


def _lines(rows):
    widths = [max(len(row[at]) for row in rows) for at in range(len(rows[0]))]
    for row in rows:
        cells = [cell.rjust(width) for cell, width in zip(row[1:], widths[1:])]
        yield "  ".join([row[0].ljust(widths[0])] + cells).rstrip()


def _by_scenario(results, figure, form):
    """A figure of all scenarios in bulk that several clients were measured in, a column for each client."""
    yield ["\\"] + list(IN_BULK)
    for name, clients in results.items():
        if len(clients) > 1 and name not in ["import"] + [each for each, _, _ in SINGLY + HANDLED]:
            yield [SCENARIOS[name].title] + _cells(results, [(name, client, figure, form) for client in IN_BULK])


def _chosen(results, chosen):
    """The figures of SINGLY or HANDLED, a column for each client."""
    clients = [name for name in CLIENTS if any(name in results.get(scenario, ()) for scenario, _, _ in chosen)]
    yield ["\\"] + clients
    for scenario, figure, what in chosen:
        if scenario in results:
            cells = _cells(results, [(scenario, client, figure, FORMS[figure]) for client in clients])
            yield ["%s: %s" % (SCENARIOS[scenario].title, what)] + cells


def _by_client(results, scenario, columns):
    """Figures of a scenario that COLUMNS has, a row for each client. `columns` is [(figure, heading)]."""
    yield [SCENARIOS[scenario].title] + [heading for _, heading in columns]
    for client in results.get(scenario, ()):
        yield [client] + _cells(results, [(scenario, client, figure, FORMS[figure]) for figure, _ in columns])


def _growth(results):
    """The scenarios that only kiel was measured in."""
    yield ["\\", "records/s", "CPU µs/record"]
    for name, clients in results.items():
        if list(clients) == [KIEL]:
            cells = [(name, KIEL, "rate", "{:,.0f}"), (name, KIEL, "cpu_us", "{:.2f}")]
            yield [SCENARIOS[name].title] + _cells(results, cells)


def _cells(results, wanted):
    """The texts of (scenario, client, figure, format) each; "" for what wasn't measured."""
    values = [goals.over_rounds(results, (scenario, client), figure) for scenario, client, figure, _ in wanted]
    return ["" if value is None else form.format(value) for value, (_, _, _, form) in zip(values, wanted)]


def rst(machine, results, suite_results):
    """The tables of docs/performance.rst."""
    yield "Measured on %s with %s." % (machine["date"], about(machine))
    for title, rows in (
        ("Where kiel is slower", _losses(results)),
        ("Throughput (records per second)", _by_scenario(results, "rate", "{:,.0f}")),
        ("CPU time per record (µs)", _by_scenario(results, "cpu_us", "{:.2f}")),
        ("Startup time and peak memory", _by_client(results, "consume-6", START)),
        ("Single-record latency and CPU time", _chosen(results, SINGLY)),
        ("Concurrent processing", _chosen(results, HANDLED)),
        ("Event-loop lag and HTTP latency while consuming (ms)", _by_client(results, "loop", LATE)),
        ("Scaling with partitions, topics and batch size", _growth(results)),
        ("Goals", [("\\", "goal", "measured", "result")] + [row[1:] for row in goals.rows(results)]),
    ):  # fmt: skip
        rows = list(rows)
        if len(rows) > 1:
            yield "\n%s\n%s\n\n%s" % (title, "~" * len(title), _rst_table(rows))
    for suite in filter(None, suite_results.values()):
        title, table = suite["title"], _rst_table(list(_suite_rows(suite)))
        yield "\n%s\n%s\n\n%s\n\n%s" % (title, "~" * len(title), suite["description"].strip(), table)


def _rst_table(rows):
    lines = list(_lines(rows))
    rule = "  ".join("=" * max(len(row[at]) for row in rows) for at in range(len(rows[0])))
    return "\n".join([rule, lines[0], rule] + lines[1:] + [rule])


def picture(results):
    """The plot of docs/performance.rst."""
    groups = []
    for name in PLOTTED:
        medians = [(client, goals.over_rounds(results, (name, client), "rate")) for client in results.get(name, ())]
        groups.append((SCENARIOS[name].title, [(client, rate) for client, rate in medians if rate]))
    return plot.bars([group for group in groups if group[1]])


def write(saved, folder=DOCS):
    """Write both, of what ``save`` has kept."""
    with open(os.path.join(folder, "measured.inc"), "w", encoding="utf-8") as target:
        target.write("\n".join(rst(saved["machine"], saved["results"], saved["suites"])) + "\n")
    with open(os.path.join(folder, "measured.svg"), "w", encoding="utf-8") as target:
        target.write(picture(saved["results"]))


def headlines(results):
    """The README's table, in Markdown."""
    clients = [KIEL, CONFLUENT, AIOKAFKA]
    rows = [[""] + clients, ["---"] + ["---:"] * len(clients)]
    for scenario, figure, label in HEADLINES:
        cells = _cells(results, [(scenario, client, figure, FORMS[figure]) for client in clients])
        if cells[0]:
            rows.append([label] + cells)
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
    kept = {name: suite for name, suite in saved.get("suites", {}).items() if name in suites.NAMES}
    return dict(saved, results=results, suites=kept)


def save(path, machine, results, suite_results):
    """Merge results into a file. A failed measurement replaces the earlier one too, so no stale figure remains."""
    saved = load(path) if os.path.exists(path) else {"results": {}, "suites": {}}
    for name, clients in results.items():
        saved["results"].setdefault(name, {}).update(clients)
    saved["suites"].update(suite_results)
    with open(path + ".new", "w") as target:
        json.dump(dict(saved, machine=machine), target, indent=1)
        target.write("\n")
    os.replace(path + ".new", path)


if __name__ == "__main__":
    publish(sys.argv[1])
