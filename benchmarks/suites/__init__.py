"""Benchmarks that do not fit the client-by-client scenarios. Each runs once.

A module defines ``TITLE`` and ``DESCRIPTION`` for its output, and ``measure(port, smoke)``. `port` belongs to a local
Kafka broker, and `smoke` requests the smallest useful size. The function returns a list of dicts with ``label``,
``value``, ``unit`` and, as an optional goal, ``at_least`` or ``at_most``. A row that is a comparison
also has the other side's value as ``baseline``. A value or goal is a number, or a list with a number per round. A
published row has lists, and the durations of its runs in ``seconds`` and ``baseline_seconds``. Its optional
``note`` becomes a footnote. An inconclusive comparison is published only if it has ``is_spread_expected``.
Published comparisons with the same label form one table row, with a column for each ``baseline_name``.

``make bench`` runs the PUBLISHED suites, and the performance page shows their rows that have ``is_published``. The
others take minutes, and run only when ``--only`` names them.
"""

import pkgutil
from typing import Any

NAMES = [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]
PUBLISHED = [
    "avro",
    "share_group",
    "browser_streams",
    "broker_faults",
    "outage_recovery",
    "shop",
]

# {metric: value}, including "seconds"
Run = dict[str, float]


def published_row(
    label: str, unit: str, metric: str, ours: list[Run], theirs: list[Run], baseline_name: str
) -> dict[str, Any]:
    """Return the row that compares a metric of kiel's runs with the baseline's."""
    return {
        "label": label,
        "unit": unit,
        "is_published": True,
        "value": [run[metric] for run in ours],
        "baseline_name": baseline_name,
        "baseline": [run[metric] for run in theirs],
        "seconds": [run["seconds"] for run in ours],
        "baseline_seconds": [run["seconds"] for run in theirs],
    }
