"""Tracks which brokers respond promptly to produce requests. Callers pass the time in seconds."""

if False:  # Python 2.7 has no typing module.
    from typing import Dict, List  # noqa: F401


class BrokerAvailability(object):
    """Records how long each broker has had a response outstanding.

    A failed request stays outstanding until the broker responds to another: a stalled broker times out every request
    without recovering.

    :param timeout: seconds after which a broker is late; 0 disables the check
    """

    def __init__(self, timeout):
        # type: (float) -> None
        self.timeout = timeout
        # {broker_id: time since a response is outstanding}, {broker_id: number of requests in flight}
        self._since = {}  # type: Dict[int, float]
        self._in_flight = {}  # type: Dict[int, int]

    def sent(self, broker_id, now):
        # type: (int, float) -> None
        """Record that a request was sent."""
        self._in_flight[broker_id] = self._in_flight.get(broker_id, 0) + 1
        self._since.setdefault(broker_id, now)

    def connecting(self, broker_id, now):
        # type: (int, float) -> None
        """Record a connection attempt. It is outstanding until the broker responds or is forgiven."""
        self._since.setdefault(broker_id, now)

    def answered(self, broker_id, now):
        # type: (int, float) -> None
        """Record a response, and restart the clock for the broker's other requests."""
        if self._ended(broker_id):
            self._since[broker_id] = now
        else:
            self._since.pop(broker_id, None)

    def failed(self, broker_id):
        # type: (int) -> None
        """Record that a request failed without a response."""
        self._ended(broker_id)

    def _ended(self, broker_id):
        # type: (int) -> bool
        left = self._in_flight.pop(broker_id, 0) - 1
        if left > 0:
            self._in_flight[broker_id] = left
        return left > 0

    @property
    def has_outstanding(self):
        # type: () -> bool
        """Whether any broker has a response outstanding, and so could be late."""
        return bool(self._since)

    def is_late(self, broker_id, now):
        # type: (int, float) -> bool
        """Whether a response has been outstanding for longer than the timeout."""
        since = self._since.get(broker_id)
        return since is not None and 0 < self.timeout < now - since

    @property
    def has_unresponsive(self):
        # type: () -> bool
        """Whether `silent` would return any broker."""
        return len(self._since) != len(self._in_flight)

    def silent(self):
        # type: () -> List[int]
        """Return the ids of brokers that have failed or are connecting, and have no request in flight."""
        return [broker_id for broker_id in self._since if broker_id not in self._in_flight]

    def forgive(self, broker_id):
        # type: (int) -> None
        """Clear the failure of a broker that is reachable again or has left the cluster."""
        if broker_id not in self._in_flight:
            self._since.pop(broker_id, None)
