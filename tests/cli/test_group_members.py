"""Commands recognize a group's members without --zookeeper: by their commit metadata, or as members in Kafka."""

import asyncio

import pytest

import kiel
from kiel.cli.commands import group_skip
from kiel.coordination.offsets import commit_tags
from tests.support import process
from tests.support.clients import LONG_SESSION_MS
from tests.support.commands import command_line, produce_raw_records

COMMANDS = [
    "consume orders -e --group billing",
    "consume orders -e --group billing --yes",
    "groups reset billing --to end --yes",
    "groups reset billing --offsets orders:0=3 --yes",
    "groups skip billing orders:0=2 --yes",
    "groups delete-offsets billing orders --yes",
    "groups delete billing --yes",
]


@pytest.fixture
def shell(kiel_cluster, kiel_cli, monkeypatch):
    """Runs a command. The topic has three records, and `kiel consume` has joined the group and committed one."""
    monkeypatch.setattr(group_skip, "STOPPED_RESPONSE_SECONDS", 0)
    monkeypatch.setattr(group_skip, "RESPONSE_SECONDS", 0)
    kiel_cluster.create_topic("orders", 1)
    produce_raw_records(kiel_cluster, "orders", [{"message": b"%d" % number} for number in range(3)])
    assert kiel_cli(kiel_cluster, *"consume orders -c 1 --group billing".split()) == (0, "0\n", "")
    return lambda line: kiel_cli(kiel_cluster, *line.split())


def commit_as_grouped_consumer(cluster, zookeeper, metadata=None):
    async def commit():
        options = dict(topics=["orders"], autocommit=False, zk_session_timeout_ms=LONG_SESSION_MS)
        async with kiel.GroupedConsumer(cluster.brokers, "billing", zookeeper.hosts, **options) as member:
            await member.wait_until_ready()
            await member.commit_offsets(offsets={"orders": {0: 2}}, metadata=metadata)

    asyncio.run(commit())


def committed(cluster):
    async def fetch():
        async with kiel.Admin(cluster.brokers) as admin:
            return (await admin.committed("billing", "orders", metadata=True)).get("orders", {}).get(0)

    return asyncio.run(fetch())


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("flag", ["--zookeeper {}", "--workers-stopped"])
def test_once_joined_zookeeper_group_is_refused(shell, kiel_cluster, kiel_zookeeper, command, flag):
    commit_as_grouped_consumer(kiel_cluster, kiel_zookeeper)
    before = committed(kiel_cluster)
    status, _, err = shell(command)
    assert status == 1 and "GroupedConsumer" in err and "--zookeeper" in err
    assert committed(kiel_cluster) == before
    assert shell(command + " " + flag.format(kiel_zookeeper.hosts[0]))[0] == 0
    assert committed(kiel_cluster) != before


def test_set_offsets_reads_the_tag_where_brokers_cannot_list_offsets(shell, kiel_cluster, kiel_zookeeper):
    commit_as_grouped_consumer(kiel_cluster, kiel_zookeeper)
    kiel_cluster.set_api_versions("offset_fetch", 1, 1)

    async def set_offsets(**options):
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            await admin.set_offsets("billing", {"orders": {0: 3}}, **options)

    with pytest.raises(kiel.exc.UsageError, match="commits of a GroupedConsumer"):
        asyncio.run(set_offsets())
    asyncio.run(set_offsets(workers_stopped=True))
    assert committed(kiel_cluster).offset == 3


@pytest.mark.parametrize("metadata", ["", "mine"])
def test_custom_metadata_gets_no_tag(shell, kiel_cluster, kiel_zookeeper, metadata):
    commit_as_grouped_consumer(kiel_cluster, kiel_zookeeper, metadata)
    assert committed(kiel_cluster) == (2, metadata)


def test_tag_is_found_in_the_metadata_of_process():
    assert commit_tags.is_from_zookeeper_member(commit_tags.append("kiel1:AAEC", commit_tags.ZOOKEEPER))


def test_consume_joins_other_members_only_if_confirmed(shell, kiel_cluster):
    async def check():
        # With another topic, the member leaves the partition to the command.
        kiel_cluster.create_topic("other", 1)
        async with kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["other"], heartbeat_interval_ms=50) as member:
            await member.wait_until_ready()
            line = command_line(kiel_cluster, *"consume orders -e --group billing".split())
            with pytest.raises(process.ProcessError, match=r"1 active member\(s\).*pass --yes"):
                await asyncio.to_thread(process.run, line)
            assert (await asyncio.to_thread(committed, kiel_cluster)).offset == 1
            assert await asyncio.to_thread(process.run, [*line, "--yes"]) == b"1\n2\n"

    asyncio.run(check())
