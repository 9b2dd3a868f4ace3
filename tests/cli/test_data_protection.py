"""Commands refuse, or ask before, an action that would lose or duplicate records."""

import asyncio
import re
import time

import pytest

import kiel
from kiel.cli.commands.configs import _can_delete_records
from kiel.testing import EmbeddedZooKeeper
from tests.support import commands
from tests.support.embedded import embedded_cluster

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

DAY_MS = 86400 * 1000


@pytest.fixture
def cluster():
    with embedded_cluster() as running:
        yield running


def raw_values(kiel_cli, cluster, topic):
    return kiel_cli(cluster, "consume", topic, "-e")[1].split()


def write(cluster, topic, count, **unusual):
    """Write `count` records with keys. The one in the middle has the `unusual` attributes."""
    records = [{"message": b"%d" % number, "key": b"k%d" % number} for number in range(count)]
    records[count // 2].update(unusual)
    commands.produce_raw_records(cluster, topic, records)


@pytest.mark.parametrize("flags", [["--keep-partitions"], ["--any-partition"]])
@pytest.mark.parametrize(
    "unusual, config, strict, lenient",
    [
        ({"message": b"x" * 300000}, "max.message.bytes", 200000, 1000000),
        ({"key": None}, "cleanup.policy", "compact", "delete"),
        ({"timestamp": 1000}, "message.timestamp.before.max.ms", DAY_MS, 2**62),
    ],
    ids=["size", "key", "timestamp"],
)
def test_resumed_copy_is_exact_after_a_rejected_record(
    cluster, kiel_cli, logbook, unusual, config, strict, lenient, flags
):
    cluster.create_topic("source")
    cluster.create_topic("target", 3, configs={config: strict})
    write(cluster, "source", 600, **unusual)
    status, _, err = kiel_cli(cluster, "copy", "source", "target", *flags)
    assert status == 1 and "300 records were copied. To resume, repeat the command with --from 0=300" in err
    assert kiel_cli(cluster, "configs", "set", "topic", "target", "%s=%s" % (config, lenient), "--yes")[0] == 0
    assert kiel_cli(cluster, "copy", "source", "target", "--from", "0=300", *flags)[0] == 0
    source, target = (raw_values(kiel_cli, cluster, topic) for topic in ("source", "target"))
    assert sorted(target) == sorted(source) if "--any-partition" in flags else target == source
    logbook.allow("target")


@pytest.fixture(params=["copy", "restore"])
def transfer(request, cluster, kiel_cli):
    """Return a function that copies or restores the topic "source" to "target", with extra flags."""

    def run(*flags):
        if request.param == "copy":
            return kiel_cli(cluster, "copy", "source", "target", *flags)
        dump = kiel_cli(cluster, "consume", "source", "-e", "--format", "json")[1]
        return kiel_cli(cluster, "produce", "target", "--restore", *flags, data=dump.encode())

    cluster.create_topic("source", 3)
    return run


def placements(cluster, topic):
    return {(each.key, each.partition) for each in cluster.records(topic)}


def test_more_partitions_do_not_split_a_key(cluster, transfer):
    cluster.create_topic("target", 6)
    cluster.produce_many("source", range(40), key=str)
    status, _, err = transfer()
    assert (status, cluster.values("target")) == (1, []) and "--any-partition" in err
    assert transfer("--any-partition")[0] == 0
    cluster.produce_many("target", range(40), key=str)
    assert (len(cluster.values("target")), len(placements(cluster, "target"))) == (80, 40)


@pytest.mark.parametrize("count, key, flags", [(6, None, []), (3, str, []), (6, str, ["--keep-partitions"])])
def test_partitions_are_kept_without_keys_with_the_same_count_or_on_request(cluster, transfer, count, key, flags):
    cluster.create_topic("target", count)
    for partition in range(3):
        cluster.produce_many("source", range(10), key=key, partition=partition)
    assert transfer(*flags)[0] == 0
    assert placements(cluster, "target") == placements(cluster, "source")


def test_copy_of_one_partition_does_not_split_a_key(cluster, kiel_cli):
    cluster.create_topic("source", 3)
    cluster.create_topic("target", 2)
    cluster.produce_many("source", range(40), key=str)
    status, _, err = kiel_cli(cluster, "copy", "source", "target", "-p", 0)
    assert status == 1 and "the source has 3" in err


@pytest.mark.parametrize("partitioner", ["java", "librdkafka"])
def test_part_of_a_dump_is_restored_to_its_own_topic(cluster, kiel_cli, partitioner):
    cluster.create_topic("orders", 3)
    lines = b"".join(b"%d:1\n" % number for number in range(40))
    kiel_cli(cluster, "produce", "orders", "-K:", "--partitioner", partitioner, data=lines)
    dump = kiel_cli(cluster, "consume", "orders", "-e", "-p", 0, "--format", "json")[1]
    assert dump and kiel_cli(cluster, "produce", "orders", "--restore", data=dump.encode())[0] == 0
    assert len(placements(cluster, "orders")) == 40


def test_add_partitions_explains_the_delay_and_the_moved_keys(cluster, kiel_cli):
    cluster.create_topic("orders")
    status, _, err = kiel_cli(cluster, "topics", "add-partitions", "orders", 2, "--yes")
    assert status == 0 and "five minutes" in err and "move to another partition" in err


def test_errors_name_the_cluster(cluster, kiel_cli):
    cluster.create_topic("orders", 4)
    with embedded_cluster() as other:
        err = kiel_cli(cluster, "copy", "orders", "orders", "--to-brokers", other.bootstrap)[2]
        assert re.search("target cluster: .* `kiel topics create orders --partitions 4`", err)
        assert "source cluster: " in kiel_cli(other, "copy", "orders", "orders", "--to-brokers", cluster.bootstrap)[2]


def test_copy_and_restore_refuse_records_that_the_target_would_delete(cluster, kiel_cli, tmp_path):
    cluster.create_topic("archive", configs={"retention.ms": -1})
    write(cluster, "archive", 3, timestamp=int(time.time() * 1000) - 30 * DAY_MS)
    dump = tmp_path / "dump.jsonl"
    dump.write_text(kiel_cli(cluster, "consume", "archive", "-e", "--format", "json")[1])
    for topic, command in (
        ("copied", ["copy", "archive", "copied"]),
        ("restored", ["produce", "restored", dump, "--restore"]),
    ):
        cluster.create_topic(topic)
        status, _, err = kiel_cli(cluster, *command)
        assert status == 1 and "older than the retention of target topic %s" % topic in err
        assert raw_values(kiel_cli, cluster, topic) == []
        assert kiel_cli(cluster, *command, "--write-expired")[0] == 0
        assert raw_values(kiel_cli, cluster, topic) == ["0", "1", "2"]


@pytest.mark.parametrize(
    "name, old, new, can_delete",
    [
        ("retention.ms", "604800000", "604800", True),
        ("retention.ms", "-1", "604800000", True),
        ("retention.ms", "-1", None, True),
        ("retention.ms", None, "604800000", True),
        ("retention.ms", "604800", "604800000", False),
        ("retention.ms", None, "-1", False),
        ("log.retention.bytes", "-1", "1000", True),
        ("cleanup.policy", "delete", "compact", True),
        ("cleanup.policy", "compact,delete", "compact", False),
        ("unclean.leader.election.enable", "false", "true", True),
        ("max.message.bytes", "1000", "10", False),
    ],
)
def test_config_changes_that_can_delete_records(name, old, new, can_delete):
    assert _can_delete_records(name, old, new) is can_delete


@pytest.mark.parametrize(
    "line",
    [
        "configs set topic orders retention.ms=604800",
        "configs unset topic orders retention.ms",
        "configs append topic orders cleanup.policy=compact",
        "topics add-partitions orders 2",
    ],
)
def test_irreversible_change_needs_confirmation(cluster, kiel_cli, line):
    def state():
        return [
            kiel_cli(cluster, *each, "orders")[1] for each in (("configs", "describe", "topic"), ("topics", "describe"))
        ]

    cluster.create_topic("orders", configs={"retention.ms": -1})
    before = state()
    status, _, err = kiel_cli(cluster, *line.split())
    assert status == 1 and "pass --yes to confirm" in err
    assert state() == before
    assert kiel_cli(cluster, *line.split(), "--yes")[0] == 0
    assert state() != before


def test_consume_refuses_a_group_whose_members_kafka_cannot_see(cluster, kiel_cli, refusing_address):
    async def handle_one_record(zk_hosts):
        async with kiel.GroupedConsumer(cluster.brokers, "billing", zk_hosts) as member:
            await member.consume("orders", max_records=1, timeout_ms=30000)
            member.acknowledge("orders")

    cluster.create_topic("orders")
    cluster.produce_many("orders", [0, 1, 2])
    command = "consume", "orders", "--group", "billing", "-e"
    with EmbeddedZooKeeper() as zookeeper:
        asyncio.run(handle_one_record(zookeeper.hosts))
        for flags in [], ["--zookeeper", refusing_address]:
            status, out, err = kiel_cli(cluster, *command, *flags)
            assert (status, out) == (1, "") and "may have running GroupedConsumers" in err
        assert kiel_cli(cluster, *command, "--zookeeper", zookeeper.hosts[0])[:2] == (0, "1\n2\n")
