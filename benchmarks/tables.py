"""Formats the tables of the performance page, and the README's excerpt of them."""

import statistics
from collections.abc import Iterator, Sequence

from benchmarks import figures, provenance, rows, scenarios, suites, summary
from benchmarks.footnotes import Footnotes
from benchmarks.provenance import Saved
from benchmarks.rows import Row, Selection

CPU, P50, P99 = ("cpu_us", "CPU µs/record"), ("latency_ms", "p50 ms"), ("latency_p99_ms", "p99 ms")


def _live_rows(live: Sequence[scenarios.Scenario]) -> list[Selection]:
    """Each scenario's latency follows its CPU time. Below 500 records/s, a run has too few records for a p99."""
    selections: list[Selection] = []
    for each in live:
        metrics = [CPU, P50, P99] if each.job["live_rate"] >= 500 else [CPU, P50]
        selections += [(each.name, metric, unit) for metric, unit in metrics]
    return selections


# {name of the marker in measured.inc: rows}
TABLES: dict[str, list[Selection]] = {
    "consume-loop": [
        (each.name, metric, unit)
        for metric, unit in (("rate", "records/s"), ("cpu_us", "CPU µs/record"))
        for each in scenarios.CONSUME_LOOPS
    ],
    "live": _live_rows(scenarios.LIVE),
    "cluster": _live_rows(scenarios.CLUSTER),
    "service-cpu": [(each.name, "cpu_us", None) for each in scenarios.SERVICE],
    "bulk": [(each.name, "rate", None) for each in scenarios.BULK],
    "latency": [
        ("service-awaited", "latency_ms", "p50"),
        ("echo", "latency_ms", "p50"),
        ("delayed-latency", "latency_ms", "p50"),
    ],
    "lag": [("loop", "delay_p99_ms", "event-loop lag, p99"), ("loop", "answer_p99_ms", "HTTP response, p99")],
    "resources": [
        ("import", "import_ms", "ms"),
        ("consume-6", "peak_mib", "peak MiB"),
        ("quiet", "quiet_ms", "CPU ms/s"),
    ],
    "scaling": [
        ("handle-waiting", "rate", "records/s"),
        ("zipf-waiting", "rate", "records/s"),
        ("partitions-10", "rate", "records/s"),
        ("partitions-1000", "rate", "records/s"),
        ("trace-unsampled", "cpu_us", "CPU µs/record"),
        ("trace-sampled", "cpu_us", "CPU µs/record"),
    ],
}

# The README's figures, all of them costs: {(scenario or suite, label on the performance page): label in the README}
HEADLINES = {
    ("loop", "Consume in a web server (event-loop lag, p99)"): (
        "p99 event-loop lag while a web server consumes a backlog (ms)"
    ),
    ("service-batches", "Consume batches"): "CPU time per record in a backlog with keys and headers (µs)",
    ("cluster-10", "Three brokers, 10 records/s (CPU µs/record)"): "CPU time per record at 10 records/s (µs)",
    ("cluster-2000", "Three brokers, 2,000 records/s (CPU µs/record)"): "CPU time per record at 2,000 records/s (µs)",
    ("broker_faults", "Dead host, longest wait (s)"): "Longest `produce()` when a broker's host dies (s)",
}
# {heading in the README: {heading on the performance page: format of its figure}}
HEADLINE_COLUMNS = {
    "aiokafka": {
        "aiokafka": "%s",
        "aiokafka (yielding)": "%s with `sleep(0)` per batch",
        "aiokafka (min bytes)": "%s with `fetch_min_bytes`",
    },
    "confluent-kafka": {
        "confluent-kafka": "%s",
        "confluent (asyncio)": "%s (asyncio)",
        "confluent (blocking)": "%s (blocking)",
    },
}


