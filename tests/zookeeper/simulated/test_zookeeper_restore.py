"""A member frees its released partitions after ZooKeeper is restored, and never deletes another member's znode."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.runtime import clock
from kiel.zookeeper.allocator import AT_A_TIME
from tests.support.waiting import until
from tests.support.zookeeper_rigs import SIMULATED_ADDRESS, SimulatedRig

TP = ("t", 0)
PATH = "/kiel/groups/group/owners/t/0"


@pytest.fixture
def rig(logbook, monkeypatch):
    rig = SimulatedRig()
    monkeypatch.setattr(clock, "now", rig.loop.time)
    with rig.patches, contextlib.closing(rig.loop):
        yield rig
    logbook.allow("has not responded for the session timeout")


async def started(name, errors):
    allocator = kiel.PartitionAllocator(SIMULATED_ADDRESS, "group", name, on_error=errors.append)
    await allocator.start({"t": [0]})
    return allocator


def with_two_members(test):
    """Run ``test(server, restore, a, b)``, in which neither member may report an error."""

    def run(rig, outage_seconds):
        async def restore(backup):
            rig._server.stop()
            await asyncio.sleep(outage_seconds)
            rig._server.restore(backup, has_election=True)
            rig._server.start()
            await asyncio.sleep(3)

        async def main():
            errors = []
            a = await started("a", errors)
            b = await started("b", errors)
            await test(rig._server, restore, a, b)
            assert errors == []
            await a.stop()
            await b.stop()

        rig.loop.run_until_complete(main())

    return pytest.mark.parametrize("outage_seconds", [1, 15])(run)


def owner(server):
    return server._tree[PATH].data.decode() if PATH in server._tree else None


async def move(source, target):
    await source.release([TP])
    assert await target.take([TP]) == ({TP}, set())


def after_next_lookup(allocator, callback):
    """Call `callback` when the response arrives, before the allocator acts on it."""
    call = allocator.link.call

    def intercept(method, path, *args, **options):
        response = call(method, path, *args, **options)
        if (method, path) == ("exists", PATH):
            allocator.link.call = call
            response.add_done_callback(lambda _: callback())
        return response

    allocator.link.call = intercept


@with_two_members
async def test_released_znode_is_deleted_again(server, restore, a, b):
    await a.take([TP])
    backup = server.back_up()
    await move(a, b)
    await restore(backup)
    assert await b.take([TP]) == ({TP}, set())


@with_two_members
async def test_released_znode_is_deleted_again_after_a_refused_claim(server, restore, a, b):
    await a.take([TP])
    backup = server.back_up()
    await move(a, b)
    assert await a.take([TP]) == (set(), set())
    await restore(backup)
    assert owner(server) is None


@with_two_members
async def test_znode_that_was_taken_again_remains(server, restore, a, b):
    await a.take([TP])
    await move(a, a)
    await restore(server.back_up())
    assert owner(server) == "a"


@with_two_members
async def test_znode_that_is_taken_while_others_are_checked_remains(server, restore, a, b):
    tps = [("t", number) for number in range(AT_A_TIME + 1)]
    await a.take(tps)
    backup = server.back_up()
    await a.release(tps)
    claims = []
    after_next_lookup(a, lambda: claims.append(a.take(tps[-1:])))
    await restore(backup)
    assert await claims[0] == ({tps[-1]}, set())
    assert await a.owners.owned("t") == {AT_A_TIME}


@with_two_members
async def test_release_keeps_the_znode_of_the_restored_owner(server, restore, a, b):
    await a.take([TP])
    backup = server.back_up()
    await move(a, b)
    with a.link._bridge._client.cut_off():
        await restore(backup)
        await b.release([TP])
        assert owner(server) == "a"


@with_two_members
async def test_deletion_is_not_sent_on_a_later_connection_than_its_lookup(server, restore, a, b):
    await a.take([TP])
    backup = server.back_up()
    await move(a, b)

    def disconnect():
        b.link._bridge._client.drop_connection()
        server.stop()

    after_next_lookup(b, disconnect)
    releasing = b.release([TP])
    await until(lambda: not server.is_up)
    with a.link._bridge._client.cut_off():
        await restore(backup)
        await releasing
        assert owner(server) == "a"


@with_two_members
async def test_release_during_the_outage_deletes_the_znode_once(server, restore, a, b):
    await a.take([TP])
    server.stop()
    releasing = [a.release([TP]), a.release([TP])]
    await restore(server.back_up())
    await asyncio.gather(*releasing)
    assert owner(server) is None


def test_partitions_of_removed_topics_are_no_longer_checked(rig):
    async def main():
        member = await started("a", [])
        await member.add_partitions({"old": [0]})
        await until(lambda: "old" in member.allocation)
        await member.take([TP, ("old", 0)])
        await member.release([TP, ("old", 0)])
        await member.remove_topic("old")
        await until(lambda: member.owners.released() == [TP])
        await member.stop()

    rig.loop.run_until_complete(main())
