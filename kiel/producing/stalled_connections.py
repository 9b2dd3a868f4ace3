"""Finds the connections that a producer should close because records expire while they are silent.

A firewall or NAT gateway can drop a connection without a reset. If ``delivery_timeout_ms`` is shorter than
``request_timeout_ms``, record after record would expire behind the unanswered request, although a new connection works.

A connection is stalled once it has been silent for the whole delivery timeout. The deadline of a request's own records
would not do: a backlog sends them just before they expire, and would keep closing a healthy connection.
"""

from kiel.producing.batching import NEVER

if False:  # Python 2.7 has no typing module.
    from typing import Iterable, List  # noqa: F401

    from kiel.connection import Connection  # noqa: F401
    from kiel.producing.batch import Batch  # noqa: F401
    from kiel.producing.producer_interface import Producer  # noqa: F401


class StalledConnections(object):
    """``check_at`` is when `find` is next due. Nothing is due, or checked, until records expire."""

    def __init__(self, client):
        # type: (Producer) -> None
        self.check_at = NEVER
        self._client = client
        self._expired_at = 0.0

    def records_expired(self, now):
        # type: (float) -> None
        """Suspect the connections that are silent now."""
        self._expired_at = now
        self.check_at = now

    def find(self, now, in_flight):
        # type: (float, Iterable[Batch]) -> List[Connection]
        """Return the stalled connections that can be closed without failing any of the `in_flight` batches early."""
        # The broker would reject the retry of a pipelined batch whose predecessor has expired and is missing. Such a
        # batch keeps its connection until it expires too, which causes another check.
        needed = {batch.broker_id for batch in in_flight if batch.is_pipelined and batch.waiters}
        cluster = self._client.cluster
        stalled = []
        self.check_at = NEVER
        for broker_id in sorted(set(cluster.brokers) - needed):
            connection = cluster.connected(broker_id)
            since = None if connection is None else connection.silent_since
            if since is None or since > self._expired_at:
                continue
            stalled_at = since + self._client.delivery_timeout_ms / 1000.0
            if stalled_at <= now:
                stalled.append(connection)
            else:
                self.check_at = min(self.check_at, stalled_at)
        return stalled
