"""Relates the result of an override that only omits records to the records that kiel delivered."""

import collections

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, List, Optional, Tuple  # noqa: F401

    from kiel.consuming.delivered_offsets import Runs  # noqa: F401

    Selection = List[Tuple[int, Any]]  # each item, with its index among the delivered records


def selection_of(delivered, items):
    # type: (List[Any], List[Any]) -> Optional[Selection]
    """Return None unless the items are unmistakably delivered values in their order."""
    counts = collections.Counter(map(id, delivered))
    if any(counts[id(each)] != 1 for each in items):
        return None
    by_id = {id(each): index for index, each in enumerate(delivered)}
    indexes = [by_id[id(each)] for each in items]
    return list(zip(indexes, items)) if indexes == sorted(set(indexes)) else None


class UnfinishedItems(object):
    """The items of filtered batches that were given back. An override that deduplicates omits them the next time."""

    def __init__(self):
        # type: () -> None
        self._items = {}  # type: Dict[int, Dict[int, Any]]  # by partition and offset

    def keep(self, runs, selection):
        # type: (Runs, Selection) -> None
        records = _records(runs)
        for index, item in selection:
            partition, offset = records[index]
            self._items.setdefault(partition, {})[offset] = item

    def take(self, runs):
        # type: (Runs) -> Dict[int, Any]
        """Return those that a batch redelivers, by index. Forget them, and any that their partition has passed."""
        if not any(partition in self._items for partition, _ in runs):
            return {}
        found = {}
        for index, (partition, offset) in enumerate(_records(runs)):
            if offset in self._items.get(partition, ()):
                found[index] = self._items[partition][offset]
        for partition, offsets in dict(runs).items():
            later = {offset: item for offset, item in self._items.pop(partition, {}).items() if offset > offsets[-1]}
            if later:
                self._items[partition] = later
        return found


def _records(runs):
    # type: (Runs) -> List[Tuple[int, int]]
    return [(partition, offset) for partition, offsets in runs for offset in offsets]
