"""Formats the summary that opens the performance page: where kiel is faster, where it ties and where it is slower."""

from benchmarks import figures
from benchmarks.footnotes import Footnotes
from benchmarks.rows import Row

FASTER, TIE, SLOWER = "kiel is faster", "kiel ties", "kiel is slower"

# {(scenario or suite, label in its table): label in the summary}
# Only the workloads are chosen here. Each lists all of its peers, and the results decide under which heading.
WORKLOADS = {
    ("loop", "Consume in a web server (event-loop lag, p99)"): "Backlog in a web server, p99 event-loop lag (ms)",
    ("yield-grouped", "GroupedConsumer (CPU µs/record)"): "``consume()`` loop over a backlog, CPU time (µs/record)",
    ("consume-6", "Consume"): "Bulk consuming (records/s)",
    ("produce-many", "Produce"): "Bulk producing (records/s)",
    ("service-batches", "Consume batches"): "Backlog with keys and headers, CPU time (µs/record)",
    ("cluster-10", "Three brokers, 10 records/s (CPU µs/record)"): (
        "Live traffic on three brokers at 10 records/s, CPU time (µs/record)"
    ),
    ("cluster-200", "Three brokers, 200 records/s (CPU µs/record)"): (
        "Live traffic on three brokers at 200 records/s, CPU time (µs/record)"
    ),
    ("cluster-2000", "Three brokers, 2,000 records/s (CPU µs/record)"): (
        "Live traffic on three brokers at 2,000 records/s, CPU time (µs/record)"
    ),
    ("cluster-2000", "Three brokers, 2,000 records/s (p50 ms)"): (
        "Live traffic on three brokers at 2,000 records/s, median latency (ms)"
    ),
    ("until-closed-live-5000", "5,000 records/s, consume_until_closed() (CPU µs/record)"): (
        "``consume_until_closed()``, the recommended loop, at 5,000 records/s, CPU time (µs/record)"
    ),
    ("until-closed-live-5000", "5,000 records/s, consume_until_closed() (p50 ms)"): (
        "``consume_until_closed()`` at 5,000 records/s, median latency (ms)"
    ),
    ("service-process", "Run a handler per record"): "``process()``, CPU time (µs/record)",
    ("service-awaited", "Produce and await one at a time"): "Awaiting each ``produce()``, CPU time (µs/record)",
    ("shop", "CPU time per order, 30 orders/s (ms)"): "The shop at 30 orders/s, CPU time (ms/order)",
}


def _outcome(row: Row, peer: str) -> str | None:
    """Return None if the comparison is noise."""
    ratio = figures.Ratio(row.by_heading["kiel"], row.by_heading[peer])
    if ratio.is_inconclusive:
        return None
    if ratio.is_tie:
        return TIE
    is_higher = ratio.median > 1
    return FASTER if is_higher == row.is_throughput else SLOWER


def _medians(row: Row, clients: list[str]) -> str:
    return "; ".join("%s %s" % (client, figures.two_digits(row.by_heading[client].median)) for client in clients)


def rst(published: dict[tuple[str, str], Row]) -> str:
    """Return a list for each outcome. `published` has the rows of the page's tables, by source and label."""
    workloads = [(label, published[key]) for key, label in WORKLOADS.items() if key in published]
    footnotes = Footnotes()
    paragraphs = []
    for outcome in FASTER, TIE, SLOWER:
        items = []
        for label, row in workloads:
            peers = [peer for peer in row.peers if _outcome(row, peer) == outcome]
            if peers:
                markers = "".join(footnotes.marker(note) for note in row.all_notes)
                items.append("- %s%s: %s" % (label, markers, _medians(row, ["kiel", *peers])))
        if items:
            paragraphs += ["**%s**" % outcome, "\n".join(items)]
    return "\n\n".join([*paragraphs, *footnotes.notes()]) or "There is no result."
