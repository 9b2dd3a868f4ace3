"""A static member that restarts with other topics is handed its predecessor's assignment, without a rebalance."""

import pytest

from kiel import CooperativeStickyProtocol, RangeProtocol
from tests.support.clients import member_of
from tests.support.embedded import embedded_cluster
from tests.support.loop import on_loop
from tests.support.waiting import until


@pytest.mark.embedded
@pytest.mark.parametrize("assignor", [RangeProtocol, CooperativeStickyProtocol])
@on_loop()
def test_static_member_releases_the_topics_that_it_no_longer_subscribes_to(assignor):
    with embedded_cluster() as cluster:
        cluster.create_topic("old")
        cluster.create_topic("new")
        leader = yield member_of(cluster, "g", ["new"], membership_protocol=assignor)
        yield leader.wait_until_ready()
        static = dict(membership_protocol=assignor, group_instance_id="one")
        first = yield member_of(cluster, "g", ["old"], **static)
        yield first.wait_until_ready()
        generation = first.health()["generation"]
        yield first.close()
        second = yield member_of(cluster, "g", ["new"], **static)
        yield until(lambda: second.health()["generation"] > generation and second.health()["is_member"])
        assert "old" not in second.allocation
        yield [second.close(), leader.close()]
