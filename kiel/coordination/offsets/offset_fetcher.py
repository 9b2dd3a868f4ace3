"""Fetches a consumer group's committed offsets."""

from tornado import gen

from kiel import clock, futures
from kiel.coordination.offsets.retry_policy import backoff_or_raise
from kiel.coordination.offsets.shared_backoff import SharedBackoff
from kiel.exc import KielError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Collection, Dict, Union  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.coordination.offsets.commits import Committed  # noqa: F401
    from kiel.coordination.offsets.offset_requests import OffsetRequests  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401

    Fetched = Dict[TP, Union[Committed, KielError, None]]


class OffsetFetcher(object):
    def __init__(self, group, requests):
        # type: (GroupContext, OffsetRequests) -> None
        self._group = group
        self._requests = requests
        self._backoff = SharedBackoff(group.tasks)

    @gen.coroutine
    def fetch(self, tps, seconds):
        # type: (Collection[TP], float) -> Any
        """Return {tp: the Committed, or None}. Raise a non-retriable error, or DeadlineError after `seconds`."""
        operation = "offset fetch for group %s" % self._group.name
        found = {}  # type: Dict[TP, Any]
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

    @futures.delegating
    def fetch_once(self, tps, for_metadata=False, skips_overrides=False, for_start=False):
        # type: (Collection[TP], bool, bool, bool) -> Any
        """Return {tp: the Committed, None, or the KielError} after one attempt.

        `for_metadata`: the offsets will not be used. The request does not wait for other members' transactions, and
        a subclass's response handler, which may seek to every offset that it sees, is not called.
        `skips_overrides` has only the latter effect.
        `for_start`: an offset that the ACLs hide is a retriable error, because None would reset the position.
        """
        results = yield self._requests.fetch(tps, not for_metadata, for_metadata or skips_overrides, for_start)
        self._backoff.observe(each for each in results.values() if isinstance(each, KielError))
        return results
