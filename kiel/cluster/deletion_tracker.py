"""What metadata doesn't have: only what stays away is gone, since a broker may be behind, or have just started."""
from kiel import clock

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Dict, Hashable, Iterable, Set, Tuple  # noqa: F401

# Nothing is taken for gone before it was missing for so many seconds, and in a later answer than the first one too.
GONE_SECONDS = 1.0


class DeletionTracker(object):
    """Remembers since when things were missing."""

    def __init__(self):
        # type: () -> None
        self._first = {}  # type: Dict[Hashable, Tuple[float, int]]

    def lasting(self, missing, answers):
        # type: (Iterable[Hashable], int) -> Set[Hashable]
        """Those of what is missing now that are gone; `answers` is the cluster's, by now."""
        now = clock.now()
        self._first = {each: self._first.get(each, (now, answers)) for each in missing}
        return {each for each, (since, then) in self._first.items() if now - since >= GONE_SECONDS and answers > then}
