"""Verifies partition leadership for acks=0, where a former leader silently drops records.

Such a broker closes the connection without reporting why or what was lost. The first batch for each partition on a
connection therefore uses acks=1, so that an error can redirect it to the new leader. Later batches use acks=0.
"""

if False:  # Python 2.7 has no typing module.
    from typing import Dict, Iterable, Set, Tuple  # noqa: F401

    from kiel.connection import Connection  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401


class AcksZeroLeaderChecks(object):
    """Tracks the partitions for which each broker has acknowledged a batch on its current connection."""

    def __init__(self):
        # type: () -> None
        # {broker_id: (connection, {(topic, partition)})}
        self._passed = {}  # type: Dict[int, Tuple[Connection, Set[TP]]]

    def acks(self, broker_id, connection, tps):
        # type: (int, Connection, Iterable[TP]) -> int
        """Return the acks for a request to these partitions: 0 if all are verified, otherwise 1.

        `connection` will carry the request.
        """
        known, passed = self._passed.get(broker_id, (None, ()))
        return 0 if connection is known and all(tp in passed for tp in tps) else 1

    def passed(self, broker_id, connection, tp):
        # type: (int, Connection, TP) -> None
        """Record that the broker appended a batch for `tp` that was sent on `connection`."""
        known, passed = self._passed.get(broker_id, (None, set()))
        if known is not connection:
            passed = set()
            self._passed[broker_id] = connection, passed
        passed.add(tp)

    def forget(self, topics):
        # type: (Set[str]) -> None
        """Discard the state of these topics."""
        for _, passed in self._passed.values():
            passed.difference_update([tp for tp in passed if tp[0] in topics])
