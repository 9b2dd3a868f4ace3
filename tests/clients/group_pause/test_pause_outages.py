"""``pause_group()`` retries while ZooKeeper restarts, and its errors say whether the group is paused."""

import asyncio

import pytest

import kiel
from kiel.clients.admin import group_pauses
from kiel.exc import ZooKeeperError
from kiel.zookeeper.group_inspector import Unavailable
from kiel.zookeeper.pause_control import PauseControl
from tests.support.asyncio_loop import async_test
from tests.support.group_znodes import session
from tests.support.paused_group import ImpatientAdmin
from tests.support.relay import Relay
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

ROOT = "/kiel/groups/g"


class CountingAdmin(kiel.Admin):
    polls = 0

    async def _poll_again(self, *arguments):
        self.polls += 1
        return await super()._poll_again(*arguments)


@pytest.fixture
def znodes(kiel_zookeeper, logbook):
    with session(kiel_zookeeper.hosts) as client:
        client.create(ROOT + "/members/m", b"{}", makepath=True)
        yield client
    logbook.allow("kazoo")


@pytest.mark.parametrize("is_down_at_start", [False, True])
@async_test
async def test_pause_outlasts_a_restart(kiel_cluster, kiel_zookeeper, znodes, monkeypatch, is_down_at_start):
    monkeypatch.setattr(group_pauses, "FIRST_QUERY_SECONDS", 60)
    target = int(kiel_zookeeper.hosts[0].rpartition(":")[2])
    relay = Relay(target)
    if is_down_at_start:
        await relay.close()
    async with CountingAdmin(kiel_cluster.brokers, f"127.0.0.1:{relay.port}") as admin:
        pausing = asyncio.ensure_future(admin.pause_group("g"))
        await until(lambda: admin.polls)
        await relay.close()
        polls = admin.polls
        await until(lambda: admin.polls > polls + 2 or pausing.done())
        znodes.delete(ROOT + "/members/m")
        relay = Relay(target, relay.port)
        await pausing
    await relay.close()
    assert znodes.exists(ROOT + "/paused")


@async_test
async def test_unreachable_zookeeper_leaves_the_group_unpaused(kiel_cluster, refusing_address, logbook):
    async with ImpatientAdmin(kiel_cluster.brokers, refusing_address) as admin:
        with pytest.raises(ZooKeeperError, match="has not paused group g.*connection refused"):
            await admin.pause_group("g")
    logbook.allow("kazoo")


@pytest.mark.parametrize("step, outcome", [("pause", "g may be paused"), ("state", "g is paused, but")])
@async_test
async def test_later_outage_says_what_is_known(kiel_cluster, kiel_zookeeper, znodes, monkeypatch, step, outcome):
    async def fail(*_):
        raise Unavailable("no response")

    monkeypatch.setattr(PauseControl, step, fail)
    async with ImpatientAdmin(kiel_cluster.brokers, kiel_zookeeper.hosts) as admin:
        with pytest.raises(ZooKeeperError, match=f"{outcome}.*no response"):
            await admin.pause_group("g")
