"""HTTP health checks for Kubernetes and other monitors."""
from __future__ import annotations

import weakref
from typing import Any, Dict, Iterable, List, MutableMapping, NamedTuple, Set, Tuple, Union

from tornado import web

from kiel import clock
from kiel.clients.client import Client
from kiel.clients.group import GroupConsumer
from kiel.clients.producer import Producer
from kiel.processing.partition import RUNNING, WAITING
from kiel.web.stream.topic_stream import TopicStream

# The probes: liveness and readiness
ALIVE, READY = "alive", "ready"

STUCK_MS = 300000.0

TP = Tuple[str, int]


class Problem(NamedTuple):
    """A failed check. ``is_fatal`` means that a restart may help, so liveness fails too."""

    text: str
    is_fatal: bool = False


class StallTracker:
    """Tracks how long each partition's position has been unchanged across health checks."""

    def __init__(self) -> None:
        self._since: Dict[TP, Tuple[Any, float]] = {}

    def look(self, positions: Dict[TP, Any], now: float) -> Dict[TP, float]:
        """Return {(topic, partition): seconds stalled}, given the positions of the partitions with pending records."""
        before, self._since = self._since, {}
        for tp, position in positions.items():
            self._since[tp] = before[tp] if tp in before and before[tp][0] == position else (position, now)
        return {tp: now - since for tp, (_, since) in self._since.items()}


_stall_trackers: MutableMapping[Any, StallTracker] = weakref.WeakKeyDictionary()


def problems(client: Union[Client, TopicStream], stuck_ms: float = STUCK_MS) -> List[Problem]:
    """Return the current problems of a client or TopicStream."""
    if isinstance(client, TopicStream):
        if client.problem is not None:
            return [Problem(client.problem)]
        found = problems(client.client, stuck_ms)
        if not found and _deserializer_outages(client.client.health()):
            return [Problem("the deserializer for topic %s is unavailable; see the log" % client.topic)]
        return found
    if client.closing:
        return [Problem("closed")]
    if isinstance(client, GroupConsumer) and client._processing_failed is not None:
        # The application may call process() again after a delay.
        error, since = client._processing_failed
        text = "process() failed with %s; see the log" % type(error).__name__
        return [Problem(text, is_fatal=clock.now() - since > stuck_ms / 1000.0)]
    if not client._is_connected:
        return [Problem("not connected yet")]
    if client.cluster.is_out_of_reach:
        # An idle client would not refresh metadata for minutes, and receives no traffic while it is not ready.
        client.cluster.heal()
        return [Problem("no broker is reachable")]
    if isinstance(client, GroupConsumer):
        return list(_of_member(client, stuck_ms))
    if isinstance(client, Producer) and client._transactor is not None and client._transactor.machine.state == "fenced":
        return [Problem("fenced by another producer with the same transactional_id", is_fatal=True)]
    if isinstance(client, Producer) and client._intake.is_full:
        return [Problem("buffer full (buffer_bytes); the brokers are slow or unavailable")]
    return []


def _of_member(consumer: Any, stuck_ms: float) -> Iterable[Problem]:
    health = consumer.health()
    age_ms = health.get("heartbeat_age_ms")
    if not health["is_member"]:
        yield Problem("not a member of group %s (state: %s)" % (consumer.group_name, health["state"]))
    elif age_ms is not None and age_ms > consumer.session_timeout_ms:
        yield Problem("the coordinator of group %s has not responded for %d s" % (consumer.group_name, age_ms / 1000))
    processing = health.get("processing")
    for record in processing["stuck_at"] if processing is not None else ():
        yield Problem("the handler for %s is still running after cancellation" % record, is_fatal=True)
    positions = _consuming_at(consumer, health) if processing is None else _processing_at(processing)
    seconds = _stall_trackers.setdefault(consumer, StallTracker()).look(positions, clock.now())
    for (topic, partition), each in sorted(seconds.items()):
        if each * 1000 > stuck_ms:
            text = "%s[%d] is stalled: it has pending records but made no progress for %d s"
            yield Problem(text % (topic, partition, each), is_fatal=True)


def _consuming_at(consumer: Any, health: Dict[str, Any]) -> Dict[TP, Any]:
    """The position of each partition that has lag, unless it is paused or its deserializer is unavailable."""
    outages = _deserializer_outages(health)
    return {
        (topic, partition): report["position"]
        for topic, held in health["partitions"].items()
        for partition, report in held.items()
        if report["lag"] and partition not in consumer.paused(topic) and (topic, partition) not in outages
    }


def _deserializer_outages(health: Dict[str, Any]) -> Set[TP]:
    return {
        (topic, partition)
        for topic, holds in health["held"].items()
        for partition, hold in holds.items()
        if hold["error"] is not None
    }


def _processing_at(processing: Dict[str, Any]) -> Dict[TP, Any]:
    """Return each partition's (offset, attempts), except during a retry backoff or with the circuit breaker open."""
    if processing["is_outage"] or processing["held"]:
        return {}
    return {
        (topic, partition): (report["oldest"]["offset"], report["oldest"]["attempts"])
        for topic, held in processing["partitions"].items()
        for partition, report in held.items()
        if report.get("oldest", {}).get("state") in (RUNNING, WAITING)
    }


class HealthHandler(web.RequestHandler):
    """Serves liveness and readiness probes: 200 or 503, with a JSON object that lists the ``problems``.

    ::

        (r"/health/(alive|ready)", kiel.web.HealthHandler, {"clients": [consumer, producer]})

    "alive" fails when a restart may help, for example when a partition has been stalled for `stuck_ms`. "ready" also
    fails while a client is disconnected, a consumer is not a member of its group, or a producer's buffer is full.

    `details` adds each group consumer's ``health()``, whose error messages may quote record contents.
    """

    def initialize(self, clients: Iterable[Any], stuck_ms: float = STUCK_MS, details: bool = False) -> None:
        self._clients, self._stuck_ms, self._details = list(clients), stuck_ms, details

    def get(self, question: str = READY) -> None:
        found = [
            "%s: %s" % (type(client).__name__, problem.text)
            for client in self._clients
            for problem in problems(client, self._stuck_ms)
            if problem.is_fatal or question != ALIVE
        ]
        self.set_status(503 if found else 200)
        self.set_header("Cache-Control", "no-store")
        report: Dict[str, Any] = {"status": "unavailable" if found else "ok", "problems": found}
        if self._details:
            consumers = [each for each in self._clients if isinstance(each, GroupConsumer) and each._is_connected]
            report["consumers"] = [each.health() for each in consumers if not each.closing]
        self.write(report)

    def head(self, question: str = READY) -> None:
        self.get(question)
