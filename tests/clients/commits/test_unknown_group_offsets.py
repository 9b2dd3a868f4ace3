"""Some brokers answer OffsetFetch for an unknown group id with GROUP_ID_NOT_FOUND. That group has no offsets."""

import pytest

import kiel
from kiel.coordination.skips.skip_channel import SkipChannel
from kiel.testing import apis
from kiel.testing.state.errors import InjectedError, codes
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until


@pytest.fixture
def cluster(kiel_cluster, monkeypatch):
    handle = apis.HANDLERS["offset_fetch"]

    def fetch(broker, call, error):
        (wanted,) = call.body.groups or [call.body]
        is_known = wanted.group_id in broker.cluster.groups
        return handle(broker, call, error if is_known else InjectedError(codes.GROUP_ID_NOT_FOUND))

    monkeypatch.setitem(apis.HANDLERS, "offset_fetch", fetch)
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 1)
    return kiel_cluster


@pytest.mark.parametrize("version", [1, 7, 9])
@async_test
async def test_unknown_group_has_no_offsets_or_skip_requests(cluster, version):
    cluster.set_api_versions("offset_fetch", version, version)
    async with kiel.Admin(cluster.brokers) as admin:
        assert await admin.committed("g", "t") == {}
        assert await SkipChannel(admin, "g").read([("t", 0)]) == {}


@async_test
async def test_group_without_a_marker_can_be_deleted(cluster):
    async with kiel.ManagedConsumer(cluster.brokers, "g", ["t"]) as member:
        assert list(await until(lambda: member.consume("t"))) == [1]
        member.acknowledge("t")
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.delete_groups("g")
        assert await admin.list_groups() == {}


@async_test
async def test_first_pause_reaches_a_member_which_restores_a_deleted_marker(cluster, logbook):
    async with kiel.ManagedConsumer(cluster.brokers, "g", ["t"]) as member, kiel.Admin(cluster.brokers) as admin:
        await member.wait_until_ready()
        await admin.pause_group("g")
        await admin.delete_groups("g.kiel-pause")
        await until(lambda: admin.committed("g.kiel-pause"))
        assert await admin.resume_group("g")
        assert list(await until(lambda: member.consume("t"))) == [1]
    logbook.expect("group g is paused")


@pytest.mark.parametrize("version", [1, 9])
@async_test
async def test_consumer_that_does_not_join_starts_an_unknown_group(cluster, version):
    cluster.set_api_versions("offset_fetch", version, version)
    async with kiel.ManagedConsumer(cluster.brokers, "g", partitions={"t": [0]}) as worker:
        assert list(await until(lambda: worker.consume("t"))) == [1]
