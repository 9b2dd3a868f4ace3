"""Starts a consumer's ``process()`` call, and keeps its outcome for health checks and metrics."""

import collections

from tornado import gen

from kiel import clock, escaping, futures
from kiel.consuming.deserializer_holds import held_counts
from kiel.metrics.latency_histograms import HANDLER

if False:  # Python 2.7 has no typing module.
    from asyncio import Future  # noqa: F401
    from typing import Any, Dict, Mapping, Optional, Tuple  # noqa: F401

    from kiel.clients.processing.lifecycle import BaseProcessing  # noqa: F401

log = escaping.logger(__name__)


class ProcessOwner(object):
    """A mixin for a member of a consumer group or a share group."""

    # The running call
    _processing = None  # type: Optional[BaseProcessing[Any]]
    # The error that ended the last call, and its time
    _processing_failed = None  # type: Optional[Tuple[Optional[BaseException], float]]
    # The event counts of the calls that have ended
    _earlier_events = {}  # type: Mapping[str, int]

    def _start_processing(self, processing):
        # type: (BaseProcessing[Any]) -> Future[None]
        futures.require_event_loop()
        self._processing = processing
        self._processing_failed = None
        processing.before_start()
        running = gen.convert_yielded(processing.run())
        running.add_done_callback(self._processed)
        return running

    def _processed(self, ended):
        # type: (Any, Future[None]) -> None
        processing = self._processing
        self._earlier_events = _total(self._earlier_events, processing.health()["events"])
        self._processing = None
        processing.after_end()
        if not ended.cancelled() and ended.exception() is not None:
            self._processing_failed = ended.exception(), clock.now()
            # The application may await the Future much later.
            text = "%s %s: process() stopped with an error: %r"
            log.error(text, processing.group_kind, self.group_name, ended.exception())

    def _add_processing_metrics(self, metrics):
        # type: (Any, Dict[str, Any]) -> None
        """Add "processing" to the consumer's `metrics`, if process() has ever been called."""
        status = {"running": 0, "events": {}}  # type: Dict[str, Any]
        if self._processing is not None:
            status = self._processing.metrics(self._processing.health(), metrics)
            metrics["held"] = held_counts(status.pop("held"), metrics["held"])
        events = _total(self._earlier_events, status["events"])
        if events:
            metrics["processing"] = dict(status, events=events, handlers=self._durations.snapshot(HANDLER))


def _total(earlier, latest):
    # type: (Mapping[str, int], Mapping[str, int]) -> Dict[str, int]
    total = collections.Counter(earlier)
    total.update(latest)  # Unlike +, this keeps counts of zero.
    return dict(total)
