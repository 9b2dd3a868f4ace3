"""What the health probes conclude from ``health()["processing"]``."""

from collections.abc import Iterator
from typing import Any

from kiel.handlers.process.recurring_errors import REFUSED_RECORD_STEP
from kiel.handlers.tracker.partition_state import RUNNING, WAITING
lazy from kiel.type_aliases import TP


def problems(processing: dict[str, Any], stuck_ms: float) -> Iterator[tuple[str, bool]]:
    for record in processing["stuck_at"]:
        yield "the handler for %s is still running after cancellation" % record, True
    for each in processing["errors"]:
        if each["step"] != REFUSED_RECORD_STEP and each["seconds"] * 1000 > stuck_ms:
            what = each["step"] + ("" if each["topic"] is None else " for topic %s" % each["topic"])
            yield "%s has been failing for %d s; see the log" % (what, each["seconds"]), False


def positions(processing: dict[str, Any]) -> dict[TP, object]:
    """Return each partition's (offset, failures), except during a retry backoff or with the circuit breaker open.

    A partition's oldest record can wait for its key only behind a record from a retry topic, whose partition is
    checked instead. A record within the limits of process(), such as `handler_timeout_ms`, is not stalled.
    """
    if processing["is_outage"] or processing["held"]:
        return {}
    return {
        (topic, partition): (report["oldest"]["offset"], report["oldest"]["attempts"] + report["oldest"]["outages"])
        for topic, held in processing["partitions"].items()
        for partition, report in held.items()
        if report.get("oldest", {}).get("state") in (RUNNING, WAITING)
        and not (report["oldest"]["waits_for_key"] or report["oldest"]["is_within_limits"])
    }
