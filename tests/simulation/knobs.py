"""Lowers the product's internal limits for one run, as FoundationDB's simulation does with its knobs.

A run is too small to reach them otherwise. None of them may affect a guarantee.
"""

import contextlib
import importlib

from tests.simulation.faults.scope import overridden

# {module: {constant: its low value}}
KNOBS = {
    # This matters only if reading the clock takes time. Half a slice must be longer than one reading.
    "kiel.constants": dict(SLICE_SECONDS=0.0003),
    "kiel.table": dict(BATCH_RECORDS=2),
    "kiel.table.contents": dict(STEP_KEYS=2),
    "kiel.coordination.ownership": dict(BEGUN_AT_A_TIME=1),
    "kiel.coordination.starts.start_positions": dict(PARTITIONS_PER_REQUEST=1),
    "kiel.groups.protocol": dict(ITEMS_A_STEP=1),
    "kiel.groups.same_topics": dict(ITEMS_A_STEP=1),
    "kiel.groups.round_robin": dict(ITEMS_A_STEP=1),
    "kiel.handlers.tracker.buffer_usage": dict(MAX_BUSY_RUNS=3, BUSY_SECONDS=0.3, HOT_KEY_RECORDS=5, MIN_SKIP=2),
    "kiel.handlers.process.consumer_group_runner": dict(BLOCKED_WARNING_SECONDS=1),
    "kiel.handlers.process.context": dict(MIN_BUFFERED_RECORDS=8),
    "kiel.handlers.failures.events": dict(MAX_PENDING_EVENTS=2),
    "kiel.handlers.process.retry_consumer": dict(READ_RECORDS=2, SCAN_RECORDS=3, SCAN_SECONDS=0, PARTITIONS_PER_STEP=1),
    "kiel.producing.batch": dict(RECORDS_PER_STEP=2),
    "kiel.producing.written_batch_search": dict(FETCH_BYTES=100),
    "kiel.producing.outcomes": dict(_FUTURES_PER_STEP=1),
    "kiel.share.fetcher": dict(OVERFETCH_SAMPLE_BYTES=100, MAX_OVERFETCH=1),
}


@contextlib.contextmanager
def lowered(history, random):
    """Lower the knobs of about half of the modules."""
    chosen = [name for name in KNOBS if random.random() < 0.5]
    history.log("workload", f"lowers the knobs of {chosen}")
    with contextlib.ExitStack() as stack:
        for name in chosen:
            for constant, value in KNOBS[name].items():
                stack.enter_context(overridden(importlib.import_module(name), constant, value))
        yield
