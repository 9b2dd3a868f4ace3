"""How a broker answers after it has lost its controller, and the cluster has replaced it."""

import copy

from tornado import gen

from kiel.protocol.coordinator import GROUP, TRANSACTION
from kiel.testing import apis
from kiel.testing.state.errors import InjectedError, codes

# The default of offsets.commit.timeout.ms
COMMIT_TIMEOUT_SECONDS = 5

_READS = ("metadata", "group_coordinator", "fetch", "offset", "offset_for_leader_epoch")
_HEARTBEATS = ("heartbeat", "consumer_group_heartbeat", "share_group_heartbeat")
_GROUP_APIS = (*_HEARTBEATS, "join_group", "sync_group", "leave_group", "offset_commit", "txn_offset_commit")
_TRANSACTION_APIS = ("init_producer_id", "add_partitions_to_txn", "add_offsets_to_txn", "end_txn")


class IsolatedView:
    """The broker keeps the leaders, coordinators and logs that it knew. Its followers have left, so nothing is stored.

    A request for a role that it did not have, or that needs no role, gets the usual response.
    """

    def __init__(self, broker):
        state = broker.cluster
        self._broker = broker
        for topic in state.topics:
            # A topic gets its id on first use.
            state.topic_id(topic)
        self._state = copy.copy(state)
        for name in ("topics", "topic_ids", "epochs", "logs", "coordinators", "_replicas"):
            setattr(self._state, name, copy.deepcopy(getattr(state, name)))
        self._state.brokers = [copy.copy(each) for each in state.brokers]
        self._node = self._state.broker(broker.node_id)
        self._node.cluster = self._state

    def handle(self, call, error):
        """Return the response, or a Future of it."""
        if call.api in _READS:
            return apis.HANDLERS[call.api](self._node, call, error)
        if call.api == "produce":
            return self._produce(call)
        if call.api == "share_fetch":
            return self._share_fetch(call, error)
        if call.api in _GROUP_APIS and self._coordinates(GROUP, call.body.group_id):
            return self._group_request(call)
        if call.api in _TRANSACTION_APIS and self._coordinates(TRANSACTION, _transactional_id(call)):
            return self._refuse(call, codes.CONCURRENT_TRANSACTIONS)
        return apis.HANDLERS[call.api](self._broker, call, error)

    def conceal_election(self, call, response):
        """Remove the errors that reveal a successor from a fetch response. Its long poll may predate the isolation."""
        if call.api not in ("fetch", "share_fetch"):
            return
        names = self._state.names_by_id()
        for topic in response.responses:
            name = names.get(topic.topic_id) or getattr(topic, "topic", None)
            for each in list(topic.partitions):
                is_led = not self._node.partition_error(name, each.partition_index)
                if is_led and each.error_code == codes.NOT_LEADER_OR_FOLLOWER:
                    each.error_code = 0
                    if call.api == "fetch":
                        topic.partitions.remove(each)

    def _coordinates(self, kind, key):
        return key is not None and not self._node.coordinator_error(kind, key)

    def _refuse(self, call, code):
        return apis.HANDLERS[call.api](self._broker, call, InjectedError(code))

    @gen.coroutine
    def _produce(self, call):
        tps = [(topic.name, each.index) for topic in call.body.topic_data for each in topic.partition_data]
        led = {tp for tp in tps if not self._node.partition_error(*tp)}
        response = apis.HANDLERS["produce"](self._node, call, InjectedError(codes.REQUEST_TIMED_OUT, led))
        if led:
            yield gen.sleep(call.body.timeout_ms / 1000)
        return response

    @gen.coroutine
    def _share_fetch(self, call, error):
        """It finds no new records. The share coordinator fences its acknowledgements, so those still fail."""
        response = yield apis.HANDLERS["share_fetch"](self._broker, call, error)
        self.conceal_election(call, response)
        partitions = [each for topic in response.responses for each in topic.partitions]
        if not any(each.error_code or each.acknowledge_error_code for each in partitions):
            yield gen.sleep(call.body.max_wait_ms / 1000)
        return response

    def _group_request(self, call):
        if call.api == "offset_commit":
            return self._time_out_commit(call)
        response = self._refuse(call, codes.COORDINATOR_NOT_AVAILABLE)
        if call.api == "heartbeat":
            # It needs no write, so it succeeds.
            response.error_code = 0
        return response

    @gen.coroutine
    def _time_out_commit(self, call):
        yield gen.sleep(COMMIT_TIMEOUT_SECONDS)
        # Kafka 0.10 and earlier report the timeout itself.
        is_old = self._broker.versions["produce"][1] < 3
        return self._refuse(call, codes.REQUEST_TIMED_OUT if is_old else codes.COORDINATOR_NOT_AVAILABLE)


def _transactional_id(call):
    if call.api == "add_partitions_to_txn":
        return call.body.v3_and_below_transactional_id
    return call.body.transactional_id
