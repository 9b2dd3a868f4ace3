"""The part of a member's state machine that all of Kafka's group protocols share.

A machine performs no I/O. Its driver passes it events with the current time, performs the returned actions in order,
and sends a Tick at ``deadline``. Each request has an attempt number; the result of an abandoned attempt is ignored.
Times are in seconds on a monotonic clock.
"""

import collections
from collections.abc import Callable, Collection
from typing import Self

from kiel.exc import BrokerConnectionError, BrokerError, RebalanceError
from kiel.groups import verdict
from kiel.groups.actions import Note, Revoke, Tell, Warn
from kiel.protocol import errors
from kiel.runtime.log_once import WARN_AFTER_SECONDS
lazy from kiel.groups import events
lazy from kiel.groups.actions import (
    Assign,
    FindCoordinator,
    SendGroupHeartbeat,
    SendHeartbeat,
    SendJoin,
    SendLeave,
    SendSync,
)
lazy from kiel.type_aliases import TP

type Event = tuple[object, ...]  # any class in kiel.groups.events
type Action = tuple[object, ...]  # any class in kiel.groups.actions
type RequestAction = FindCoordinator | SendJoin | SendSync | SendHeartbeat | SendGroupHeartbeat | SendLeave

LEAST_PAUSE = 0.1  # between two requests of one kind
RESTART_SECONDS = 1.0  # between a raised error and the next attempt to join
LEAVING_SECONDS = 2.0  # after this, a member stops trying to leave and lets its session expire
RECENT_REBALANCE_SECONDS = 60.0  # within this time of a rebalance another is likely, as in a rolling deploy

# `cooperative`: all assignors are cooperative. `static`: the member has a group_instance_id. `max_retries` counts
# consecutive failures; a coordinator that is starting or moving causes none for `coordinator_timeout`. The backoffs map
# the number of earlier failures to seconds: `rebalance_backoff` applies to joins, and `retry_backoff` to all else.
Settings = collections.namedtuple(
    "Settings",
    "group topics cooperative static session_timeout heartbeat_interval rebalance_check max_poll_interval max_retries"
    " retry_backoff rebalance_backoff coordinator_timeout",
    defaults=(0,),
)

# A transition table's names for the triggers that BaseStateMachine fires
Triggers = collections.namedtuple("Triggers", "poll poll_timeout left")


