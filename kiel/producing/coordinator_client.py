"""Sends requests to transaction and group coordinators, with discovery and retries."""

import random

from tornado import gen

from kiel import backoff, clock
from kiel.cluster import coordinator
from kiel.exc import BrokerConnectionError, BrokerError, DeadlineError, KielError, ProtocolError
from kiel.producing import transaction_state

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Dict, Optional, Tuple  # noqa: F401

    from kiel.background_tasks import BackgroundTasks  # noqa: F401
    from kiel.connection import Connection  # noqa: F401
    from kiel.producing.producer_interface import Producer  # noqa: F401
    from kiel.protocol.schema import Request  # noqa: F401

    MakeRequest = Callable[[Connection], Request]

# A dedicated connection, so that in-flight produce requests do not delay coordinator requests.
LANE = "transactions"

# The previous transaction is still completing, which takes a millisecond or more. The backoff starts here and doubles.
_CONCURRENT = "CONCURRENT_TRANSACTIONS"
_CONCURRENT_MS = 0.5


class CoordinatorClient(object):
    """:param client: whose ``send`` it uses
    :param tasks: its BackgroundTasks

    ``has_lost_request`` is set when a request gets no response. It may have been applied, or may still arrive.
    """

    def __init__(self, client, tasks):
        # type: (Producer, BackgroundTasks) -> None
        self._client = client
        self._tasks = tasks
        self.has_lost_request = False
        # {(kind, key): broker id}
        self._known = {}  # type: Dict[Tuple[int, str], int]

    def connected(self, kind, key):
        # type: (int, str) -> Optional[Connection]
        """The Connection to the coordinator if it is ready now, else None."""
        broker_id = self._known.get((kind, key))
        return None if broker_id is None else self._client.cluster.connected(broker_id, LANE)

    def ask(self, kind, key, make, seconds, is_wanted=lambda: True, may_retry=lambda error: False):
        # type: (int, str, MakeRequest, float, Callable[[], bool], Callable[[Exception], bool]) -> Any
        """Send ``make(connection)`` to the coordinator and return the response handler's result.

        This is a generator for a ``delegating`` coroutine.

        Non-retriable errors are raised. Others are retried until `seconds` pass or `is_wanted` returns False, which
        raises DeadlineError. Its ``cause`` is a BrokerError only if every attempt received one. `may_retry` declares
        further errors retriable.
        """
        deadline = clock.now() + seconds
        attempt = 0
        unanswered = None  # type: Optional[KielError]
        while True:
            try:
                result = yield self._ask_once(kind, key, make)
            except KielError as error:
                result = error
            if not isinstance(result, KielError):
                raise gen.Return(result)
            if not isinstance(result, BrokerError):
                unanswered = result
            action = transaction_state.verdict(result)
            if action == transaction_state.LOOK_UP:
                self._known.pop((kind, key), None)
            elif action != transaction_state.RETRY and not may_retry(result):
                raise result
            pause = self._pause(result, attempt)
            attempt += 1
            if clock.now() + pause > deadline or self._client.cluster.stopped or not is_wanted():
                text = "the request to the coordinator of %s %s timed out: %s"
                raise DeadlineError(text % (coordinator.KINDS[kind], key, result), unanswered or result)
            yield self._tasks.sleep_unless_closed(pause)

    def _ask_once(self, kind, key, make):
        # type: (int, str, MakeRequest) -> Any
        client = self._client
        broker_id = self._known.get((kind, key))
        if broker_id is None:
            broker_id = yield coordinator.find(client, kind, key, LANE, client.request_timeout_ms)
            if isinstance(broker_id, KielError):
                raise broker_id
            self._known[kind, key] = broker_id
        connection = client.cluster.connected(broker_id, LANE) or (yield client.cluster.connection(broker_id, LANE))
        results = yield client.send({broker_id: make(connection)}, lane=LANE)
        if isinstance(results[broker_id], (BrokerConnectionError, ProtocolError)):
            self.has_lost_request = True
        raise gen.Return(results[broker_id])

    def _pause(self, error, attempt):
        # type: (KielError, int) -> float
        if isinstance(error, BrokerError) and error.name == _CONCURRENT:
            return backoff.delay(attempt, _CONCURRENT_MS, self._client.retry_backoff_ms, random.random()) / 1000.0
        return self._tasks.backoff(attempt)
