"""Spaces the retries of a consumer's offset requests while the coordinator loads the group."""

from collections.abc import Iterable
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.groups import verdict
from kiel.runtime import clock, futures
lazy from kiel.runtime.background_tasks import BackgroundTasks


class SharedBackoff:
    """Runs the callers' backoffs one after another, so the retry rate does not depend on how many wait."""

    def __init__(self, tasks: BackgroundTasks) -> None:
        self._tasks = tasks
        self._last_retry_at = float("-inf")
        self._sleeps: dict[Future[Any], None] = {}

    @gen.coroutine
    def wait(self, error: Exception, backoff: float, deadline: float) -> Any:
        """Wait until the caller may retry after `error`. If its turn would be too late, it retries at `deadline`."""
        if not verdict.is_loading(error):
            yield self._tasks.sleep_unless_closed(backoff)
            return
        now = clock.now()
        retry_at = max(now, self._last_retry_at) + backoff
        if retry_at <= deadline:
            self._last_retry_at = retry_at
        sleep = self._tasks.sleep_unless_closed(min(retry_at, deadline) - now)
        self._sleeps[sleep] = None
        yield sleep
        self._sleeps.pop(sleep, None)

    def observe(self, results: Iterable[object]) -> None:
        """Wake the callers, unless a request's results show that the coordinator is still loading."""
        if self._sleeps and not any(verdict.is_loading(each) for each in results):
            self.wake_all()

    def wake_all(self) -> None:
        self._last_retry_at = float("-inf")
        sleeps = list(self._sleeps)
        self._sleeps.clear()
        for sleep in sleeps:
            futures.resolve(sleep, None)