def aligned(cells: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield a line for each row of cells."""
    widths = [max(map(len, column)) for column in zip(*cells)]
    for label, *others in cells:
        padded = [cell.rjust(width) for cell, width in zip(others, widths[1:])]
        yield "  ".join([label.ljust(widths[0]), *padded]).rstrip()


def _rst_table(saved: Saved, table: list[Row], headings: list[str], cells: list[list[str]]) -> str:
    """The caption names the run that measured most rows. A note that applies to every row has no marker."""
    if not table:
        return "There is no result."
    footnotes = Footnotes(statistics.mode(provenance.caption(saved, row.source) for row in table))
    shared = [note for note in table[0].all_notes if all(note in row.all_notes for row in table)]
    grid = [["\\", *headings]]
    for row, row_cells in zip(table, cells):
        notes = [provenance.caption(saved, row.source), *row.all_notes]
        markers = [footnotes.marker(note) for note in notes if note not in shared]
        grid.append([row.label + "".join(markers), *row_cells])
    heading, *lines = aligned(grid)
    rule = "  ".join("=" * max(map(len, column)) for column in zip(*grid))
    caption = " ".join([footnotes.caption, *shared])
    return "\n\n".join(["\n".join([rule, heading, rule, *lines, rule]), caption, *footnotes.notes()])


def _median(row: Row, heading: str) -> str:
    return figures.two_digits(row.by_heading[heading].median) if heading in row.by_heading else ""


def _column_order(heading: str) -> int:
    """A suite's own baselines follow the clients of the scenarios. The floor comes last."""
    order = list(rows.HEADINGS.values())
    if heading == "floor":
        return len(order) + 1
    return order.index(heading) if heading in order else len(order)


def _comparison_table(saved: Saved, table: list[Row]) -> str:
    measured = dict.fromkeys(heading for row in table for heading in row.by_heading)
    others = sorted((heading for heading in measured if heading != "kiel"), key=_column_order)
    if not others:
        return _rst_table(saved, table, ["kiel"], [[str(row.by_heading["kiel"])] for row in table])
    cells = []
    for row in table:
        # Without a ratio, kiel's own figure shows the range of the rounds.
        ours = _median(row, "kiel") if row.ratio else str(row.by_heading["kiel"])
        cells.append([ours, *[_median(row, heading) for heading in others], str(row.ratio or "")])
    return _rst_table(saved, table, ["kiel", *others, "ratio"], cells)


def _comparisons(saved: Saved) -> dict[str, list[Row]]:
    tables = {name: rows.of_scenarios(saved, selections) for name, selections in TABLES.items()}
    tables.update((name, rows.of_suite(saved, name)) for name in suites.PUBLISHED)
    return tables


def _published_rows(saved: Saved) -> dict[tuple[str, str], Row]:
    return {(row.source, row.label): row for table in _comparisons(saved).values() for row in table}


def rst(saved: Saved) -> Iterator[str]:
    """Yield the parts of measured.inc. docs/performance.rst includes each by its markers."""
    parts = {"machine": "Environment: %s." % provenance.environment(saved["machine"])}
    parts.update((name, _comparison_table(saved, table)) for name, table in _comparisons(saved).items())
    parts["summary"] = summary.rst(_published_rows(saved))
    for name, part in parts.items():
        yield ".. begin %s\n\n%s\n\n.. end %s\n" % (name, part, name)


def _headline_cell(row: Row, formats: dict[str, str]) -> str:
    cells = []
    for heading, template in formats.items():
        if heading in row.by_heading:
            is_tie = figures.Ratio(row.by_heading["kiel"], row.by_heading[heading]).is_tie
            cells.append(template % _median(row, heading) + (" (tie)" if is_tie else ""))
    return ", or ".join(cells)


def _markdown(grid: list[list[str]]) -> str:
    heading, *body = grid
    rule = ["---"] + ["---:"] * (len(heading) - 1)
    return "\n".join("| %s |" % " | ".join(cells) for cells in [heading, rule, *body])


def headlines(saved: Saved) -> str:
    """Return some rows of the performance page in Markdown, for the README."""
    published = _published_rows(saved)
    footnotes = Footnotes()
    versions = set()

    def marked(label: str, row: Row) -> str:
        major, minor, *_ = provenance.machine_of(saved, row.source)["kiel"].split(".")
        versions.add(f"{major}.{minor}")
        return label + "".join(footnotes.marker(note) for note in row.all_notes)

    grid = [["Lower is better", "kiel", *HEADLINE_COLUMNS]]
    for key, label in HEADLINES.items():
        if key in published:
            row = published[key]
            peers = [_headline_cell(row, formats) for formats in HEADLINE_COLUMNS.values()]
            grid.append([marked(label, row), _median(row, "kiel"), *peers])
    caption = "The figures are medians, measured with kiel %s." % ", ".join(sorted(versions))
    return "\n\n%s\n\n" % "\n\n".join([_markdown(grid), caption, *footnotes.notes()])