class BaseStateMachine:
    """Tracks the session, the poll interval, retries and departure. Public attributes are read-only.

    ``coordinator`` is a broker id or None. ``generation`` is -1 outside the group. ``owned`` is a set of
    (topic, partition), and ``is_in_doubt`` is true while the session may have expired. ``error`` is the last error
    raised to the application. Unless it ``is_subscribed``, a member stays outside its group, as after a poll timeout.

    A subclass supplies ``transitions``, {(state, trigger): next state}, and the other class attributes.
    """

    transitions: dict[tuple[str, str], str] = {}
    triggers = Triggers("", "", "")
    joining_states: tuple[str, ...] = ()
    assigned_states: tuple[str, ...] = ()  # the member has an assignment and may commit
    draining_state = ""  # a revocation waits for the application's batch
    giving_up: frozenset[TP] = frozenset()  # the partitions that await revocation

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        # A driver that tracks the application's work by partition replaces this rule.
        self.allows_revocation: Callable[[frozenset[TP], bool], bool] = lambda tps, is_polling: is_polling
        self.state = "idle"
        self.coordinator: int | None = None
        self.member_id = ""
        self.generation = -1
        self.owned: frozenset[TP] = frozenset()
        self.is_in_doubt = False
        self.has_joined = False
        self.heartbeat_answered_at: float | None = None
        self.error: Exception | None = None
        self.now = float("-inf")
        self.is_subscribed = settings.topics is not None
        self._topics = frozenset(settings.topics or ())
        self._has_resubscribed = False  # since it left its group, so it joins without waiting for a poll
        # Consecutive failed attempts, and those of them that count towards max_retries
        self._tries = 0
        self._failures = 0
        self._attempt = 0
        self._request: RequestAction | None = None  # the request in flight
        self._task: Assign | Revoke | None = None  # the local action in progress
        self._sent_at: dict[object, float] = {}  # by action class
        self._send_at = float("-inf")
        self._restart_at = self._send_at
        self._leave_by = self._send_at
        self._failing_since = self._send_at
        self._is_delay_logged = False
        self._renewed_until = float("-inf")
        self._rebalanced_at = self._renewed_until
        self._poll_deadline: float | None = None  # None while the application waits for records
        self._is_idle = False  # only while ApplicationIdle is handled
        self._departure: str | None = None  # the trigger of a pending departure
        self._actions: list[Action] = []

    def handle(self, now: float, event: Event) -> list[Action]:
        """Apply `event` and return the actions to perform."""
        self.now = now
        self._actions = []
        self._is_idle = False
        attempt = getattr(event, "attempt", None)
        if attempt is None or attempt in [action.attempt for action in self.outstanding]:
            self._apply(event)
            self._watch_session()
            self._settle()
        return self._actions

    @property
    def deadline(self) -> float | None:
        """When the next Tick is due, or None."""
        times = [self._request_deadline(), self.session_ends]
        if self._is_poll_timer_running():
            times.append(self._poll_deadline)
        if self.state == "leaving":
            times.append(self._leave_by)
        known = [each for each in times if each is not None]
        return min(known) if known else None

    @property
    def session_ends(self) -> float | None:
        """When the owned partitions come into doubt unless the coordinator responds, or None."""
        return self._renewed_until if self.owned and not self.is_in_doubt else None

    def is_session_valid(self, now: float) -> bool:
        """Whether the coordinator has responded recently enough that it cannot have expired the session."""
        return now < self._renewed_until

    @property
    def keeps_place(self) -> bool:
        """Whether the coordinator keeps the member's partitions for its return (KIP-345)."""
        return bool(self.settings.static and self.is_subscribed)

    @property
    def is_settled(self) -> bool:
        """Whether the member has an assignment."""
        return self.state in self.assigned_states

    @property
    def outstanding(self) -> list[RequestAction | Assign | Revoke]:
        """The actions whose results are awaited."""
        return [action for action in (self._request, self._task) if action is not None]

    # -- supplied by each protocol

    def _apply(self, event: Event) -> None:
        raise NotImplementedError

    def _move(self, trigger: str) -> None:
        raise NotImplementedError

    def _settle(self) -> None:
        """Make the transitions that need no event, and start the actions that are due."""
        raise NotImplementedError

    def _request_deadline(self) -> float | None:
        raise NotImplementedError

    def _send_leave(self) -> None:
        """Leave without waiting for the response."""
        raise NotImplementedError

    # -- the session

    def _act[A: Action](self, kind: Callable[..., A], *details: object) -> A:
        self._attempt += 1
        action = kind(self._attempt, *details)
        self._actions.append(action)
        return action

    def _ask(self, kind: Callable[..., RequestAction], *details: object) -> None:
        self._request = self._act(kind, *details)
        self._sent_at[kind] = self.now

    def _follow(self, conditions: dict[str, tuple[str, Callable[[Self], bool]]]) -> None:
        """Make the transitions of {state: (trigger, condition)} while their conditions hold."""
        while self.state in conditions:
            trigger, condition = conditions[self.state]
            if not condition(self):
                break
            self._move(trigger)

    def _coordinator_found(self, event: events.CoordinatorFound) -> None:
        self._request = None
        self.coordinator = event.broker_id
        self._send_at = self.now
        self._move("coordinator found")

    def _heartbeat_pause(self, sent: float) -> float:
        recently_rebalanced = sent - self._rebalanced_at < RECENT_REBALANCE_SECONDS
        return float(self.settings.rebalance_check if recently_rebalanced else self.settings.heartbeat_interval)

    def _watch_session(self) -> None:
        was_in_doubt = self.is_in_doubt
        self.is_in_doubt = bool(self.owned) and not self.is_session_valid(self.now)
        if self.is_in_doubt and not was_in_doubt:
            self._suspend()
        elif was_in_doubt and self.owned and not self.is_in_doubt:
            text = "group %s: the coordinator confirmed this member; resuming delivery"
            self._actions.append(Note(text % self.settings.group))

    def _suspend(self) -> None:
        text = "group %s: no response from the coordinator for %g s; delivery is paused until it responds"
        self._actions.append(Warn(text % (self.settings.group, self.settings.session_timeout)))

    # -- the application

    def _start(self, event: events.Start) -> None:
        self._application_took(event)
        if self.is_subscribed:
            self._move("start")

    def _subscription_changed(self, event: events.SubscriptionChanged) -> None:
        was_subscribed = self.is_subscribed
        self.is_subscribed = event.topics is not None
        self._topics = frozenset(event.topics or ())
        if not self.is_subscribed:
            self._departure = self._departure or self.triggers.poll_timeout
        elif not was_subscribed:
            self._has_resubscribed = self.state not in ("idle", "failed")
            if self._poll_deadline is not None:
                self._poll_deadline = self.now + self.settings.max_poll_interval
            if self.state == "idle":
                self._move("start")
        if self.is_subscribed and self.state == "failed":
            # The error may have concerned a removed topic.
            self._move(self.triggers.poll)

    def is_assigned_for(self, topics: Collection[str]) -> bool:
        """Whether the member has an assignment that was made for these topics."""
        return self.is_settled and self._topics == frozenset(topics) and self._is_assignment_current()

    def latest_assignment(self) -> tuple[frozenset[str], frozenset[TP]]:
        """Return the subscription that the coordinator knew at the latest assignment, and that assignment."""
        raise NotImplementedError

    def _is_assignment_current(self) -> bool:
        raise NotImplementedError

    def _may_rejoin(self) -> bool:
        may_rejoin = self.is_subscribed and (self._is_polling() or self._has_resubscribed)
        self._has_resubscribed = False
        return may_rejoin

    def _application_back(self, event: events.ApplicationBack) -> None:
        self._poll_deadline = None
        if (self.state, self.triggers.poll) in self.transitions and self.is_subscribed:
            self._move(self.triggers.poll)
            if self.state == "fenced":
                self._actions.append(Tell(self.error))

    def _application_idle(self, event: events.ApplicationIdle) -> None:
        self._is_idle = True

    def _may_revoke(self) -> bool:
        return self._is_idle or self.allows_revocation(self.giving_up, self._is_polling())

    def _application_took(self, event: events.ApplicationTook | events.Start) -> None:
        self._poll_deadline = self.now + self.settings.max_poll_interval

    def note_poll(self, now: float, is_waiting: bool, next_tick: float) -> bool:
        """Stand in for ApplicationBack or ApplicationTook. Returns False, and changes nothing, if the event is needed.

        It is not needed while the member is stable and has a Tick coming before the poll interval could expire.
        """
        poll_deadline = now + self.settings.max_poll_interval
        if self.state != "stable" or self.is_in_doubt or not (is_waiting or next_tick <= poll_deadline):
            return False
        self._poll_deadline = None if is_waiting else poll_deadline
        return True

    def _is_polling(self) -> bool:
        return self._poll_deadline is None

    def _is_poll_timer_running(self) -> bool:
        # A member in doubt stays, because it could not commit before leaving.
        may_leave = (self.state, self.triggers.poll_timeout) in self.transitions and not self.is_in_doubt
        return may_leave and self._departure is None and self._poll_deadline is not None

    def _tick(self, event: events.Tick) -> None:
        if self._poll_deadline is not None and self.now >= self._poll_deadline and self._is_poll_timer_running():
            text = (
                "group %s: left the group because consume() was not called for %g s; consume "
                "smaller batches or raise max_poll_interval_ms"
            )
            self._actions.append(Warn(text % (self.settings.group, self.settings.max_poll_interval)))
            self._departure = self.triggers.poll_timeout

    # -- errors

    def _note_failure(self, request: RequestAction | None, error: Exception) -> None:
        """Apply what a failed request reveals about the coordinator."""
        if verdict.word(error) == "retry" and verdict.reaction(error) == errors.FIND_COORDINATOR:
            self.coordinator = None
        if verdict.is_loading(error) and not self.is_in_doubt:
            # A loading coordinator cannot reassign this member's partitions.
            self._renewed_until = self._sent_at[type(request)] + self.settings.session_timeout

    def _count_attempt(self) -> None:
        if not self._tries:
            self._failing_since = self.now
            self._is_delay_logged = False
        self._tries += 1

    def _retry_request(self, error: Exception, trigger: str = "retry") -> None:
        self._count_attempt()
        self._failures += self._counts_as_failure(error)
        is_joining = self.state in self.joining_states
        if self._tries >= self.settings.max_retries and self.state == "leaving":
            return self._move(self.triggers.left)
        if self._failures >= self.settings.max_retries and is_joining and not self.owned:
            self.error = RebalanceError(self.settings.group, self._failures, error)
            return self._move("exhausted")
        backoff = self.settings.rebalance_backoff if is_joining else self.settings.retry_backoff
        # The first retry is immediate, unless the coordinator asked for time.
        waits = self._tries > 1 or (self.coordinator is not None and verdict.word(error) == "retry")
        self._move(trigger)
        self._send_at = self.now + (backoff(self._tries - 1) if waits else 0)

    def _counts_as_failure(self, error: Exception) -> bool:
        """Coordinators load, move and restart. A former member waits for that indefinitely, a new one for a time."""
        if self.state == "leaving" or not self.has_joined:
            is_early = self.now < self._failing_since + self.settings.coordinator_timeout
            return not (verdict.is_loading(error) or (is_early and verdict.is_moving(error)))
        is_retriable = bool(verdict.word(error) == "retry")
        # RefusalTracker reports the brokers' errors.
        is_unreachable = is_retriable and not isinstance(error, BrokerError)
        is_overdue = self._tries >= self.settings.max_retries and self.now >= self._failing_since + WARN_AFTER_SECONDS
        if is_overdue and is_unreachable and not (self.owned or self._is_delay_logged):
            self._is_delay_logged = True
            text = "group %s: could not rejoin yet; retrying: %s"
            self._actions.append(Warn(text % (self.settings.group, error)))
        return not is_retriable

    def _lose(self, why: str) -> None:
        if self.generation >= 0:
            text = "group %s: lost membership of generation %d: %s" % (self.settings.group, self.generation, why)
            self._actions.append(Warn(text))
        self._drop()

    def _drop(self) -> None:
        """Stop owning all partitions immediately, without a commit."""
        if self.owned:
            self._act(Revoke, self.owned, True)
        self.owned = frozenset()
        self.generation = -1
        self._task = None

    # -- leaving

    def _leave(self, event: events.Leave) -> None:
        self._departure = "leave"

    def _depart(self) -> None:
        trigger = self._departure
        self._departure = None
        if trigger is not None and (self.state, trigger) in self.transitions:
            self._move(trigger)

    def _enter_leaving(self, before: str) -> None:
        self._drop()
        self._tries = 0
        self._failures = 0
        self._send_at = self.now
        self._leave_by = self.now + LEAVING_SECONDS

    def _left(self, event: events.Left) -> None:
        self._request = None
        self._move(self.triggers.left)

    def _enter_absent(self, before: str) -> None:
        self._drop()
        self._send_leave()

    def _enter_failed(self, before: str) -> None:
        self._restart_at = self.now + max(RESTART_SECONDS, self.settings.rebalance_backoff(0))
        if isinstance(self.error, BrokerConnectionError):
            # A request to leave would fail too. The member keeps its id, so that its return needs no session timeout.
            self.coordinator = None
        self._enter_absent(before)
        self._actions.append(Tell(self.error))

    def _enter_fenced(self, before: str) -> None:
        self._drop()
        self._actions.append(Tell(self.error))
