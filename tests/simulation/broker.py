"""A broker that serves simulated connections with the embedded cluster's request handlers."""

import collections

from tornado.concurrent import is_future

from kiel.exc import ProtocolError
from kiel.testing import apis, framing
from kiel.testing.state.cluster import BrokerNode
from kiel.testing.state.errors import NO_ERROR, codes
from tests.simulation import request_log
from tests.simulation.history import LATE_END_TXN, LATE_HEARTBEAT_JOIN, LATE_JOIN
from tests.simulation.network import END

PORT = 9092


def restart_session(state, request):
    """Restart the session of a member that is told COORDINATOR_LOAD_IN_PROGRESS.

    Kafka starts every session anew once it has loaded a group, and kiel relies on that.
    """
    group = state.group(request.group_id, create=False)
    if request.member_id not in group.members:
        return
    if group.group_type == "classic":
        group._renew_session(request.member_id)
    else:
        group._expire_after(request.member_id, "session", group._config("consumer.session.timeout.ms"))


class Broker(BrokerNode):
    """`simulated_cluster` is the Cluster that runs the broker. The inherited ``cluster`` is its ClusterState.

    ``view`` is an IsolatedView while the broker has lost its controller, and otherwise None.
    """

    request_classes = apis.REQUESTS
    decode = staticmethod(framing.decode_body)

    def __init__(self, simulated_cluster, node_id, versions, host):
        super().__init__(simulated_cluster.state, node_id, versions, host)
        self.simulated_cluster = simulated_cluster
        self.port = PORT
        self.channels = []
        self.view = None
        self._api_versions = {}

    def accept(self, connection):
        self.channels.append(Channel(self, connection))
        return self.channels[-1]

    def handle(self, call, error):
        """Return the response, or a Future of it."""
        if self.view is not None:
            return self.view.handle(call, error)
        return apis.HANDLERS[call.api](self, call, error)

    def api_versions(self, call):
        """Return the response and its frame. They are cached, because every connection asks for this long list."""
        key = call.version, call.correlation_id, *self.cluster.features.items()
        if key not in self._api_versions:
            response = apis.HANDLERS["api_versions"](self, call, NO_ERROR)
            self._api_versions[key] = response, framing.response_frame(response, call)
        return self._api_versions[key]


class Channel:
    """The broker's side of a connection. Like Kafka, it reads a request only after responding to the previous one."""

    def __init__(self, broker, connection):
        self.broker = broker
        self.connection = connection
        self.muted_until = 0.0
        self._cluster = broker.simulated_cluster
        self._frames = collections.deque()
        self._is_busy = False
        self._is_closed = False

    def receive(self, frame):
        self._frames.append(frame)
        self._read()

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self.broker.channels.remove(self)
            for session in list(self.broker.share_sessions.values()):
                if session.connection == self.connection.socket.number:
                    session.close()
            self.connection.respond(END)

    def _read(self):
        while self._frames and not (self._is_busy or self._is_closed):
            frame = self._frames.popleft()
            if frame == END:
                self.close()
            elif len(frame) - 4 > self._cluster.max_request_bytes:
                self._reject_request(f"{len(frame)} bytes exceed socket.request.max.bytes")
            else:
                self._handle(frame)

    def _handle(self, frame):
        cluster = self._cluster
        try:
            call = framing.parse_request(self.broker, frame[4:], cluster.history.now(), self.connection.socket.number)
        except ProtocolError as error:
            self._reject_request(error)
            return
        if call.api == "end_txn" and not self.connection.is_open:
            cluster.history.mark(LATE_END_TXN, call.body.transactional_id)
        if call.api == "join_group" and not (self.connection.is_open or call.body.member_id):
            cluster.history.mark(LATE_JOIN, call.body.group_instance_id)
        if call.api == "consumer_group_heartbeat" and call.body.member_epoch == 0 and not self.connection.is_open:
            cluster.history.mark(LATE_HEARTBEAT_JOIN, self.connection.socket.process.name)
        for callback in cluster.on_request:
            callback(self, call)
        error = next(filter(None, (inject(call) for inject in cluster.error_sources)), NO_ERROR)
        if error.code == codes.COORDINATOR_LOAD_IN_PROGRESS and call.api in ("join_group", "consumer_group_heartbeat"):
            restart_session(self.broker.cluster, call.body)
        if call.api == "produce" and call.body.acks == 0:
            self._handle_without_response(call, error)
            return
        if call.api == "api_versions" and call.body is not None and not error.code:
            self._respond(call, *self.broker.api_versions(call))
            return
        response = self.broker.handle(call, error)
        if is_future(response):
            self._is_busy = True
            response.add_done_callback(lambda done: self._resume(call, done.result()))
        else:
            self._respond(call, response)

    def _handle_without_response(self, call, error):
        """A broker can report an error only by closing the connection. The history shows the result anyway."""
        call.body.acks = 1
        response = apis.HANDLERS["produce"](self.broker, call, error)
        self._log(f"acks=0 {request_log.describe(call, response)}")
        if any(each.error_code for topic in response.responses for each in topic.partition_responses):
            self.close()

    def _reject_request(self, reason):
        self._log(f"is closed after an invalid request: {reason}")
        self.close()

    def _resume(self, call, response):
        self._is_busy = False
        if self.broker.view is not None:
            self.broker.view.conceal_election(call, response)
        # A ShareFetch has used the deliveries that it acquired, even if its connection has just closed.
        if not self._is_closed or call.api == "share_fetch":
            self._respond(call, response)
            self._read()

    def _respond(self, call, response, frame=None):
        self._log(request_log.describe(call, response), request_log.is_routine(call, response))
        for callback in list(self._cluster.on_response):
            callback(self, call, response)
        self.connection.respond(frame or framing.response_frame(response, call))
        if self.muted_until > self._cluster.history.now():
            self._is_busy = True
            self._cluster.network.call_at(self.muted_until, self._unmute)

    def _unmute(self):
        self._is_busy = False
        self._read()

    def _log(self, text, is_routine=False):
        late = "" if self.connection.is_open else " (closed)"
        self._cluster.history.log(f"broker {self.broker.node_id}", f"{self.connection.name}{late} {text}", is_routine)
