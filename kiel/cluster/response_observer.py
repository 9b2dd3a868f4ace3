"""The one place that every response of a known broker passes, whichever code sent its request."""

lazy from kiel.cluster.cluster import Cluster
lazy from kiel.cluster.connection_pool import Lane
lazy from kiel.protocol.schema import Response


class ResponseObserver:
    """Reports the refusals and the throttling of one pooled Connection, which calls it before the response's reader."""

    __slots__ = ("_cluster", "_broker_id", "_lane")

    def __init__(self, cluster: Cluster, broker_id: int, lane: Lane) -> None:
        self._cluster = cluster
        self._broker_id = broker_id
        self._lane = lane

    def observe(self, response: Response, sent_at: float, throttle_ms: int) -> bool:
        """Return whether the response has a lasting routing error."""
        response.broker_id = self._broker_id
        if throttle_ms > 0:
            self._cluster.throttles.observe(self._broker_id, str(response.api), throttle_ms)
        return self._cluster.refusals.observe(response, sent_at)

    def note_misrouted(self) -> None:
        self._cluster.note_misrouted(self._broker_id, self._lane)
