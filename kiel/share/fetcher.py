"""Divides the application's demand for records among the leaders, and schedules acknowledgements and renewals.

Every fetch counts as a delivery attempt, so nothing is prefetched: the fetches in flight never request more records
than the receiver could take when they were sent.

A worker has one request in flight per leader, and the broker stores each request's acknowledgements before it responds.
"""

import asyncio
import collections
import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from kiel.coordination.error_pacing import ErrorPacing
from kiel.exc import BrokerError, ConfigurationError, DecompressionLimitError, ProtocolError, RecordError
from kiel.runtime import clock, escaping, futures
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
from kiel.share.delivery_limit import DeliveryLimit
from kiel.share.fetch_plan import STALLED_SECONDS, FetchPlan
from kiel.share.lock_tracker import FAILED, HELD, OUTCOMES, RELEASE, Acks, Acquisition, LockTracker, SharePartition
from kiel.share.record_decoder import RecordSlice, ShareRecordDecoder
from kiel.share.session import ShareSession
from kiel.share.session_handler import ShareSessionHandler
from kiel.type_aliases import TP
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.share.consumer import ShareConsumer

log = escaping.logger(__name__)


# A partition's UNKNOWN_SERVER_ERROR is reported after this many consecutive failures.
QUIET_FAILURES = 8

# A topic gets a warning when this many fetched bytes were over MAX_OVERFETCH times the size of the acquired records.
OVERFETCH_SAMPLE_BYTES = 16 * 2**20
MAX_OVERFETCH = 20

# How long start_partitions() applies; a pending wait_until_ready() renews it sooner.
START_SECONDS = 1.5
# The broker sets the start offsets while such a fetch waits. It ignores one for zero records.
START_WAIT_SECONDS = 0.2


class Receiver(Protocol):
    """Takes the acquired records: the buffer of ``consume()``, or the runner of ``process()``."""

    def demand(self) -> int:
        """Return the number of records that it can take now."""

    def held(self) -> set[TP]:
        """Return the partitions with a deserializer outage, which are not fetched."""

    def receive(self, slices: list[RecordSlice]) -> None:
        """Take responsibility for acknowledging these records, and check for errors. The list may be empty."""


