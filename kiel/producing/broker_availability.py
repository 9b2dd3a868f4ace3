"""Which brokers take batches now, as far as their answers tell; times are handed in (seconds)."""

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Dict, List  # noqa: F401


class Availability(object):
    """Knows since when each broker owes an answer.

    What has failed counts as owed until something is answered: a broker that hangs ends each request by a time-out, and
    is no better after it.

    :param timeout: the seconds after which a broker is late; 0 for never
    """

    def __init__(self, timeout):
        # type: (float) -> None
        self.timeout = timeout
        # {broker_id: since when it owes an answer}, {broker_id: number of requests on their way}
        self._since, self._in_flight = {}, {}  # type: Dict[int, float], Dict[int, int]

    def sent(self, broker_id, now):
        # type: (int, float) -> None
        """A request leaves for the broker."""
        self._in_flight[broker_id] = self._in_flight.get(broker_id, 0) + 1
        self._since.setdefault(broker_id, now)

    def answered(self, broker_id, now):
        # type: (int, float) -> None
        """One of its requests was answered; the others are owed from now on."""
        if self._ended(broker_id):
            self._since[broker_id] = now
        else:
            self._since.pop(broker_id, None)

    def failed(self, broker_id):
        # type: (int) -> None
        """One of its requests has ended without an answer."""
        self._ended(broker_id)

    def _ended(self, broker_id):
        # type: (int) -> bool
        left = self._in_flight.pop(broker_id, 0) - 1
        if left > 0:
            self._in_flight[broker_id] = left
        return left > 0

    @property
    def is_any_owing(self):
        # type: () -> bool
        """Whether any broker owes an answer, so that it could be late."""
        return bool(self._since)

    def is_late(self, broker_id, now):
        # type: (int, float) -> bool
        """Whether it has owed an answer for too long."""
        since = self._since.get(broker_id)
        return since is not None and 0 < self.timeout < now - since

    def silent(self):
        # type: () -> List[int]
        """The ids of brokers that have failed, and that nothing is on its way to."""
        return [broker_id for broker_id in self._since if broker_id not in self._in_flight]

    def forgive(self, broker_id):
        # type: (int) -> None
        """The broker can be reached, or is gone: what it owed counts no more."""
        if broker_id not in self._in_flight:
            self._since.pop(broker_id, None)
