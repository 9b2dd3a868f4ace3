"""A member of a group that a broker coordinates: carries out the machine's actions, and hands it what comes of them.

The machine (kiel.groups.classic.membership) decides, on events alone. Here are its requests, on a connection to the
coordinator that nothing else uses, and its timer. What concerns the application goes to the group's Ownership.
"""
import collections
import logging
import random

from tornado import gen

from kiel import backoff, clock, futures
from kiel.cluster import coordinator
from kiel.coordination import group_offsets, group_requests
from kiel.coordination.checked_assignor import CheckedAssignor
from kiel.coordination.leader import Leader
from kiel.coordination.member import Member
from kiel.exc import AllocationError, BrokerConnectionError, KielError, ProtocolError
from kiel.groups import verdict
from kiel.groups.classic import actions, events
from kiel.groups.classic.membership import Membership, Settings
from kiel.groups.classic.transitions import TRYING
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP

log = logging.getLogger(__name__)

# Its connection: a fetch that waits for records never holds up a heartbeat.
LANE = "group"

# Another one, for what must not wait for the answer to a JoinGroup. Offsets go that way, too.
SIDE_LANE = group_offsets.LANE

# What librdkafka's mock cluster tells a follower that comes after the leader
_TOO_LATE = errors.named("INVALID_REQUEST").code
_REBALANCE = errors.named("REBALANCE_IN_PROGRESS").code
_OTHER_GENERATION = errors.named("ILLEGAL_GENERATION").code

# A loop that looks at the clock so much too late was held: answers may have come in that nobody has read.
HELD_SECONDS = 0.25
# So many turns of the loop bring an answer from the socket to the machine.
TURNS, LEAST_TURNS = 30, 3

# The longest time that a request can name, in ms
MOST_MS = 2 ** 31 - 1


