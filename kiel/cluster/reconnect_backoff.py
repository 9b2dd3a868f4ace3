"""Reconnect backoff, errors and logging for unreachable brokers."""

import collections

from kiel import clock, escaping
from kiel.exc import AuthenticationError, BrokerConnectionError, NoBrokersError, text_of
from kiel.log_once import LogOnce

if False:  # Python 2.7 has no typing module.
    from typing import Callable, Collection, Counter, Dict, List, Optional, Set, Tuple  # noqa: F401

    from kiel.exc import KielError  # noqa: F401

log = escaping.logger(__name__)

# Warn when a broker is unreachable for this long. Its partitions are stalled, and nothing else reports that.
UNREACHABLE_SECONDS = 30.0
# Warn sooner if it was never reachable: the likely cause is a wrong advertised listener or a firewall.
NEVER_REACHED_SECONDS = 3.0


class ReconnectBackoff(object):
    """Tracks connection failures. ``delay(attempt)`` returns the reconnect backoff in seconds."""

    def __init__(self, delay):
        # type: (Callable[[int], float]) -> None
        self._delay = delay
        self._reached = set()  # type: Set[Tuple[str, int]]  # the addresses that have worked
        self._failures = collections.Counter()  # type: Counter[int]
        self._retry_at = {}  # type: Dict[int, float]
        self._down_since = {}  # type: Dict[int, float]
        self._log_once = LogOnce(log)

    def pause(self, broker_id):
        # type: (int) -> float
        """Return the broker's remaining reconnect backoff in seconds, or at most 0 if there is none."""
        return self._retry_at.get(broker_id, 0) - clock.now()

    def mark_reached(self, host, port):
        # type: (str, int) -> None
        self._reached.add((host, port))

    def connected(self, broker_id):
        # type: (int) -> None
        """Record a successful connection to the broker."""
        self._failures.pop(broker_id, None)
        self._down_since.pop(broker_id, None)
        if broker_id in self._log_once:
            self._log_once.discard(broker_id)
            log.info("broker %d is reachable again", broker_id)

    def failed(self, broker_id, address, error, source, quiet):
        # type: (int, Tuple[str, int], KielError, str, bool) -> KielError
        """Record a connection failure and return the error to raise. `source` advertised the (host, port) `address`.

        A broker that stays unreachable is logged once, unless `quiet` says that a cluster-wide outage was logged.
        """
        self._retry_at[broker_id] = clock.now() + self._delay(self._failures[broker_id])
        self._failures[broker_id] += 1
        is_new = address not in self._reached
        if is_new and isinstance(error, BrokerConnectionError) and error.stage in ("resolve", "connect", "tls"):
            error = _with_hint(broker_id, error, source)
        down = clock.now() - self._down_since.setdefault(broker_id, clock.now())
        warn_after = NEVER_REACHED_SECONDS if is_new else UNREACHABLE_SECONDS
        if down >= warn_after and not quiet:
            text = "broker %d unreachable for %d s; its partitions are stalled: %s"
            self._log_once.warning(text, broker_id, down, error, key=broker_id)
        return error

    def keep(self, broker_ids):
        # type: (Collection[int]) -> None
        """Discard the state of all other brokers."""
        for each in (self._failures, self._retry_at, self._down_since):
            for broker_id in [known for known in each if known not in broker_ids]:
                del each[broker_id]
        self._log_once.retain(broker_ids)


def _with_hint(broker_id, error, source):
    # type: (int, BrokerConnectionError, str) -> BrokerConnectionError
    """Return a copy of `error` that names the source of an address that has never worked."""
    reason = "%s; broker %d's address came from %s; its advertised.listeners must be reachable from here" % (
        error.reason,
        broker_id,
        source,
    )
    return BrokerConnectionError(error.address, error.stage, reason, error.permanent)


def no_brokers(failures):
    # type: (List[Tuple[Optional[str], KielError]]) -> Tuple[KielError, KielError]
    """Return (NoBrokersError, error to raise), given [(broker label, error)] for all brokers tried."""
    causes = [error for _, error in failures]
    permanent = [error for error in causes if error.permanent]
    reasons = "; ".join(_reason(label, error) for label, error in failures)
    error = NoBrokersError("no broker could be reached: %s" % reasons, (permanent or causes)[0])
    # One authentication failure is conclusive, even if the other brokers are unreachable.
    is_conclusive = any(isinstance(each, AuthenticationError) for each in permanent)
    return error, permanent[0] if is_conclusive or len(permanent) == len(causes) else error


def _reason(label, error):
    # type: (Optional[str], KielError) -> str
    """Describe one broker's failure. `label` may be None if the error already names the broker."""
    named = label is None or isinstance(error, BrokerConnectionError)
    return text_of(error) if named else "%s: %s" % (label, text_of(error))
