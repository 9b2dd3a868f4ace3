"""A GroupedConsumer's messages name a session timeout that ZooKeeper has lowered, and a znode that was deleted."""

import asyncio

import pytest
from kazoo.protocol import serialization as requests

import kiel
from kiel.zookeeper.bridge import KazooLogParser
from tests.programs.servers import BROKERS, GROUP, ZK_HOSTS
from tests.support.simulated_application import simulate
from tests.support.waiting import until

TOPIC = "orders"
ROOT = f"/kiel/groups/{GROUP}"
OWNERS = {f"{ROOT}/owners/{TOPIC}/{number}" for number in range(4)}
LOWERED = "raise the servers' maxSessionTimeout, because ZooKeeper granted only 40 s of the requested 120 s"


def grouped(**settings):
    return kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, topics=[TOPIC], deserializer=bytes, **settings)


def server_of(consumer):
    return consumer.allocator.link._bridge._client._server


def count(consumer):
    return len(consumer.health()["assigned"].get(TOPIC, ()))


def delete(server, paths):
    """Delete znodes in one transaction, like an operator."""
    server._write(None, [requests.Delete(path, -1) for path in sorted(paths, reverse=True)])


@pytest.mark.parametrize(
    "requested_ms, granted_seconds, advice",
    [
        (120000, 40, LOWERED),
        (10000, 10, "raise zk_session_timeout_ms"),
        (4350, 4.349, "raise zk_session_timeout_ms"),
        (1000, 4, "raise zk_session_timeout_ms"),
        (120000, None, "raise zk_session_timeout_ms"),
    ],
)
def test_session_warnings_name_the_setting_that_limits_the_timeout(
    logbook, monkeypatch, requested_ms, granted_seconds, advice
):
    reported = property(lambda parser: granted_seconds, lambda parser, seconds: None)
    monkeypatch.setattr(KazooLogParser, "session_seconds", reported)

    async def main(world):
        async with grouped(zk_session_timeout_ms=requested_ms) as consumer:
            await until(lambda: count(consumer) == 4)
            link = consumer.allocator.link
            server = server_of(consumer)
            session = server.sessions[link.session_id]
            with link._bridge._client.cut_off():
                server.expire(session)
            await until(lambda: link.session_id not in (None, session.id) and count(consumer) == 4)
            link._warn_of_late_confirmations()

    simulate(main)
    for fragment in "the ZooKeeper session expired", "cannot confirm its session in time":
        (line,) = logbook.expect(fragment)
        assert line.endswith(advice)
    logbook.allow("does not report the negotiated session timeout")


@pytest.mark.parametrize("deleted", [f"{ROOT}/owners/{TOPIC}/2", f"{ROOT}/owners", ROOT])
def test_deleted_owner_znodes_are_named_and_recreated(logbook, deleted):
    async def main(world):
        handled = []
        async with grouped() as first, grouped() as second:
            loops = [kiel.consume_until_closed(each, TOPIC, handled.append) for each in (first, second)]
            await until(lambda: count(first) == count(second) == 2)
            await asyncio.sleep(1)
            server = server_of(first)
            delete(server, [path for path in server._tree if (path + "/").startswith(deleted + "/")])
            await asyncio.sleep(30)
            assert OWNERS <= set(server._tree)
            assert first.health()["unread"] == second.health()["unread"] == {}
            for partition in range(4):
                world.cluster.feed(TOPIC, partition, 1)
            await until(lambda: len(handled) == 4)
        await asyncio.gather(*loops)
        assert len(handled) == 4

    simulate(main)
    for line in logbook.expect("Stop all of a group's members before you delete its znodes"):
        assert f"owner znode {deleted}" in line


def test_partition_moves_without_an_error_after_its_znode_was_deleted():
    async def main(world):
        async with grouped() as first:
            await until(lambda: count(first) == 4)
            server = server_of(first)
            delete(server, OWNERS)
            async with grouped() as second:
                await until(lambda: count(first) == count(second) == 2)
                assert await first.consume(TOPIC) == []
                assert len(OWNERS.intersection(server._tree)) == 2

    simulate(main)


@pytest.mark.parametrize("is_member_znode", [False, True])
def test_error_names_a_znode_that_is_deleted_during_a_release(is_member_znode):
    async def main(world):
        errors = []
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member", on_error=errors.append)
        await allocator.start({TOPIC: [0]})
        await allocator.take([(TOPIC, 0)])
        path = f"{ROOT}/members/member" if is_member_znode else f"{ROOT}/owners/{TOPIC}/0"
        link = allocator.link
        transact = link.transact

        def delete_first(operations):
            link.transact = transact
            delete(link._bridge._client._server, [path])
            return transact(operations)

        link.transact = delete_first
        await allocator.release([(TOPIC, 0)])
        assert await allocator.owners.owned(TOPIC) == set()
        await allocator.stop()
        (error,) = errors
        assert isinstance(error, kiel.ZooKeeperError)
        assert f"znode {path} is missing" in str(error)

    simulate(main)
