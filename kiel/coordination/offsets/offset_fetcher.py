"""Fetches a consumer group's committed offsets."""

from collections.abc import Collection
from typing import Any

from tornado import gen

from kiel.coordination.offsets.retry_policy import backoff_or_raise
from kiel.coordination.offsets.shared_backoff import SharedBackoff
from kiel.exc import KielError
from kiel.runtime import clock
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Committed
lazy from kiel.coordination.offsets.offset_requests import OffsetRequests
lazy from kiel.type_aliases import TP

type Fetched = dict[TP, Committed | KielError | None]


class OffsetFetcher:
    def __init__(self, group: GroupContext, requests: OffsetRequests) -> None:
        self._group = group
        self._requests = requests
        self._backoff = SharedBackoff(group.tasks)

    @gen.coroutine
    def fetch(self, tps: Collection[TP], seconds: float) -> Any:
        """Return {tp: the Committed, or None}. Raise a non-retriable error, or DeadlineError after `seconds`."""
        operation = "offset fetch for group %s" % self._group.name
        found: dict[TP, Any] = {}
        attempt = 0
        began = clock.now()
        while True:
            missing = set(tps) - set(found)
            results = yield self.fetch_once(missing)
            failed = [results[tp] for tp in sorted(missing) if isinstance(results[tp], KielError)]
            found.update({tp: results[tp] for tp in missing if not isinstance(results[tp], KielError)})
            if not failed:
                return found
            pause = backoff_or_raise(self._group, operation, failed, attempt, began, seconds)
            attempt += 1
            yield self._backoff.wait(failed[0], pause, began + seconds)

    @gen.coroutine
    def fetch_once(
        self, tps: Collection[TP], for_metadata: bool = False, skips_overrides: bool = False, for_start: bool = False
    ) -> Any:
        """Return {tp: the Committed, None, or the KielError} after one attempt.

        `for_metadata`: the offsets will not be used. The request does not wait for other members' transactions, and
        a subclass's response handler, which may seek to every offset that it sees, is not called.
        `skips_overrides` has only the latter effect.
        `for_start`: an offset that the ACLs hide is a retriable error, because None would reset the position.
        """
        results = yield from self._requests.fetch(tps, not for_metadata, for_metadata or skips_overrides, for_start)
        self._backoff.observe(each for each in results.values() if isinstance(each, KielError))
        return results
