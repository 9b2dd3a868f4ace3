"""Records the requests of producers, and the commits that take effect, as an observer on the network would see them."""

import collections
import dataclasses
import math

from kiel.protocol import errors
from kiel.testing.state import batch_format
from kiel.testing.state.transactions import ONGOING
from tests.simulation.history import record_id

# The coordinator requests that belong to a transaction
TRANSACTION_APIS = ("add_partitions_to_txn", "add_offsets_to_txn", "txn_offset_commit", "end_txn")
_TRACED_APIS = ("produce", "init_producer_id", *TRANSACTION_APIS)

# `producer` is an id and an epoch. `offset` is None unless the broker stored the batch, now or earlier.
Batch = collections.namedtuple("Batch", "topic partition producer sequence record_ids offset size", defaults=(0,))
# The group's committed offset or its metadata changed. A late commit arrived after its client had disconnected.
Commit = collections.namedtuple("Commit", "time process topic partition offset metadata is_late")


@dataclasses.dataclass(eq=False)
class Request:
    """The fields from `handled_at` on keep their defaults if no broker read the request.

    `handled_number` orders the requests that brokers read at the same time.
    `in_flight` are earlier requests whose responses the process was certainly still waiting for. A request `is_late` if
    its client had disconnected before the broker read it. Unless it `is_answered`, the client got no response.
    `leaves_open` is whether the coordinator had an open transaction for the transactional id afterwards. It
    `is_verified` if its connection had carried a metadata response. `has_issued_id` is whether the broker's cluster had
    issued its batches' producer ids to the process. `has_received_error` includes an error that a fault put in the
    response after the request took effect.
    """

    process: str
    api: str
    sent_at: float
    broker: int = 1
    in_flight: tuple = ()
    connection: int = 0
    handled_at: float = math.inf
    handled_number: int = 0
    is_late: bool = False
    is_answered: bool = False
    error: str | None = None
    transactional_id: str | None = None
    transaction_timeout: float | None = None
    producer: tuple | None = None
    batches: tuple = ()
    leaves_open: bool = False
    is_verified: bool = True
    has_issued_id: bool = True
    has_received_error: bool = False


class RequestTrace:
    """Fills ``history.requests`` in the order of sending, and ``history.group_commits`` for `group`."""

    def __init__(self, world, group=None):
        self._world = world
        self._group = group
        self._offsets = {}
        # {Connection: a Request, or None for other APIs, for each request that the broker has yet to handle}
        self._unhandled = collections.defaultdict(collections.deque)
        # {Request: Connection} while the response has certainly not arrived
        self._awaited = {}
        self._verified = set()
        # {(ClusterState, process): producer ids}
        self._issued = collections.defaultdict(set)

    def start(self):
        self._world.network.on_request.append(self._sent)
        self._world.cluster.on_response.append(self._handled)

    def _sent(self, connection, api):
        request = None
        if api in _TRACED_APIS:
            process = connection.socket.process.name
            self._awaited = {each: its for each, its in self._awaited.items() if its.is_open}
            in_flight = tuple(each for each in self._awaited if each.process == process)
            request = Request(process, api, self._world.now(), connection.channel.broker.node_id, in_flight)
            request.connection = connection.socket.number
            request.is_verified = connection in self._verified
            self._awaited[request] = connection
            self._world.history.requests.append(request)
        self._unhandled[connection].append(request)

    def _handled(self, channel, call, response):
        world = self._world
        connection = channel.connection
        request = self._unhandled[connection].popleft()
        if call.api == "metadata":
            self._verified.add(connection)
        if self._group is not None and call.api in ("offset_commit", "end_txn"):
            self._record_commits(connection, call.api == "offset_commit" and not connection.is_open)
        if request is not None:
            request.handled_at = world.now()
            request.handled_number = len(world.history.events)
            request.is_late = not connection.is_open
            _read_contents(request, call.body, response)
            issued = self._issued[channel.broker.cluster, request.process]
            # With KIP-890, an abort returns an id and a new epoch too.
            is_abort = call.api == "end_txn" and not (call.body.committed or response.error_code)
            if call.api == "init_producer_id" or (is_abort and call.version >= 5):
                issued.add(response.producer_id)
            request.has_issued_id = issued.issuperset(batch.producer[0] for batch in request.batches)
            coordinator = world.cluster.state.transactional_ids.get(request.transactional_id)
            request.leaves_open = coordinator is not None and coordinator.state == ONGOING
            if not connection.loses_responses:
                # A fault may still reset the connection instead.
                arrival = world.now() + world.network.latency / 2
                world.network.call_at(arrival, self._responded, request, connection, response)

    def _responded(self, request, connection, response):
        if connection.is_open:
            request.is_answered = True
            request.has_received_error = bool(getattr(response, "error_code", 0))
            del self._awaited[request]

    def _record_commits(self, connection, is_late):
        world = self._world
        offsets = dict(world.cluster.state.group(self._group, create=False).offsets)
        for tp, committed in offsets.items():
            if self._offsets.get(tp) != committed:
                commit = Commit(world.now(), connection.socket.process.name, *tp, *committed, is_late)
                world.history.group_commits.append(commit)
        self._offsets = offsets


def _read_contents(request, body, response):
    if request.api == "add_partitions_to_txn":
        request.transactional_id = body.v3_and_below_transactional_id
        request.producer = body.v3_and_below_producer_id, body.v3_and_below_producer_epoch
        results = [each for topic in response.results_by_topic_v3_and_below for each in topic.results_by_partition]
        codes = [each.partition_error_code for each in results]
    elif request.api == "produce":
        request.transactional_id = body.transactional_id
        request.batches = tuple(_read_batches(body, response))
        request.producer = request.batches[0].producer
        codes = [each.error_code for topic in response.responses for each in topic.partition_responses]
    else:
        request.transactional_id = body.transactional_id
        request.producer = body.producer_id, body.producer_epoch
        is_per_partition = request.api == "txn_offset_commit"
        results = [each for topic in response.topics for each in topic.partitions] if is_per_partition else [response]
        codes = [each.error_code for each in results]
    if request.api == "init_producer_id":
        request.transaction_timeout = body.transaction_timeout_ms / 1000
    request.error = next((errors.lookup(code).name for code in codes if code), None)


def _read_batches(body, response):
    for topic, results in zip(body.topic_data, response.responses):
        for data, result in zip(topic.partition_data, results.partition_responses):
            yield read_batch(topic.name, data, result)


def read_batch(topic, data, result):
    """Return the Batch of one partition in a produce request. Before Kafka 0.11, it is a sequence of messages."""
    encoded = data.records.tobytes()
    parsed = batch_format.parse(encoded)
    ids = tuple(record_id(row[3]) for each in parsed for row in batch_format.rows(each))
    offset = None if result.error_code else result.base_offset
    first = parsed[0]
    producer = first.producer_id, first.producer_epoch
    return Batch(topic, data.index, producer, first.base_sequence, ids, offset, len(encoded))


def batches(history):
    """Return a (Request, Batch) pair for each batch that a broker read, in the order of sending."""
    return [(request, batch) for request in history.requests for batch in request.batches]


def by_process(history):
    found = collections.defaultdict(list)
    for request in history.requests:
        found[request.process].append(request)
    return found
