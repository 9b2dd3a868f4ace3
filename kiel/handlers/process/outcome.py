"""What a consumer keeps of its ``process()`` calls after they have ended, for health checks and metrics."""

import collections
from typing import Any

from kiel.metrics.latency_histograms import HANDLER, LatencyHistograms


class Outcome:
    def __init__(self, durations: LatencyHistograms) -> None:
        self._durations = durations
        self.failure: tuple[BaseException | None, float] | None = None  # the last call's error, and its time
        self.events: collections.Counter[str] = collections.Counter()  # of the calls that have ended

    def add_metrics(self, metrics: dict[str, Any]) -> None:
        """Add the earlier events to those of the running call, if there is one."""
        status = metrics.pop("processing", {"running": 0, "events": {}})
        events = self.events.copy()
        events.update(status["events"])  # Unlike +, this keeps counts of zero.
        if events:
            metrics["processing"] = dict(status, events=dict(events), handlers=self._durations.snapshot(HANDLER))
