"""A simulated coordinator that reports loading restarts the member's session, as Kafka does."""

from types import SimpleNamespace

import pytest

from kiel.protocol.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.testing.state.cluster import ClusterState
from kiel.testing.state.consumer_group import ConsumerProtocolGroup
from tests.simulation.broker import restart_session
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
