"""Notes what a member can know of its session with a Kafka coordinator, from the responses that reach it."""

import collections
import contextlib
import math

from kiel.testing.state.errors import codes
from tests.simulation.checks.sessions import EXPELLED, ID_ISSUED, ID_PENDING, ID_USED, JOINED, LEFT, SILENT
from tests.simulation.faults.scope import registered
from tests.simulation.history import Condition

HEARTBEAT_APIS = ("heartbeat", "consumer_group_heartbeat")
JOIN_APIS = ("join_group", "sync_group")
_RENEWING_CODES = (0, codes.REBALANCE_IN_PROGRESS, codes.COORDINATOR_LOAD_IN_PROGRESS)
_EXPELLING_CODES = (codes.UNKNOWN_MEMBER_ID, codes.FENCED_MEMBER_EPOCH)
# A frozen member may take a JoinGroup or SyncGroup response to be this much younger than it is.
UNNOTICED_FREEZE_SECONDS = 1.25


@contextlib.contextmanager
def observed(world):
    sessions = _Sessions(world)
    with registered(world.cluster.on_response, sessions.on_response):
        with registered(world.network.on_receive, sessions.on_receive):
            yield


def note_used_member_ids(history, channel, call):
    """The request counts, because a JoinGroup gets no response if its member crashes while it waits."""
    name = channel.connection.socket.process.name
    if call.api == "leave_group":
        for member in call.body.members or [call.body]:
            history.mark(ID_USED, (name, member.member_id))
    elif call.api == "join_group" and call.body.member_id:
        history.mark(ID_USED, (name, call.body.member_id))


def note_issued_member_id(history, channel, call, response):
    name = channel.connection.socket.process.name
    if call.api == "join_group" and response.member_id and not call.body.member_id:
        history.mark(ID_ISSUED, (name, response.member_id))
        if response.error_code == codes.MEMBER_ID_REQUIRED:
            history.mark(ID_PENDING, (name, response.member_id))


class _Sessions:
    def __init__(self, world):
        self._world = world
        self._history = world.history
        self._seconds = world.settings.consumer["session_timeout_ms"] / 1000
        # {connection: (API, when the broker sent it, whether it renews the session) of its responses in flight}
        self._in_flight = collections.defaultdict(collections.deque)
        # {process: the Condition that begins when its session times out}
        self._silences = {}

    def on_response(self, channel, call, response):
        code = getattr(response, "error_code", 0)
        is_member_request = call.api in HEARTBEAT_APIS + JOIN_APIS
        is_loading = call.api == "group_coordinator" and code == codes.COORDINATOR_LOAD_IN_PROGRESS
        renews = is_loading or (is_member_request and code in _RENEWING_CODES)
        self._in_flight[channel.connection].append((call.api, self._world.now(), renews))
        name = channel.connection.socket.process.name
        if call.api == "leave_group" or (call.api == "consumer_group_heartbeat" and call.body.member_epoch < 0):
            self._history.mark(LEFT, name)
        elif call.api in HEARTBEAT_APIS and code in _EXPELLING_CODES and call.body.member_id:
            self._history.mark(EXPELLED, name)
        elif call.api in ("sync_group", "consumer_group_heartbeat") and not code and channel.connection.is_open:
            if call.api == "sync_group" or not call.body.member_epoch:
                self._history.mark(JOINED, name)

    def on_receive(self, connection):
        api, renewed_at, renews = self._in_flight[connection].popleft()
        if not renews:
            return
        process = connection.socket.process
        now = self._world.now()
        if api in JOIN_APIS:
            # The coordinator holds these requests, so the member cannot tell how old their responses are.
            renewed_at = now + UNNOTICED_FREEZE_SECONDS * process.is_frozen
        silence = self._silences.get(process)
        ends_at = renewed_at + self._seconds
        if silence is not None and now < silence.start:
            silence.start = max(silence.start, ends_at)
        elif ends_at > now:
            if silence is not None:
                silence.end = now
            self._silences[process] = Condition(SILENT, process.name, ends_at, math.inf)
            self._history.conditions.append(self._silences[process])
