"""Members of a ZooKeeper group publish their Kafka cluster's id, and warn if the group spans several clusters."""

import contextlib
import json
import time

import pytest
from kazoo.client import KazooClient
from tornado import gen

from kiel import GroupedConsumer
from kiel.testing import EmbeddedCluster
from tests.support import earlier_version, group_log
from tests.support.clients import connected, grouped_member_of
from tests.support.group_trial import ROOT, Trial
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = pytest.mark.slow

NAME = "two-clusters"


def assigned(members, counts):
    return until(lambda: [len(each.allocator.allocation[NAME]) for each in members] == counts, 60)


@on_loop(timeout=300)
def test_group_on_two_clusters_warns_and_keeps_its_assignment(kafka, zookeeper, logbook):
    with KafkaServers() as other:
        for servers in kafka, other:
            servers.create_topic(NAME, 6)
        first = yield grouped_member_of(kafka, zookeeper, NAME, [NAME])
        second = yield grouped_member_of(kafka, zookeeper, NAME, [NAME])
        separate = yield connected(GroupedConsumer(other.bootstrap, NAME, zookeeper.address + "/other"))
        yield assigned([first, second, separate], [3, 3, 6])
        yield separate.close()
        assert logbook.lines() == []

        for _ in range(2):
            foreign = yield connected(GroupedConsumer(other.bootstrap, NAME, zookeeper.address))
            yield assigned([first, second, foreign], [2, 2, 2])
            yield foreign.close()
            yield assigned([first, second], [3, 3])
            lines = logbook.expect("its own chroot")
            assert len(lines) == 3
            assert all(first.cluster.cluster_id in line and foreign.cluster.cluster_id in line for line in lines)
            assert sum(foreign.name in line for line in lines) == 2
        yield [first.close(), second.close()]


@on_loop(timeout=120)
def test_disjoint_subscriptions_on_two_clusters_do_not_warn(zookeeper, logbook):
    with EmbeddedCluster() as east, EmbeddedCluster() as west:
        members = []
        for cluster, topic in (east, "orders"), (west, "clicks"):
            cluster.create_topic(topic, 2)
            member = yield connected(GroupedConsumer(cluster.brokers, "disjoint", zookeeper.address, topics=[topic]))
            members.append(member)
        yield until(lambda: all(len(each.allocator.members) == 2 for each in members), 60)
        yield until(lambda: [each.allocation for each in members] == [{"orders": [0, 1]}, {"clicks": [0, 1]}], 60)
        yield [each.close() for each in members]
    assert logbook.lines() == []


class UpgradeTrial(Trial):
    @gen.coroutine
    def start(self, roots):
        """Start a member from each of `roots`."""
        self._flowing = self.flow.run()
        for self.root in roots:
            yield self._round("come")

    @gen.coroutine
    def finish(self):
        """Stop the leader, and then the other members."""
        yield self._round("go")
        self._end_round(time.time())
        yield self._end()

    def _pick(self):
        return self.live.pop(0)

    def member_znodes(self, address):
        path = "/kiel/groups/%s/members" % self._settings["group"]
        client = KazooClient(address)
        client.start(60)
        try:
            return [json.loads(client.get(path + "/" + name)[0].decode()) for name in client.get_children(path)]
        finally:
            client.stop()
            client.close()


@pytest.mark.parametrize("is_rollback", [False, True])
@on_loop(timeout=300)
def test_members_with_and_without_a_cluster_id_share_a_group(kafka, zookeeper, tmpdir, is_rollback):
    earlier = earlier_version.export(str(tmpdir.mkdir("earlier")), earlier_version.WITHOUT_CLUSTER_ID)
    options = dict(zk_hosts=[zookeeper.address], zk_session_timeout_ms=LONG_SESSION_MS)
    with contextlib.closing(UpgradeTrial.on_new_topic(kafka, tmpdir, 1, **options)) as trial:
        yield trial.start([ROOT, earlier] if is_rollback else [earlier, ROOT])
        assert sorted("cluster_id" in each for each in trial.member_znodes(zookeeper.address)) == [False, True]
        for member in trial.live:
            assert "its own chroot" not in member.output()
            assert "disagrees" not in member.output()
        yield trial.finish()
    assert group_log.losses(trial.events, trial.flow.appended) == []
    assert group_log.double_owners(trial.events) == []
    assert group_log.undue_repeats(trial.events) == []
