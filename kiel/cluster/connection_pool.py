"""The connections to the known brokers: opening them, reconnect backoff, and which broker to ask next."""

import collections
import random
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator
from typing import (
    Any,
)

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.cluster.silence_monitor import SilenceMonitor
from kiel.connection.attempts import Attempts
from kiel.exc import AuthenticationError, BrokerConnectionError, KielError, NoBrokersError
from kiel.runtime import clock, escaping, futures
from kiel.runtime.log_once import LogOnce
lazy from kiel.connection import Connection, Settings

type Lane = str | None

log = escaping.logger(__name__)

Broker = collections.namedtuple("Broker", ("id", "host", "port", "rack"))

# Warn when a broker is unreachable for this long. Its partitions are stalled, and nothing else reports that.
UNREACHABLE_SECONDS = 30.0
# Warn sooner if it was never reachable: the likely cause is a wrong advertised listener or a firewall.
NEVER_REACHED_SECONDS = 3.0

# A connection that may lead to the wrong broker is replaced at most this often.
RECONNECT_SECONDS = 5.0
# Its replacement checks this often whether it has become idle.
IDLE_CHECK_SECONDS = 0.01

# A request that is repeated within this time goes to another broker.
RECENT_SECONDS = 10.0

# The number of recent brokers to skip. More are rarely stale at once, and each alternative may need a new connection.
SKIPPED_BROKERS = 2

# The dedicated connection to a witness. A live broker's other connections may be blocked by a long poll, or by a write
# that awaits a dead broker's replica.
WITNESS_LANE = "failure detection"