class ShareFetcher:
    receiver: Receiver

    def __init__(self, client: ShareConsumer, tasks: BackgroundTasks, is_subscribed: Callable[[str], bool]) -> None:
        self._is_subscribed = is_subscribed
        self.client = client
        self.tasks = tasks
        self.member_id = ""
        self.links: dict[int, ShareSessionHandler] = {}
        self.outcomes = dict.fromkeys([*OUTCOMES.values(), FAILED], 0)
        self.consumed: dict[TP, dict[str, int]] = collections.defaultdict(lambda: dict(records=0, bytes=0, fetches=0))
        self.has_fetched = False
        self.started: set[SharePartition] = set()  # the assigned partitions for which a fetch has succeeded
        self.last_report: Any = ()  # a new 1-tuple for each reported error
        self._start_until = -math.inf
        self.limit = DeliveryLimit(client, tasks, self.wake)
        # {topic: (fetched bytes, acquired bytes)}
        self._samples: dict[str, tuple[int, int]] = {}
        self._log_once = LogOnce(log)
        # {partition: reason} for the failed acknowledgements: those not yet reported, and those of each pending flush
        self._unreported: dict[TP, str] = {}
        self._flushes: dict[object, dict[TP, str]] = {}
        self._assigned: frozenset[SharePartition] = frozenset()
        self._held: set[TP] = set()
        self._retry_at: dict[TP, float] = {}
        self._failures: Counter[TP] = collections.Counter()
        self._errors = ErrorPacing()
        self._warnings = LogOnce(log, INTERVAL_SECONDS)
        self._changed = futures.Bell()
        self.fatal_error: Exception | None = None
        self._alarm = clock.Alarm(lambda: client.loop, self.dispatch)
        self._route_at = math.inf
        self._scheduled: asyncio.Handle | None = None
        # The caller that sets this calls dispatch() next, so wake() has nothing to schedule.
        self.is_dispatch_next = False
        self._is_closing = False

    # -- routing

    def assign(self, assigned: frozenset[SharePartition]) -> None:
        """Fetch from these partitions. Records of revoked ones stay locked, and can still be acknowledged."""
        self._assigned = assigned
        self.started &= assigned
        self.reroute()

    def start_partitions(self) -> None:
        """For a short time, fetch one record from the partitions that have not started, even without demand."""
        self._start_until = clock.now() + START_SECONDS
        self.wake()

    def reroute(self) -> None:
        self._route_at = -math.inf
        self.wake()

    def refresh_metadata(self) -> None:
        if not self.client.closing:
            self.tasks.spawn(self.client.cluster.heal())

    def _route(self, now: float) -> None:
        cluster = self.client.cluster
        self._retry_at = {tp: due for tp, due in self._retry_at.items() if due > now}
        by_leader: dict[int | Any, set[SharePartition]] = collections.defaultdict(set)
        for tp in self._assigned:
            if tp[:2] not in self._retry_at and tp[:2] not in self._held:
                by_leader[cluster.leader(*tp[:2])].add(tp)
        if None in by_leader:
            for each in by_leader.pop(None):
                self._delay(each[:2])
            self.refresh_metadata()
        self._route_at = min(self._retry_at.values(), default=math.inf)
        for broker_id in by_leader.keys() - self.links.keys():
            session = ShareSession(self.client.group_name, self.member_id)
            max_idle = self.client.connections_max_idle_ms / 1000.0
            locks = LockTracker(self.outcomes, self.wake, self._acknowledgement_failed, self._unfinished, max_idle)
            self.links[broker_id] = ShareSessionHandler(self, broker_id, session, locks)
        for broker_id, link in self.links.items():
            link.assigned = frozenset(by_leader.get(broker_id, ()))

    def _delay(self, tp: TP) -> None:
        self._retry_at[tp] = clock.now() + self.tasks.backoff(self._failures[tp])
        self._failures[tp] += 1

    # -- scheduling

    def wake(self) -> None:
        """Dispatch in the next event-loop iteration, so that this one's acknowledgements share a request."""
        if self._scheduled is None and not (self.is_dispatch_next or self.client.cluster.stopped):
            self._scheduled = self.client.loop.asyncio_loop.call_soon(self.dispatch)

    def dispatch(self) -> None:
        """Send each idle leader its next request."""
        if self._scheduled is not None:
            self._scheduled.cancel()
        self._scheduled = None
        self.is_dispatch_next = False
        now = clock.now()
        if self.client.cluster.stopped:
            return
        held = self._held
        self._held = self.receiver.held()
        if now >= self._route_at or held != self._held:
            self._route(now)
        can_fetch = []
        for link in self.links.values():
            if link.is_busy or now < link.not_before:
                continue
            acks = link.locks.due(now)
            if self._can_fetch(link, acks, now):
                can_fetch.append((link, acks))
            else:
                self._maintain_session(link, acks)
        if can_fetch:
            self._fetch(can_fetch, now)
        self._set_timer(now)
        self._changed.ring()

    def _is_needed(self, link: ShareSessionHandler) -> bool:
        return bool(link.assigned) and not self._is_closing

    def _can_fetch(self, link: ShareSessionHandler, acks: Acks, now: float) -> bool:
        if link.connection is None or not self._is_needed(link):
            return False
        return now >= link.next_fetch and link.session.can_piggyback(acks, link.assigned)

    def _maintain_session(self, link: ShareSessionHandler, acks: Acks) -> None:
        """Connect, acknowledge or close the session, for an idle leader that cannot fetch now."""
        if link.connection is None:
            if self._is_needed(link):
                link.connect()
        elif acks:
            link.acknowledge(acks)
        elif link.session.is_open and not (link.locks or self._is_needed(link)):
            link.close_session()

    def _fetch(self, idle: list[tuple[ShareSessionHandler, Acks]], now: float) -> None:
        """Divide the demand among the idle leaders, starting with the one that has waited longest."""
        demand = self.receiver.demand() if self.may_fetch and self.limit.is_ready else 0
        plan = FetchPlan(demand, self.links.values(), self.client.max_wait_time, now)
        idle.sort(key=lambda each: each[0].fetched_at)
        for link, acks in idle:
            if plan.unrequested > 0:
                link.fetch(acks, plan.take_quota(link), plan.wait_seconds(link), plan.brief_wait)
                self.has_fetched = True
            elif acks:
                link.acknowledge(acks)
            elif not demand and now < self._start_until:
                self._fetch_unstarted(link)

    def _fetch_unstarted(self, link: ShareSessionHandler) -> None:
        if self.may_fetch and self.limit.is_ready:
            unstarted = link.assigned - self.started
            if unstarted:
                link.fetch({}, 1, START_WAIT_SECONDS, 0, unstarted)

    @property
    def may_fetch(self) -> bool:
        return not self.client.closing and self.fatal_error is None

    @property
    def is_acquiring(self) -> bool:
        """Whether a fetch is in flight to a leader that is not stalled."""
        return any(link.requested and link.fetched_at + STALLED_SECONDS > clock.now() for link in self.links.values())

    @property
    def is_drained(self) -> bool:
        """Whether every leader's latest fetch was empty."""
        leaders = [link for link in self.links.values() if link.assigned]
        return all(link.is_drained for link in leaders)

    def _set_timer(self, now: float) -> None:
        due = self._route_at
        for link in self.links.values():
            if not link.is_busy:
                due = min(due, link.not_before if link.not_before > now else link.locks.renew_at())
                due = min(due, link.next_fetch if link.next_fetch > now else math.inf)
            elif link.requested and now < link.fetched_at + STALLED_SECONDS < due:
                due = link.fetched_at + STALLED_SECONDS
        self._alarm.set_by(due)

    # -- results

    def fetch_answered(self, partitions: frozenset[SharePartition], failed: set[SharePartition]) -> None:
        """A response omits the partitions that have neither records nor an error."""
        if len(self.started) < len(self._assigned):
            self.started |= (partitions - failed) & self._assigned
        for tp in partitions - failed if self._failures else ():
            self._failures.pop(tp[:2], None)

    def receive(self, decoders: list[ShareRecordDecoder]) -> None:
        """A link has finished its request."""
        slices: list[RecordSlice] = []
        for decoder in decoders:
            self._check_overfetch(decoder)
            if decoder.error is not None:
                self._unreadable(decoder.error)
        for decoder in decoders:
            if self._is_subscribed(decoder.tp.topic):
                counts = self.consumed[decoder.tp[:2]]
                counts["bytes"] += decoder.size
                counts["fetches"] += 1
                slices += decoder.slices
            else:
                for each in decoder.slices:
                    each.acknowledge(RELEASE)
        self.receiver.receive(slices)

    def _unreadable(self, error: RecordError) -> None:
        if isinstance(error.cause, DecompressionLimitError) or not isinstance(error.cause, ProtocolError):
            # The fault is in this worker or its settings. Further fetches would use up valid records' deliveries.
            self.fatal_error = ConfigurationError("this ShareConsumer has stopped fetching: %s" % error)
        self._delay((error.topic, error.partition))
        self.reroute()
        self.report(error)

    def forget(self, topic: str) -> None:
        """Discard the counts of an unsubscribed topic."""
        for counts in self.consumed, self._failures:
            for tp in [tp for tp in counts if tp[0] == topic]:
                del counts[tp]
        self._samples.pop(topic, None)

    def _check_overfetch(self, decoder: ShareRecordDecoder) -> None:
        topic = decoder.tp.topic
        fetched, acquired = self._samples.pop(topic, (0, 0))
        fetched += decoder.size
        acquired += decoder.acquired_size
        if fetched < OVERFETCH_SAMPLE_BYTES:
            self._samples[topic] = fetched, acquired
            return
        ratio = fetched // max(1, acquired)
        if ratio > MAX_OVERFETCH:
            self._log_once.warning(
                "share group %s: fetches from topic %s are %d times the size of the records that they acquire, because "
                "the broker sends whole record batches; lower the producer's batch_size to about the number of records "
                "that a worker handles at a time (this is logged once)",
                self.client.group_name,
                topic,
                ratio,
                key=topic,
            )

    def throttled(self, broker_id: int, pause: float) -> None:
        text = "share group %s: broker %d throttled a fetch, which uses up a delivery of records that no member "
        text += "receives; pausing its fetches for %d s. Raise the client's quota, or lower the producer's batch_size"
        self._warnings.warning(text, self.client.group_name, broker_id, pause)

    def _unfinished(self, acquisition: Acquisition, first: int, last: int, reason: str) -> None:
        if self.limit.is_last(acquisition.delivery_count):
            offsets = "offset %d" % first if first == last else "offsets %d to %d" % (first, last)
            log.error(
                "share group %s: the last delivery (%d) of %s[%d] at %s ended unfinished, so the broker may drop it: "
                "%s",
                self.client.group_name,
                acquisition.delivery_count,
                *acquisition.tp[:2],
                offsets,
                reason,
            )

    def back_off(self, tp: SharePartition, error: BrokerError) -> None:
        failures = self._failures[tp[:2]]
        # Kafka returns this error to a fetch that was waiting when its topic was deleted.
        may_be_deleted = error.name == "UNKNOWN_SERVER_ERROR" and failures < QUIET_FAILURES
        if may_be_deleted:
            self.refresh_metadata()
        elif not error.retriable:
            self.report(error)
        self._delay(tp[:2])
        self.reroute()

    def unreachable(self, error: BaseException) -> None:
        self._warnings.warning("share group %s: cannot fetch; retrying: %s", self.client.group_name, error)

    def report(self, error: BaseException) -> None:
        """Queue an error for the application."""
        self.last_report = (error,)
        self._errors.put(error)
        self.receiver.receive([])

    def withdraw(self, error: BaseException) -> None:
        """Discard this error if it is still queued."""
        if self._errors.error is error:
            self._errors.error = None

    @property
    def has_error(self) -> bool:
        """Whether ``take_error`` may return one."""
        return self.fatal_error is not None or self._errors.error is not None

    def take_error(self) -> Exception | None:
        return self.fatal_error or self._errors.take(clock.now())

    def renewal_refused(self, error: Exception) -> None:
        text = "could not renew a lock, so slow records will be redelivered; check the group's "
        self._log_once.warning(text + "share.renew.acknowledge.enable (further refusals are not logged): %s", error)

    def _acknowledgement_failed(self, tp: SharePartition, count: int, reason: str) -> None:
        for failed in (self._unreported, *self._flushes.values()):
            failed[tp[:2]] = reason
        text = "share group %s: could not acknowledge %d records of %s[%d], which may be redelivered: %s"
        self._warnings.warning(text, self.client.group_name, count, tp.topic, tp.partition, reason, key=tp.topic)

    # -- the application

    def locks(self) -> dict[str, dict[int, dict[str, Any]]]:
        """Return {topic: {partition: {"records", "oldest_offset", "oldest_ms"}}} for unacknowledged records."""
        found: dict[str, dict[int, dict[str, Any]]] = {}
        held = [each for link in self.links.values() for each in link.locks.acquisitions() if HELD in each.states]
        for each in sorted(held, key=lambda each: (each.since, each.first)):
            offset = each.first + each.states.index(HELD)
            age = clock.now() - each.since
            oldest = {"records": 0, "oldest_offset": offset, "oldest_ms": age * 1000}
            status = found.setdefault(each.tp.topic, {}).setdefault(each.tp.partition, oldest)
            status["records"] += each.states.count(HELD)
        return found

    def release_all(self) -> None:
        for link in self.links.values():
            link.locks.release_all()

    async def finish_acquiring(self, deadline: float) -> None:
        """Wait until the receiver has the results of the fetches in flight."""
        await self._until(lambda: not self.is_acquiring, deadline)

    async def flush(self, deadline: float) -> dict[TP, str] | None:
        """Wait for the acknowledgements made so far. Return {partition: reason} of failures, or None on a timeout."""
        pending = [each for link in self.links.values() for each in link.locks.pending]
        key = object()
        failed = dict(self._unreported)
        self._flushes[key] = failed
        try:
            if not await self._until(lambda: not any(each in each.locks.pending for each in pending), deadline):
                return None
        finally:
            del self._flushes[key]
        self._unreported.clear()
        return failed

    async def close(self, deadline: float) -> None:
        """Release what is held, and close the sessions. A fetch that was abandoned instead could still lock records."""
        self._is_closing = True
        self.release_all()
        self.wake()

        def is_closed(link: ShareSessionHandler) -> bool:
            return link.connection is None or not (link.is_busy or link.locks or link.session.is_open)

        await self._until(lambda: all(map(is_closed, self.links.values())), deadline)

    async def _until(self, condition: Callable[[], bool], deadline: float) -> bool:
        while not condition() and clock.now() < deadline:
            await self._changed.wait(deadline - clock.now())
        return condition()

    def stop(self) -> None:
        """Stop the timer, and wake those who wait for acknowledgements."""
        self._alarm.stop()
        self._changed.ring()