class ClassicMember(Member):
    """:param group: its Group; the consumer has the settings
    :param protocols: the assignment protocols, in order of preference

    ``machine`` is for reading.
    """

    def __init__(self, group, protocols):
        self._group, self._client, self._tasks = group, group.client, group.tasks
        self._protocols = collections.OrderedDict((each.name, CheckedAssignor(each)) for each in protocols)
        self.machine = Membership(self._machine_settings(protocols))
        self.instance_id = group.client.group_instance_id
        self._leader = Leader(group, self._protocols)
        self._session_timeout_ms = group.client.session_timeout_ms
        self._rebalance_timeout_ms = min(MOST_MS, group.client.max_poll_interval_ms + self._session_timeout_ms)
        self._changed = futures.Bell()
        self._inbox = collections.deque()
        self._is_handling = False
        self._catching_up = None  # a Future, while it does
        self._postponed = []
        self._timer = None
        self._under_way = {}  # {attempt: broker id}
        self._asked = {}  # {id of a request: its action}
        self._previous = None, -1  # what it was given last, and the generation then
        self._rebalance_response_at = None  # the coordinator's last sign of life during a rebalance

    def _machine_settings(self, protocols):
        client = self._client
        pause = client.rebalance_backoff_ms
        return Settings(
            group=self._group.name,
            topics=client.subscribed,
            cooperative=all(protocol.is_cooperative for protocol in protocols),
            static=client.group_instance_id is not None,
            session_timeout=client.session_timeout_ms / 1000.0,
            heartbeat_interval=client.heartbeat_interval_ms / 1000.0,
            rebalance_check=min(client.heartbeat_interval_ms, client.rebalance_check_ms) / 1000.0,
            max_poll_interval=client.max_poll_interval_ms / 1000.0,
            max_retries=client.rebalance_max_retries,
            retry_backoff=self._tasks.backoff,
            rebalance_backoff=lambda attempt: backoff.delay(0, pause, pause, random.random()) / 1000.0,
        )

    # -- what others may know

    @property
    def coordinator_id(self):
        return self.machine.coordinator

    @property
    def member_id(self):
        return self.machine.member_id

    @property
    def commit_generation(self):
        return group_offsets.CommitGeneration(self.machine.generation, self.machine.is_settled)

    @property
    def withheld(self):
        return self.machine.owned if self.machine.is_in_doubt else self.machine.giving_up

    @property
    def in_doubt(self):
        return self.machine.owned if self.machine.is_in_doubt else frozenset()

    @property
    def has_share(self):
        return self.machine.is_settled

    @property
    def is_rebalancing(self):
        return self.machine.state in TRYING and self._previous[0] is not None

    @property
    def awaits_application(self):
        return self.machine.state == "rebalance announced"

    @property
    def group_topics(self):
        """The topics that matter to the leader; none if this member isn't it."""
        return self._leader.topics if self.machine.is_leader else []

    def health(self):
        machine = self.machine
        times = [each for each in (machine.heartbeat_answered_at, self._rebalance_response_at) if each is not None]
        return {
            "state": machine.state,
            "member_id": machine.member_id,
            "generation": machine.generation,
            "coordinator_id": machine.coordinator,
            "heartbeat_age_ms": (clock.now() - max(times)) * 1000 if times else None,
        }

    # -- what happens

    def start(self):
        """Begin to join the group."""
        self.post(events.Start())

    @gen.coroutine
    def leave(self):
        """Have everything given up in order, and leave the group."""
        self.want(events.Leave())
        while self.machine.state != "left" and not self._client.cluster.stopped:
            yield self._changed.wait(self._session_timeout_ms / 1000.0)

    def commit_failed(self, commit_generation, error):
        self.post(events.CommitFailed(commit_generation.number, error, commit_generation.is_settled))

    def application_came(self):
        self.want(events.ApplicationBack())

    def application_went(self):
        self.want(events.ApplicationTook())

    def metadata_changed(self):
        """Join anew when there are other topics, or the leader's shares don't cover their partitions any more."""
        subscription, is_leader = self._group.subscription, self.machine.is_leader
        if subscription.update(self._client.cluster) or (is_leader and self._leader.notice_metadata()):
            self.want(events.SubscriptionChanged(self._client.subscribed))

    # -- events

    def post(self, event):
        """Hand the machine an event, and carry out what it says."""
        self._inbox.append(event)
        if self._is_handling or self._client.cluster.stopped:
            return
        self._is_handling = True
        try:
            while self._inbox:
                for action in self.machine.handle(clock.now(), self._inbox.popleft()):
                    _DO[type(action)](self, action)
        finally:
            self._is_handling = False
        self._set_timer()
        self._changed.ring()
        self._group.member_changed()

    def want(self, event):
        """Post what the application wants. When the loop was held, the answers that lie there come first."""
        if self.news_to_come() is not None:
            self._postponed.append(event)
        else:
            self.post(event)

    def news_to_come(self):
        """As Member has it: when the loop was held, the answers that lie there may take something back."""
        if self._catching_up is None and self._is_late():
            self._catching_up = self._read_first()
            self._tasks.spawn(self._catching_up)
        return self._catching_up

    def stop(self):
        """Look at the clock no more, and have nobody wait for a change."""
        self._stop_timer()
        self._changed.ring()

    def _stop_timer(self):
        if self._timer is not None:
            self._client.loop.remove_timeout(self._timer)
            self._timer = None

    def _is_late(self):
        now, deadline, session_ends = clock.now(), self.machine.deadline, self.machine.session_ends
        return (deadline is not None and now > deadline + HELD_SECONDS) or (
            session_ends is not None and now >= session_ends
        )

    def _set_timer(self):
        self._stop_timer()
        deadline = self.machine.deadline
        if deadline is not None and self._catching_up is None and not self._client.cluster.stopped:
            self._timer = clock.call_at(self._client.loop, deadline, self._look_at_clock)

    def _look_at_clock(self):
        self._timer = None
        if self.news_to_come() is None:
            self.post(events.Tick())

    @gen.coroutine
    def _read_first(self):
        latest = clock.now() + HELD_SECONDS
        for turn in range(TURNS):
            yield gen.moment
            if turn >= LEAST_TURNS and clock.now() >= latest:
                # Each turn takes long, and the coordinator has to hear of this member.
                break
        self._catching_up = None
        postponed, self._postponed = self._postponed, []
        for event in [events.Tick()] + postponed:
            self.post(event)

    # -- the coordinator

    def _find(self, action):
        self._tasks.spawn(self._find_coordinator(action))

    @gen.coroutine
    def _find_coordinator(self, action):
        found = yield coordinator.find(self._client, GROUP, self._group.name, LANE, self._answer_ms)
        if isinstance(found, KielError):
            self.post(events.Failed(action.attempt, found))
        else:
            self.post(events.CoordinatorFound(action.attempt, found))

    def _error(self, code):
        return errors.exception(code, about="group %s" % self._group.name)

    # -- requests

    @property
    def _answer_ms(self):
        """How long the coordinator may take for an answer that it needn't wait for itself."""
        least = max(self._client.heartbeat_interval_ms, self._session_timeout_ms / 2.0)
        return min(self._client.request_timeout_ms, least)

    def _join(self, action):
        self._ask(action, self._build_join, self._rebalance_timeout_ms + self._client.request_timeout_ms)

    def _build_join(self, action):
        previous, generation = self._previous
        topics, owned = self._client.subscribed, sorted(action.owned)
        told = [
            (protocol.name, protocol.join_metadata(topics, owned, generation, previous))
            for protocol in self._protocols.values()
        ]
        timeouts = self._session_timeout_ms, self._rebalance_timeout_ms
        return group_requests.join(self._group.name, self.instance_id, action, told, *timeouts)

    def _sync(self, action):
        self._ask(action, self._build_sync, self._rebalance_timeout_ms + self._client.request_timeout_ms)

    def _build_sync(self, action):
        return group_requests.sync(
            self._group.name, self.instance_id, action, self.machine.protocol
        )

    def _beat(self, action):
        if action.is_wary:
            self._tasks.spawn(self._beat_when_loaded(action))
        else:
            self._ask(action, self._build_heartbeat, self._answer_ms)

    @gen.coroutine
    def _beat_when_loaded(self, action):
        """Send a heartbeat to a coordinator that has loaded the group: until then it answers as if all were well."""
        broker_id = self.machine.coordinator
        topic, partition = tp = min(self.machine.owned)
        request = group_requests.committed(self._group.name, topic, partition)
        try:
            # (Of a broker that is gone the other connection may still be there, and silent.)
            yield self._connection(broker_id)
        except KielError as failure:
            error = failure
        else:
            found = yield self._send(broker_id, request, self._answer_ms, SIDE_LANE)
            error = found.get(tp) if isinstance(found, dict) else found
        is_away = isinstance(error, KielError) and verdict.reaction(error) == errors.FIND_COORDINATOR
        if self.machine.coordinator is None and not is_away:
            # A commit has found out meanwhile that it isn't the coordinator any more.
            error, is_away = BrokerConnectionError("the coordinator", "resolve", "the group coordinator changed"), True
        if is_away or verdict.is_loading(error):
            self.post(events.Failed(action.attempt, error))
        elif action in self.machine.outstanding:
            self._ask(action, self._build_heartbeat, self._answer_ms)

    def _build_heartbeat(self, action):
        return group_requests.heartbeat(self._group.name, self.instance_id, action)

    def _leave(self, action):
        self._ask(action, self._build_leave, self._answer_ms)

    def _build_leave(self, action):
        return group_requests.leave(self._group.name, self.instance_id, action)

    def _ask(self, action, build, timeout_ms):
        broker_id = self._under_way[action.attempt] = self.machine.coordinator
        self._tasks.spawn(self._request(action, build, timeout_ms))
        if isinstance(action, (actions.SendJoin, actions.SendSync)):
            self._tasks.spawn(self._probe(action, broker_id))

    @gen.coroutine
    def _probe(self, action, broker_id):
        """See whether the coordinator is still there while it keeps this member waiting.

        An answer that never comes can't be told from one that takes long, and meanwhile the group may go on without
        this member. What a cooperative one owns may be another's then.
        """
        heartbeat = self._build_heartbeat(action)
        while True:
            yield self._tasks.sleep_unless_closing(self._session_timeout_ms / 3000.0)
            if action.attempt not in self._under_way or self._client.closing:
                return
            sent = clock.now()
            error = yield self._send(broker_id, heartbeat, self._answer_ms, SIDE_LANE)
            if action.attempt not in self._under_way:
                return
            if error is not None and not _shows_life(error, self.machine.owned):
                self._cancel(action)
                self.post(events.Failed(action.attempt, error))
                return
            self._rebalance_response_at = clock.now()
            if self.machine.owned and (error is None or verdict.word(error) == "rebalance"):
                # (An answer that tells of a newer generation renews no session.)
                self.post(events.HeardOf(action.attempt, sent))

    @gen.coroutine
    def _request(self, action, build, timeout_ms):
        broker_id = self._under_way[action.attempt]
        try:
            request = build(action)
            if self._client.cluster.connected(broker_id, LANE) is None:
                yield self._connection(broker_id)
                if action.attempt not in self._under_way:
                    # It was cancelled while that opened, and must not be sent any more.
                    return
            self._asked[id(request)] = action
            try:
                result = yield self._send(broker_id, request, timeout_ms, LANE)
            finally:
                del self._asked[id(request)]
        except KielError as error:
            result = error
            self._tasks.spawn(self._client.cluster.heal())
        finally:
            self._under_way.pop(action.attempt, None)
        if isinstance(result, KielError):
            self.post(events.Failed(action.attempt, result))

    @gen.coroutine
    def _connection(self, broker_id):
        """Wait for a connection, but not for long: it goes on opening, and another broker may coordinate by then.

        That one throws out whom it hasn't heard of for a session.
        """
        wait_ms = min(self._answer_ms, max(1000 * coordinator.PATIENCE, self._session_timeout_ms / 10.0))
        try:
            yield futures.within(wait_ms / 1000.0, self._client.cluster.connection(broker_id, LANE))
        except gen.TimeoutError:
            raise BrokerConnectionError("broker %d" % broker_id, "connect", "no connection within %d ms" % wait_ms)

    @gen.coroutine
    def _send(self, broker_id, request, timeout_ms, lane):
        try:
            results = yield self._client.send({broker_id: request}, timeout_ms, lane)
        except KielError as error:
            raise gen.Return(error)
        raise gen.Return(results[broker_id])

    def _cancel(self, action):
        broker_id = self._under_way.pop(action.attempt, None)
        if broker_id is not None:
            self._client.cluster.disconnect(broker_id, LANE)

    def read(self, response):
        """Tell the machine what the coordinator has answered to one of its requests.

        Of a probe's heartbeat it gives the BrokerError, or None.
        """
        action = self._asked.get(id(response.request))
        if action is None:
            return self._error(response.error_code) if response.error_code else None
        self.post(_READ[type(action)](self, action, response))

    def _read_join(self, action, response):
        if response.error_code:
            return events.Failed(action.attempt, self._error(response.error_code), response.member_id)
        if response.protocol_name not in self._protocols:
            return events.Failed(
                action.attempt,
                ProtocolError(
                    "the group coordinator chose assignor %r, which this member did not offer" % response.protocol_name
                ),
            )
        if response.skip_assignment:
            try:
                self._leader.follow(response.protocol_name, response.members)
            except AllocationError as error:
                return events.Failed(action.attempt, error)
        return events.Joined(
            action.attempt,
            response.member_id,
            response.generation_id,
            response.leader,
            response.protocol_name,
            response.members,
            response.skip_assignment,
        )

    def _read_sync(self, action, response):
        code = response.error_code
        if code:
            return events.Failed(action.attempt, self._error(_REBALANCE if code == _TOO_LATE else code))
        try:
            given = self._protocols[self.machine.protocol].read_assignment(response.assignment)
        except AllocationError as error:
            return events.Failed(action.attempt, error)
        partitions = frozenset((topic, partition) for topic in given for partition in given[topic])
        self._previous = sorted(partitions), action.generation
        self._rebalance_response_at = clock.now()
        return events.Synced(action.attempt, partitions)

    def _read_heartbeat(self, action, response):
        if response.error_code:
            return events.Failed(action.attempt, self._error(response.error_code))
        return events.HeartbeatAnswered(action.attempt)

    def _read_leave(self, action, response):
        code = response.member_error(action.member_id)
        return events.Failed(action.attempt, self._error(code)) if code else events.Left(action.attempt)

    # -- the leader's work

    def _assign(self, action):
        self._tasks.spawn(self._share_out(action))

    @gen.coroutine
    def _share_out(self, action):
        try:
            given = yield self._leader.share_out(action.protocol, action.members)
        except KielError as error:
            self.post(events.Failed(action.attempt, error))
        else:
            self.post(events.Assigned(action.attempt, given))

    # -- the application

    def _revoke(self, action):
        """At once if they are lost, else after the callback and a commit."""
        if action.lost:
            self._group.ownership.lose(action.partitions)
        else:
            self._group.ownership.give_up(action.partitions, lambda: self.post(events.Revoked(action.attempt)))

    def _adopt(self, action):
        self._group.ownership.adopt(action.added)

    def _tell(self, action):
        self._group.tell(action.error)

    def _warn(self, action):
        log.warning("%s", action.text)

    def _note(self, action):
        log.info("%s", action.text)


def _shows_life(error, owned):
    """Whether a heartbeat that was answered so came to the group's coordinator; and who owns something is known there.

    (Whoever joins for the first time isn't, or has no generation yet.)
    """
    known = verdict.word(error) == "rebalance" or getattr(error, "code", None) == _OTHER_GENERATION
    return known if owned else verdict.reaction(error) != errors.FIND_COORDINATOR


_DO = {
    actions.FindCoordinator: ClassicMember._find,
    actions.SendJoin: ClassicMember._join,
    actions.SendSync: ClassicMember._sync,
    actions.SendHeartbeat: ClassicMember._beat,
    actions.SendLeave: ClassicMember._leave,
    actions.Cancel: ClassicMember._cancel,
    actions.Assign: ClassicMember._assign,
    actions.Revoke: ClassicMember._revoke,
    actions.Adopt: ClassicMember._adopt,
    actions.Tell: ClassicMember._tell,
    actions.Warn: ClassicMember._warn,
    actions.Note: ClassicMember._note,
}

_READ = {
    actions.SendJoin: ClassicMember._read_join,
    actions.SendSync: ClassicMember._read_sync,
    actions.SendHeartbeat: ClassicMember._read_heartbeat,
    actions.SendLeave: ClassicMember._read_leave,
}
