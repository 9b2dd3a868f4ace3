"""Starts a consumer's ``process()`` call, and keeps its outcome for health checks and metrics."""

import collections
from asyncio import Future
from collections.abc import Mapping
from typing import Any

from tornado import gen

from kiel.consuming.fetching.deserializer_holds import held_counts
from kiel.metrics.latency_histograms import HANDLER
from kiel.runtime import clock, escaping, futures
lazy from kiel.handlers.process.lifecycle import BaseProcessing

log = escaping.logger(__name__)


class ProcessOwner:
    """A mixin for a member of a consumer group or a share group."""

    # The running call
    _processing: BaseProcessing[Any] | None = None
    # The error that ended the last call, and its time
    _processing_failed: tuple[BaseException | None, float] | None = None
    # The event counts of the calls that have ended
    _earlier_events: Mapping[str, int] = {}

    def _start_processing(self, processing: BaseProcessing[Any]) -> Future[None]:
        futures.require_event_loop()
        self._processing = processing
        self._processing_failed = None
        processing.before_start()
        running = gen.convert_yielded(processing.run())
        running.add_done_callback(self._processed)
        return running

    def _processed(self: Any, ended: Future[None]) -> None:
        processing = self._processing
        self._earlier_events = _total(self._earlier_events, processing.health()["events"])
        self._processing = None
        processing.after_end()
        if not ended.cancelled() and ended.exception() is not None:
            self._processing_failed = ended.exception(), clock.now()
            # The application may await the Future much later.
            text = "%s %s: process() stopped with an error: %r"
            log.error(text, processing.group_kind, self.group_name, ended.exception())

    def _add_processing_metrics(self: Any, metrics: dict[str, Any]) -> None:
        """Add "processing" to the consumer's `metrics`, if process() has ever been called."""
        status: dict[str, Any] = {"running": 0, "events": {}}
        if self._processing is not None:
            status = self._processing.metrics(self._processing.health(), metrics)
            metrics["held"] = held_counts(status.pop("held"), metrics["held"])
        events = _total(self._earlier_events, status["events"])
        if events:
            metrics["processing"] = dict(status, events=events, handlers=self._durations.snapshot(HANDLER))


def _total(earlier: Mapping[str, int], latest: Mapping[str, int]) -> dict[str, int]:
    total = collections.Counter(earlier)
    total.update(latest)  # Unlike +, this keeps counts of zero.
    return dict(total)