class ConnectionPool:
    """Opens connections to ``brokers``, {id: Broker}, on demand. Its subclass Cluster fills that from metadata.

    A broker has one connection for each lane in use, so a slow request (a long poll, or a JoinGroup that waits for
    other members) delays nothing in another lane. Most requests use lane None.
    """

    def __init__(self, settings: Settings, reconnect_delay: Callable[[int], float]) -> None:
        self.brokers: dict[int, Broker] = {}
        self.stopped = False
        self._stopping = futures.Bell()
        self._attempts = Attempts(settings)
        self._connections: dict[tuple[int, Lane], Connection] = {}
        self._opening: dict[tuple[int, Lane], Future[Connection]] = {}
        self._connecting: dict[tuple[int, Lane], Broker] = {}  # those of `_opening` that are past their backoff
        self._replacing: dict[tuple[int, Lane], Future[None]] = {}  # an attempt, and the pause after it
        self._silence = SilenceMonitor(self._monitored_connections)
        self._reach = ReconnectBackoff(reconnect_delay)
        self._turns: dict[str, BrokerRotation] = collections.defaultdict(BrokerRotation)
        self._source: str | None = None  # the address of the broker that last advertised `brokers`
        self._unreachable = False

    def __iter__(self) -> Iterator[int]:
        """Iterate over the ids of the known brokers."""
        return iter(sorted(self.brokers))

    def api_versions(self, broker_id: int, key: int) -> tuple[int, int] | None:
        """Return the broker's (lowest, highest) version of the API, or None if it has none or is not connected."""
        found = self.connected(broker_id)
        return found.versions.get(key) if found is not None else None

    @property
    def is_out_of_reach(self) -> bool:
        """Whether the latest Metadata request reached no broker."""
        return self._unreachable

    def spoken_by_all(self, key: int) -> int | None:
        """Return the highest version of the API that all connected brokers support, or None if none is connected."""
        spoken = [self.api_versions(broker_id, key) for broker_id in self.brokers]
        highest = [versions[1] for versions in spoken if versions]
        return min(highest) if highest else None

    def by_readiness(self) -> list[int]:
        """Return all broker ids: connected brokers first, by their pending requests, with ties in random order."""
        return sorted(self.brokers, key=self._busyness)

    def in_turn(self, question: str, about: Hashable = None) -> list[int]:
        """Return all broker ids in the order of ``by_readiness``, but with recently queried brokers later.

        `question` names the kind of request, and `about` its subject. Report each request with ``was_asked``.
        """
        turns = self._turns[question]
        turns.begin(about)
        ids = self.by_readiness()
        ready = [each for each in ids if (each, None) in self._connections]
        return turns.order(ready, [each for each in ids if (each, None) not in self._connections])

    def was_asked(self, question: str, broker_id: int) -> None:
        """Record a request to the broker, so that a retry goes to another one."""
        self._turns[question].note(broker_id)

    def _busyness(self, broker_id: int) -> tuple[bool, int, float]:
        found = self._connections.get((broker_id, None))
        return (found is None, found.pending if found is not None else 0, random.random())

    def connected(self, broker_id: Any, lane: Lane = None) -> Any:
        """Return the lane's Connection if it is ready, or else None. ``connection`` opens one."""
        return self._connections.get((broker_id, lane))

    def lanes(self, broker_id: int) -> list[Lane]:
        """Return the lanes in which the broker is connected."""
        return [lane for each, lane in self._connections if each == broker_id]

    def connection(self, broker_id: int, lane: Lane = None) -> Future[Connection]:
        """Return a Future of the lane's ready Connection. Concurrent calls share one attempt."""
        key = (broker_id, lane)
        if key not in self._opening:
            future = futures.keep_quiet(self._open(broker_id, lane))
            if future.done():
                return future
            self._opening[key] = future
            future.add_done_callback(lambda _: self._opening.pop(key))
        return self._opening[key]

    def is_opening(self, broker_id: int, lane: Lane = None) -> bool:
        """Whether an attempt to open the lane's connection is in progress, even if its caller has stopped waiting."""
        return (broker_id, lane) in self._opening

    def disconnect(self, broker_id: int, lane: Lane) -> None:
        """Close the lane's connection, if there is one. Its pending requests fail."""
        found = self._connections.get((broker_id, lane))
        if found is not None:
            found.close()

    def disconnect_if_idle(self, broker_id: int, lane: Lane) -> None:
        """Close the lane's connection, unless that could lose anything."""
        found = self._connections.get((broker_id, lane))
        if found is not None and _is_idle(found):
            found.close()

    def note_misrouted(self, broker_id: int, lane: Lane) -> None:
        """The lane's connection may lead to another broker. Replace it, so that the name is resolved again."""
        key = broker_id, lane
        found = self._connections.get(key)
        if found is None or not _is_idle(found) or key in self._replacing:
            return
        if clock.now() >= found.since["resolving"] + RECONNECT_SECONDS:
            self._replacing[key] = self._replace(broker_id, lane, found)
            self._replacing[key].add_done_callback(lambda _: self._replacement_ended(key))

    def _replacement_ended(self, key: tuple[int, Lane]) -> None:
        del self._replacing[key]

    @gen.coroutine
    def _replace(self, broker_id: int, lane: Lane, old: Connection) -> Any:
        """Keep `old` until a new connection is ready. It may be right, and outlast its credentials or its DNS name."""
        try:
            opened = yield self._attempts.connect(old.host, old.port)
        except KielError as error:
            log.debug("broker %d: cannot replace the connection: %s", broker_id, error)
            yield self._sleep(RECONNECT_SECONDS)
            return
        deadline = clock.now() + RECONNECT_SECONDS
        while old.cause is None and clock.now() < deadline:
            if opened.cause is None and _is_idle(old):
                self._keep(broker_id, lane, opened)
                old.close()
                return
            yield self._sleep(IDLE_CHECK_SECONDS)
        opened.close()

    @gen.coroutine
    def _open(self, broker_id: int, lane: Lane) -> Any:
        self._check_running()
        found = self._connections.get((broker_id, lane))
        if found is not None:
            # Restart the idle timer, so that the connection does not close just before a request.
            found.use()
            return found
        pause = self._reach.pause(broker_id)
        if pause > 0:
            yield self._stopping.wait(pause)
            self._check_running()
        broker = self.brokers.get(broker_id)
        if broker is None:
            raise BrokerConnectionError("broker %d" % broker_id, "resolve", "not listed in the cluster metadata")
        self._connecting[broker_id, lane] = broker
        self._silence.start()
        try:
            opened = yield self._attempts.connect(broker.host, broker.port)
            if opened.state == "broken":
                raise opened.cause
        except KielError as error:
            self._reach.back_off(broker_id)
            if lane == WITNESS_LANE:
                # No partition waits for a witness, so its failure starts no outage.
                raise
            address = broker.host, broker.port
            raise self._reach.failed(broker.id, address, error, self._source, self._unreachable or self.stopped)
        finally:
            del self._connecting[broker_id, lane]
        self._check_running(opened)
        self._reach.mark_reached(broker.host, broker.port)
        if (broker_id, lane) in self._connections:
            # A bootstrap connection to this broker was adopted meanwhile.
            opened.close()
        else:
            self._keep(broker_id, lane, opened)
        return self._connections[broker_id, lane]

    def _keep(self, broker_id: int, lane: Lane, opened: Connection) -> None:
        self._connections[broker_id, lane] = opened
        self._reach.connected(broker_id)
        opened.on_fail.append(lambda broken: self._lost(broker_id, lane, broken))
        self._silence.start()

    def _monitored_connections(self) -> list[tuple[int, Connection]]:
        """Return (broker id, Connection) for those that are open or opening. A silent witness delays no caller."""
        found = [(broker_id, each) for (broker_id, lane), each in self._connections.items() if lane != WITNESS_LANE]
        for (broker_id, lane), broker in self._connecting.items():
            if lane != WITNESS_LANE:
                connections = connections_to(self._attempts, broker.host, broker.port)
                found += [(broker_id, each) for each in connections if each.is_opening]
        return found

    def _lost(self, broker_id: int, lane: Lane, broken: Connection) -> None:
        log.debug("broker %d: %s", broker_id, broken.cause)
        if self._connections.get((broker_id, lane)) is broken:
            del self._connections[broker_id, lane]

    def _check_running(self, opened: Connection | None = None) -> None:
        if self.stopped:
            if opened is not None:
                opened.close()
            raise BrokerConnectionError("any address", "closed", "the client is closed")

    def _adopt(self, chosen: Connection) -> None:
        """Keep a bootstrap connection as that of the broker that is advertised at the same address."""
        for broker in self.brokers.values():
            same = (broker.host, broker.port) == (chosen.host, chosen.port)
            if same and chosen.state == "ready" and (broker.id, None) not in self._connections:
                self._reach.mark_reached(broker.host, broker.port)
                self._keep(broker.id, None, chosen)
                return
        chosen.close()

    def _close_connections(self) -> list[Future[None]]:
        """Close all connections permanently, and return the Futures of their running re-authentications."""
        self._attempts.alive.is_over = True
        self._silence.stop()
        renewals = []
        for each in list(self._attempts.alive):
            each.close()
            if each.renewal is not None:
                renewals.append(each.renewal)
        return renewals

    def abandon(self) -> None:
        """Release the sockets after the event loop has ended."""
        self.stopped = True
        for each in list(self._attempts.alive):
            each.abandon()

    def _sleep(self, seconds: float) -> Future[Any]:
        return futures.resolved(None) if self.stopped else self._stopping.wait(seconds)


