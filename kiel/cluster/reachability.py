"""Which brokers are out of reach: when to try them again, and what to say of it."""
import collections
import logging

from kiel import clock
from kiel.exc import AuthenticationError, BrokerConnectionError, NoBrokersError, text_of

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Collection, Counter, Dict, List, Optional, Set, Tuple  # noqa: F401

    from kiel.cluster.cluster import Broker  # noqa: F401
    from kiel.exc import KielError  # noqa: F401

log = logging.getLogger(__name__)

# A broker that is out of reach for so many seconds is worth a log line: its partitions wait, and nothing else tells.
AWAY_SECONDS = 30.0
# One that never was in reach hardly comes back: what is advertised is wrong, or a firewall is.
NEVER_THERE_SECONDS = 3.0


class Reachability(object):
    """:param delay: attempt -> seconds to wait before connecting again to a broker that couldn't be reached"""

    def __init__(self, delay):
        # type: (Callable[[int], float]) -> None
        self._delay = delay
        self._reached = set()  # type: Set[Tuple[str, int]]  # the addresses that have worked
        self._failures = collections.Counter()  # type: Counter[int]
        self._retry_at, self._away_since = {}, {}  # type: Dict[int, float], Dict[int, float]
        self._told = set()  # type: Set[int]

    def pause(self, broker_id):
        # type: (int) -> float
        """How many seconds have to pass before the broker is tried again; 0 or less if none."""
        return self._retry_at.get(broker_id, 0) - clock.now()

    def works(self, host, port):
        # type: (str, int) -> None
        self._reached.add((host, port))

    def is_back(self, broker_id):
        # type: (int) -> None
        """There is a connection to the broker."""
        self._failures.pop(broker_id, None)
        self._away_since.pop(broker_id, None)
        if broker_id in self._told:
            self._told.remove(broker_id)
            log.info("broker %d is reachable again", broker_id)

    def failed(self, broker, error, source, is_told):
        # type: (Broker, KielError, str, bool) -> KielError
        """The error to raise for a `broker` that couldn't be reached; `source` is the address that told of it.

        One that stays out of reach is logged, once. `is_told` is True if that isn't needed: all are.
        """
        self._retry_at[broker.id] = clock.now() + self._delay(self._failures[broker.id])
        self._failures[broker.id] += 1
        is_new = (broker.host, broker.port) not in self._reached
        if is_new and getattr(error, "stage", None) in ("resolve", "connect", "tls"):
            error = _with_hint(broker, error, source)
        away = clock.now() - self._away_since.setdefault(broker.id, clock.now())
        if away >= (NEVER_THERE_SECONDS if is_new else AWAY_SECONDS) and broker.id not in self._told and not is_told:
            self._told.add(broker.id)
            log.warning("broker %d unreachable for %d s; its partitions are stalled: %s", broker.id, away, error)
        return error

    def keep(self, broker_ids):
        # type: (Collection[int]) -> None
        """Forget all brokers but these."""
        for each in (self._failures, self._retry_at, self._away_since):
            for broker_id in [known for known in each if known not in broker_ids]:
                del each[broker_id]
        self._told.intersection_update(broker_ids)


def _with_hint(broker, error, source):
    # type: (Broker, Any, str) -> BrokerConnectionError
    """`error`; of an address that never worked it says where the address came from."""
    reason = "%s; broker %d's address came from %s; its advertised.listeners must be reachable from here" % (
        error.reason, broker.id, source,
    )
    return BrokerConnectionError(error.address, error.stage, reason, error.permanent)


def no_brokers(failures):
    # type: (List[Tuple[Optional[str], KielError]]) -> Tuple[KielError, KielError]
    """(the NoBrokersError for [(who, error)] of all that were asked, the error to raise)."""
    causes = [error for _, error in failures]
    lasting = [error for error in causes if error.permanent]
    reasons = "; ".join(_reason(who, error) for who, error in failures)
    error = NoBrokersError("no broker could be reached: %s" % reasons, (lasting or causes)[0])
    # One broker that refuses the credentials speaks for all, even if the others are away.
    speaks_for_all = any(isinstance(each, AuthenticationError) for each in lasting)
    return error, lasting[0] if speaks_for_all or len(lasting) == len(causes) else error


def _reason(who, error):
    # type: (Optional[str], KielError) -> str
    """What to say of a broker that didn't answer; `who` it is may be None where the error names it already."""
    named = who is None or isinstance(error, BrokerConnectionError)
    return text_of(error) if named else "%s: %s" % (who, text_of(error))
