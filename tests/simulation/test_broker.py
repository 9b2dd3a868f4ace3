"""Simulated brokers treat group and fetch sessions as Kafka does."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from kiel.protocol.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kiel.protocol.fetch import FetchRequest, FetchTopic
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.testing.state.cluster import ClusterState
from kiel.testing.state.consumer_group import ConsumerProtocolGroup
from kiel.testing.state.errors import ApiError, codes
from tests.simulation.broker import restart_session
from tests.simulation.cluster import Cluster
from tests.simulation.history import History
from tests.simulation.network import Network
from tests.simulation.settings import choose
from tests.support.manual_timers import ManualTimers


def join_classic_group(state):
    request = JoinGroupRequest(session_timeout_ms=6000, protocols=[JoinGroupRequestProtocol(name="range")])
    state.group("readers").join(request, 3, "client", lambda **fields: None)


def join_consumer_protocol_group(state):
    state.convert_empty_group("readers", ConsumerProtocolGroup(state, "readers"))
    request = ConsumerGroupHeartbeatRequest(member_id="a", subscribed_topic_names=["orders"], topic_partitions=[])
    state.group("readers").heartbeat(request, "client")


@pytest.mark.parametrize(
    "join, session_timeout_ms", [(join_classic_group, 6000), (join_consumer_protocol_group, 45000)]
)
def test_loading_restarts_the_session_timer_of_a_known_member(join, session_timeout_ms):
    timers = ManualTimers()
    state = ClusterState(timers)
    join(state)
    (member_id,) = state.group("readers").members
    timers.clear()
    restart_session(state, SimpleNamespace(group_id="readers", member_id="unknown"))
    assert not timers
    restart_session(state, SimpleNamespace(group_id="readers", member_id=member_id))
    ((timeout_ms, expire),) = timers.values()
    assert timeout_ms == session_timeout_ms
    expire()
    assert not state.group("readers").members


def test_restarted_broker_does_not_give_an_old_fetch_session_id_to_another_client():
    async def fetch_after_restart():
        settings = choose(1)
        network = Network(asyncio.get_running_loop(), random.Random(1), 0, 0, 0)
        cluster = Cluster(settings, network, History(settings))
        broker = cluster.state.brokers[0]
        opening = FetchRequest(session_id=0, session_epoch=0, topics=[FetchTopic(topic="orders")])
        old = broker.fetch_sessions.resolve(opening, 11)
        cluster.stop_broker(broker)
        cluster.start_broker(broker)
        broker.fetch_sessions.resolve(opening, 11)
        broker.fetch_sessions.resolve(FetchRequest(session_id=old.id, session_epoch=1), 11)

    with pytest.raises(ApiError) as raised:
        asyncio.run(fetch_after_restart())
    assert raised.value.code == codes.FETCH_SESSION_ID_NOT_FOUND
