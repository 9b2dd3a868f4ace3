"""Spaces the retries of a consumer's offset requests while the coordinator loads the group."""

import collections

from tornado import gen

from kiel import clock, futures
from kiel.groups import verdict

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Iterable  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.background_tasks import BackgroundTasks  # noqa: F401


class SharedBackoff(object):
    """Runs the callers' backoffs one after another, so the retry rate does not depend on how many wait."""

    def __init__(self, tasks):
        # type: (BackgroundTasks) -> None
        self._tasks = tasks
        self._last_retry_at = float("-inf")
        self._sleeps = collections.OrderedDict()  # type: Dict[Future[Any], None]

    @gen.coroutine
    def wait(self, error, backoff, deadline):
        # type: (Exception, float, float) -> Any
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

    def observe(self, results):
        # type: (Iterable[object]) -> None
        """Wake the callers, unless a request's results show that the coordinator is still loading."""
        if self._sleeps and not any(verdict.is_loading(each) for each in results):
            self.wake_all()

    def wake_all(self):
        # type: () -> None
        self._last_retry_at = float("-inf")
        sleeps = list(self._sleeps)
        self._sleeps.clear()
        for sleep in sleeps:
            futures.resolve(sleep, None)