def _is_idle(connection: Connection) -> bool:
    """Whether a disconnect would lose no response, no write with acks=0 and no share lock."""
    return not (connection.pending or connection.has_unconfirmed_requests or connection.has_locks())


def connections_to(attempts: Attempts, host: str, port: int) -> list[Connection]:
    """Return the open and opening connections to an address, oldest first."""
    found = [each for each in attempts.alive if (each.host, each.port) == (host, port)]
    return sorted(found, key=lambda each: each.since["resolving"])


class ReconnectBackoff:
    """Tracks connection failures. ``delay(attempt)`` returns the reconnect backoff in seconds."""

    def __init__(self, delay: Callable[[int], float]) -> None:
        self._delay = delay
        self._reached: set[tuple[str, int]] = set()  # the addresses that have worked
        self._failures: Counter[int] = collections.Counter()
        self._retry_at: dict[int, float] = {}
        self._down_since: dict[int, float] = {}
        self._log_once = LogOnce(log)

    def pause(self, broker_id: int) -> float:
        """Return the broker's remaining reconnect backoff in seconds, or at most 0 if there is none."""
        return self._retry_at.get(broker_id, 0) - clock.now()

    def mark_reached(self, host: str, port: int) -> None:
        self._reached.add((host, port))

    def connected(self, broker_id: int) -> None:
        """Record a successful connection to the broker."""
        self._failures.pop(broker_id, None)
        self._down_since.pop(broker_id, None)
        if broker_id in self._log_once:
            self._log_once.discard(broker_id)
            log.info("broker %d is reachable again", broker_id)

    def back_off(self, broker_id: int) -> None:
        """Delay the next attempt after a connection failure."""
        self._retry_at[broker_id] = clock.now() + self._delay(self._failures[broker_id])
        self._failures[broker_id] += 1

    def failed(
        self, broker_id: int, address: tuple[str, int], error: KielError, source: str | None, quiet: bool
    ) -> KielError:
        """Report a connection failure and return the error to raise. `source` advertised the (host, port) `address`.

        A broker that stays unreachable is logged once, unless `quiet`: an outage was logged, or the client is closed.
        """
        is_new = address not in self._reached
        if is_new and isinstance(error, BrokerConnectionError) and error.stage in ("resolve", "connect", "tls"):
            error = _with_hint(broker_id, error, source)
        down = clock.now() - self._down_since.setdefault(broker_id, clock.now())
        warn_after = NEVER_REACHED_SECONDS if is_new else UNREACHABLE_SECONDS
        if down >= warn_after and not quiet:
            text = "broker %d unreachable for %d s; its partitions are stalled: %s"
            self._log_once.warning(text, broker_id, down, error, key=broker_id)
        return error

    def keep(self, broker_ids: Collection[int]) -> None:
        """Discard the state of all other brokers."""
        for each in (self._failures, self._retry_at, self._down_since):
            for broker_id in [known for known in each if known not in broker_ids]:
                del each[broker_id]
        self._log_once.retain(broker_ids)


