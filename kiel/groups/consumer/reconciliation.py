"""Compares the coordinator's assignment, which uses topic ids, with the partitions that a member owns."""

if False:  # Python 2.7 has no typing module.
    from typing import Dict, FrozenSet, Mapping  # noqa: F401

    from kiel.type_aliases import TP  # noqa: F401

    ById = Dict[bytes, FrozenSet[int]]


class Reconciliation(object):
    """``target`` is the latest assignment, and ``owned`` what the member consumes; both are {topic id: partitions}.

    ``surplus`` is owned but no longer assigned, and ``missing`` the reverse. The comparison uses ids, so an unknown
    name revokes nothing, and a recreated topic is revoked before its successor starts.
    """

    def __init__(self):
        # type: () -> None
        self.target = {}  # type: ById
        self.owned = {}  # type: ById
        self.surplus = {}  # type: ById
        self.missing = {}  # type: ById
        self._names = {}  # type: Dict[bytes, str]  # of owned topics, which metadata may no longer list

    def assign(self, target):
        # type: (ById) -> None
        self.target = target
        self._compare()

    def adopt(self, names):
        # type: (Mapping[bytes, str]) -> FrozenSet[TP]
        """Own the missing partitions of the topics in {id: name}, and return them by name."""
        added = {topic_id: partitions for topic_id, partitions in self.missing.items() if topic_id in names}
        if added:
            self._names.update((topic_id, names[topic_id]) for topic_id in added)
            self.owned = _union(self.owned, added)
            self._compare()
        return self.by_name(added)

    def release(self, revoked):
        # type: (ById) -> None
        self.owned = _difference(self.owned, revoked)
        self._names = {topic_id: self._names[topic_id] for topic_id in self.owned}
        self._compare()

    def claimed(self):
        # type: () -> ById
        """Return the partitions to report as owned.

        They include the missing ones. The member may start those while the heartbeat is in flight, and the coordinator
        reassigns an unreported partition without waiting for its revocation.
        """
        return _union(self.owned, self.missing)

    def by_name(self, owned):
        # type: (ById) -> FrozenSet[TP]
        named = [(self._names[topic_id], partitions) for topic_id, partitions in owned.items()]
        return frozenset([(topic, partition) for topic, partitions in named for partition in partitions])

    def _compare(self):
        # type: () -> None
        self.surplus = _difference(self.owned, self.target)
        self.missing = _difference(self.target, self.owned)


def _union(first, second):
    # type: (ById, ById) -> ById
    merged = dict(first)
    for topic_id, partitions in second.items():
        merged[topic_id] = first[topic_id] | partitions if topic_id in first else partitions
    return merged


def _difference(first, second):
    # type: (ById, ById) -> ById
    rest = ((key, partitions - second[key] if key in second else partitions) for key, partitions in first.items())
    return {topic_id: partitions for topic_id, partitions in rest if partitions}
