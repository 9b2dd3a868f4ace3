"""Distinguishes deletion from brief absence in metadata, since a broker may be stale or may have just started."""

from collections.abc import Hashable, Iterable

from kiel import clock

# An item counts as deleted once it has been missing for this long, and from more than one response.
DELETED_AFTER_SECONDS = 1.0


class DeletionTracker:
    """Records when each item first went missing."""

    def __init__(self) -> None:
        self._first: dict[Hashable, tuple[float, int]] = {}

    def lasting(self, missing: Iterable[Hashable], responses: int) -> set[Hashable]:
        """Return the `missing` items that count as deleted. `responses` is the cluster's ``reliable_answers``."""
        now = clock.now()
        self._first = {each: self._first.get(each, (now, responses)) for each in missing}
        return {
            each
            for each, (since, then) in self._first.items()
            if now - since >= DELETED_AFTER_SECONDS and responses > then
        }
