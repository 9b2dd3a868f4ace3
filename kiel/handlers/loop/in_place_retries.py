"""Retries the items of a batch that an override has changed. It may not return them again, as when it deduplicates."""

from collections.abc import Generator
from typing import Any

lazy from tornado.concurrent import Future

from kiel.handlers.loop.failures import Failures, requested_seconds
from kiel.handlers.loop.loop_state import POLL_SECONDS, RUNNING, LoopState
from kiel.runtime import clock
lazy from kiel.handlers.loop.loop_batch import LoopBatch
lazy from kiel.runtime.background_tasks import BackgroundTasks


class InPlaceRetries:
    def __init__(self, tasks: BackgroundTasks, failures: Failures, state: LoopState) -> None:
        self._tasks = tasks
        self._failures = failures
        self._state = state

    def applies_to(self, batch: LoopBatch) -> bool:
        if batch.is_intact or self._state.phase != RUNNING:
            return False
        return not (batch.is_outdated or batch.is_withheld)

    def back_off(self, batch: LoopBatch, error: Exception) -> Generator[Future[Any], Any]:
        if not self.applies_to(batch):
            return
        backoff = self._tasks.backoff(self._failures.attempts(batch.offsets_of_call()) - 1)
        due = clock.now() + max(backoff, requested_seconds(error))
        handled = batch.handled

        def is_waiting() -> bool:
            return clock.now() < due and batch.handled == handled and self.applies_to(batch)

        def skip() -> bool:
            """A seek would redeliver the rest of the batch, which the override may drop."""
            if not is_waiting():
                return False
            batch.skip_call()
            return True

        self._failures.offer_skip(batch.offsets_of_call(), error, skip)
        yield self._state.sleep(backoff)
        while is_waiting():
            yield self._state.sleep(min(POLL_SECONDS, due - clock.now()))
