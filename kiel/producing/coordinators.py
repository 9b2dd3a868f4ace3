"""Asks the coordinators of transactions and of groups, and goes on asking."""
import random

from tornado import gen

from kiel import backoff, clock
from kiel.cluster import coordinator
from kiel.exc import BrokerError, DeadlineError, KielError
from kiel.producing import transaction_state

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Optional, Tuple  # noqa: F401

# Their connections: records that are on their way hold up nothing there.
LANE = "transactions"

# The transaction before is being completed, which takes a millisecond or more: the first pause, doubled each time.
_CONCURRENT, _CONCURRENT_MS = "CONCURRENT_TRANSACTIONS", 0.5


class Coordinators(object):
    """:param client: whose ``send`` it uses
    :param tasks: its Tasks
    """

    def __init__(self, client, tasks):
        # type: (Any, Any) -> None
        self._client, self._tasks = client, tasks
        # {(kind, key): broker id}
        self._known = {}  # type: Dict[Tuple[int, str], int]

    def connected(self, kind, key):
        # type: (int, str) -> Any
        """The Connection to the coordinator if it is ready now, else None."""
        broker_id = self._known.get((kind, key))
        return None if broker_id is None else self._client.cluster.connected(broker_id, LANE)

    @gen.coroutine
    def ask(self, kind, key, make, seconds, is_wanted=lambda: True):
        # type: (int, str, Callable[[Any], Any], float, Callable[[], bool]) -> Any
        """What the handler of the coordinator's response gives; `make` gives the request for a Connection.

        What may pass is tried again: DeadlineError when the seconds are over, or it isn't wanted any more. Its
        ``cause`` is a BrokerError only if each try had such an answer. Raised is what no trying mends.
        """
        deadline, attempt = clock.now() + seconds, 0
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
            elif action != transaction_state.RETRY:
                raise result
            pause = self._pause(result, attempt)
            attempt += 1
            if clock.now() + pause > deadline or self._client.cluster.stopped or not is_wanted():
                text = "the request to the coordinator of %s %s timed out: %s"
                raise DeadlineError(text % (coordinator.KINDS[kind], key, result), unanswered or result)
            yield self._tasks.sleep_unless_closed(pause)

    @gen.coroutine
    def _ask_once(self, kind, key, make):
        # type: (int, str, Callable[[Any], Any]) -> Any
        client, broker_id = self._client, self._known.get((kind, key))
        if broker_id is None:
            broker_id = yield coordinator.find(client, kind, key, LANE, client.request_timeout_ms)
            if isinstance(broker_id, KielError):
                raise broker_id
            self._known[kind, key] = broker_id
        connection = yield client.cluster.connection(broker_id, LANE)
        results = yield client.send({broker_id: make(connection)}, lane=LANE)
        raise gen.Return(results[broker_id])

    def _pause(self, error, attempt):
        # type: (KielError, int) -> float
        if isinstance(error, BrokerError) and error.name == _CONCURRENT:
            return backoff.delay(attempt, _CONCURRENT_MS, self._client.retry_backoff_ms, random.random()) / 1000.0
        pause = self._tasks.backoff(attempt)  # type: float
        return pause