def _with_hint(broker_id: int, error: BrokerConnectionError, source: str | None) -> BrokerConnectionError:
    """Return a copy of `error` that names the source of an address that has never worked."""
    reason = "%s; broker %d's address came from %s; its advertised.listeners must be reachable from here" % (
        error.reason,
        broker_id,
        source,
    )
    return BrokerConnectionError(error.address, error.stage, reason, error.permanent)


def no_brokers(failures: list[tuple[str | None, KielError]]) -> tuple[KielError, KielError]:
    """Return (NoBrokersError, error to raise), given [(broker label, error)] for all brokers tried."""
    causes = [error for _, error in failures]
    permanent = [error for error in causes if error.permanent]
    reasons = "; ".join(_reason(label, error) for label, error in failures)
    error = NoBrokersError("no broker could be reached: %s" % reasons, (permanent or causes)[0])
    # One authentication failure is conclusive, even if the other brokers are unreachable.
    is_conclusive = any(isinstance(each, AuthenticationError) for each in permanent)
    return error, permanent[0] if is_conclusive or len(permanent) == len(causes) else error


def _reason(label: str | None, error: KielError) -> str:
    """Describe one broker's failure. `label` may be None if the error already names the broker."""
    named = label is None or isinstance(error, BrokerConnectionError)
    return str(error) if named else "%s: %s" % (label, str(error))


class BrokerRotation:
    """Sends a repeated request of one kind, such as FindCoordinator, to another broker: the last one did not help."""

    def __init__(self) -> None:
        self._subject_hash: int | None = None
        self._asked: collections.deque[tuple[int, float]] = collections.deque(maxlen=SKIPPED_BROKERS)

    def begin(self, subject: Hashable) -> None:
        """Set the subject of the next request. A new subject resets the rotation."""
        # Keep only the hash: the subject may be thousands of topic names.
        if hash(subject) != self._subject_hash:
            self._subject_hash = hash(subject)
            self._asked.clear()

    def note(self, broker_id: int) -> None:
        """Record a request to the broker."""
        self._asked.append((broker_id, clock.now()))

    def lately(self) -> list[int]:
        """Return the ids of the recently queried brokers, oldest first."""
        since = clock.now() - RECENT_SECONDS
        return [broker_id for broker_id, when in self._asked if when >= since]

    def order(self, ready: list[int], others: list[int]) -> list[int]:
        """Return broker ids in the order to query them. `ready` brokers are connected, and `others` are not."""
        recent = self.lately()
        preferred = [each for each in ready if each not in recent]
        new = [each for each in others if each not in recent]
        repeated = [each for each in recent if each in ready]
        return preferred + new[:1] + repeated + new[1:] + [each for each in recent if each in others]
