"""Operating a consumer group on real brokers from Kafka 0.8.2 to 0.10."""

import asyncio
import json
import re
import shlex
import uuid

import pytest

import kiel
from kiel.protocol.metadata import OFFSETS_TOPIC
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.slow, pytest.mark.kafka]

STORAGES = pytest.mark.parametrize("storage", ["kafka", "zookeeper"])


@pytest.fixture(scope="module", params=[pytest.param("0.8.2.2", marks=pytest.mark.release), "0.9.0.1", "0.10.2.2"])
def old(request, running_zookeeper):
    """A broker with ten records in orders[0], and with its offsets topic."""

    async def prepare():
        admin = kiel.Admin(server.bootstrap, running_zookeeper.address)
        async with kiel.Producer(server.bootstrap) as producer, admin:
            await producer.produce_many("orders", range(10), partition=0)
            await admin.set_offsets("other", {"orders": {0: 1}})

    with OldKafka(request.param, running_zookeeper.address) as server:
        asyncio.run(prepare())
        yield server


class Group:
    def __init__(self, server, zk_hosts):
        self.brokers = server.bootstrap
        self.zk_hosts = zk_hosts
        self.name = uuid.uuid4().hex

    def member(self, **options):
        options.update(zk_session_timeout_ms=LONG_SESSION_MS, max_wait_time=100)
        return kiel.GroupedConsumer(self.brokers, self.name, self.zk_hosts, **options)

    async def read(self, storage, count):
        """Consume and commit `count` orders."""
        async with self.member(offset_storage=storage, auto_offset_reset="earliest") as consumer:
            values = []
            while len(values) < count:
                values += await consumer.consume("orders", max_records=count - len(values))
            consumer.acknowledge()
            return values


@pytest.fixture
def group(old, running_zookeeper):
    return Group(old, running_zookeeper.address)


@STORAGES
def test_lag_reset_and_undo(old, group, kiel_cli, storage):
    asyncio.run(group.read(storage, 4))
    selection = [group.name, "--topic", "orders", "--offset-storage", storage]
    confirmed = ["--zookeeper", group.zk_hosts, "--yes"]

    def lag():
        return json.loads(kiel_cli(old, "groups", "lag", *selection, "--json")[1])[group.name]["orders"]["0"]

    found = lag()
    assert (found.pop("age_ms") is None) == old.version.startswith(("0.8", "0.9"))
    assert found == {"committed": 4, "end": 10, "lag": 6, "owner": None, "host": None, "is_paused": False}
    status, _, err = kiel_cli(old, "groups", "reset", *selection, "--to", "end", *confirmed)
    assert (status, lag()["lag"]) == (0, 0)
    undo = shlex.split(err.split("options: kiel ")[1])
    assert (kiel_cli(old, *undo, *confirmed)[0], lag()["lag"]) == (0, 6)
    assert kiel_cli(old, "groups", "reset", *selection, "--by", "-2", *confirmed)[0] == 0
    assert asyncio.run(group.read(storage, 1)) == [2]


@STORAGES
def test_reset_refuses_a_group_that_may_be_active(old, group, kiel_cli, storage):
    async def reset_running_group():
        admin = kiel.Admin(old.bootstrap, group.zk_hosts, offset_storage=storage)
        async with admin, group.member(offset_storage=storage, topics=["orders"]) as consumer:
            await consumer.wait_until_ready()
            assert (await admin.list_groups())[group.name].state == "Stable"
            with pytest.raises(kiel.UsageError, match="1 active member"):
                await admin.reset_offsets(group.name, "orders", 0)
            if old.version == "0.8.2.2":
                async with kiel.Admin(old.bootstrap) as without_zookeeper:
                    with pytest.raises(kiel.UsageError, match="set zk_hosts"):
                        await without_zookeeper.set_offsets(group.name, {"orders": {0: 0}})

    asyncio.run(reset_running_group())
    for target in ["--topic=orders", "--to=0"], ["--offsets=orders:0=0"]:
        status, _, err = kiel_cli(old, "groups", "reset", group.name, *target, "--offset-storage", storage, "--yes")
        assert status == 1 and "set --zookeeper" in err


def test_reset_of_an_uncommitted_partition_checks_the_whole_topic(old, group, kiel_cli):
    asyncio.run(group.read("kafka", 4))
    status, _, err = kiel_cli(old, "groups", "reset", group.name, "--topic=orders", "--partition=1", "--to=0", "--yes")
    assert status == 1 and "--zookeeper" in err


@STORAGES
def test_lag_and_reset_warn_about_offsets_in_zookeeper(old, group, kiel_cli, storage):
    group.zk_hosts += "/" + group.name
    asyncio.run(group.read(storage, 4))
    reset = f"reset {group.name} --yes"
    actions = ["lag --topic orders", reset + " --topic orders --to 0", reset + " --offsets orders:0=1"]
    if old.version == "0.10.2.2":
        actions.insert(0, "lag")
    for action in actions:
        status, _, err = kiel_cli(old, "groups", *action.split(), "--zookeeper", group.zk_hosts)
        assert (status, "pass --offset-storage zookeeper" in err) == (0, storage == "zookeeper"), action
        assert "cannot check" not in err


@pytest.mark.parametrize(
    "offsets, wrong",
    [("0=4,1=0", None), ("0=5,1=0", "orders[0]"), ("0=4", "orders[1]")],
    ids=["exact", "mistyped", "incomplete"],
)
def test_reset_that_moves_offsets_to_kafka_warns_only_if_they_differ(old, group, kiel_cli, offsets, wrong):
    reset = ["groups", "reset", group.name, "--zookeeper", group.zk_hosts, "--yes"]
    assert kiel_cli(old, *reset, "--offsets=orders:0=4,1=0", "--offset-storage=zookeeper")[0] == 0
    status, _, err = kiel_cli(old, *reset, "--offsets=orders:" + offsets)
    assert status == 0
    if wrong:
        assert f"differs from them for {wrong}. To move them to Kafka, use `kiel groups copy-offsets`" in err
    else:
        assert "--offset-storage" not in err and "no committed offsets in Kafka yet" in err


def test_listings_warn_if_they_omit_a_group(old, group, kiel_cli):
    for action in "list", "lag --topic orders", "lag --topic orders --offset-storage zookeeper":
        status, out, err = kiel_cli(old, "groups", *action.split(), "--json")
        if old.version == "0.8.2.2":
            assert status == 1 and "pass --zookeeper" in err
        else:
            assert (status, "groups may be missing" in err) == (0, "other" not in json.loads(out)), action


def test_errors_name_the_missing_option_or_version(old, kiel_cli):
    expected = {
        "groups lag other --offset-storage zookeeper": "pass --topic",
        "groups lag unknown --topic orders": "--offset-storage",
        "groups delete-offsets other orders": "Kafka 2.4 or later",
        "groups describe unknown": "pass --zookeeper",
        "groups delete other": "Kafka 1.1 or later",
        "configs unset topic orders retention.ms": "Kafka 2.3 or later",
        "transactions describe other": "Kafka 3.0 or later",
    }
    if old.version != "0.10.2.2":
        expected["groups lag other"] = "Kafka 0.10.2 or later; pass --topic"
        expected["groups reset other --to end"] = "Kafka 0.10.2 or later; pass --topic"
        expected["topics create new"] = "run `kafka-topics.sh --zookeeper HOSTS --create"
    else:
        expected["topics create new --partitions 1"] = "pass both --partitions and --replication-factor"
        assert kiel_cli(old, *"topics create new --partitions 1 --replication-factor 1 --dry-run".split())[0] == 0
    for command, text in expected.items():
        status, _, err = kiel_cli(old, *command.split())
        assert status == 1 and text in err, command


def test_lookups_create_no_topic(old, kiel_cli):
    async def look_up():
        async with kiel.Admin(old.bootstrap) as admin:
            with pytest.raises(kiel.UnknownTopicError):
                await admin.offsets_for_times({"typo": {0: 0}})

    asyncio.run(look_up())
    for command in "groups lag other --topic typo", "replay dlq.other.typo --dry-run":
        assert "UNKNOWN_TOPIC" in kiel_cli(old, *command.split())[2]
    assert kiel_cli(old, "topics", "list")[1].split() == ["first", "orders"]
    assert kiel_cli(old, "topics", "list", "--internal")[1].split() == [OFFSETS_TOPIC, "first", "orders"]


def test_warning_about_offsets_in_zookeeper_leads_to_the_skipped_records(group, logbook):
    async def restart():
        await group.read("zookeeper", 4)
        async with group.member(auto_offset_reset="latest") as consumer:
            assert await consumer.consume("orders") == []
            await until(logbook.lines)
            assert consumer.offsets["orders"][0] == 10
        return await group.read("zookeeper", 6)

    assert asyncio.run(restart()) == [4, 5, 6, 7, 8, 9]
    (line,) = logbook.expect('offset_storage="zookeeper"')
    assert "skips 6 records" in line


@pytest.mark.parametrize("topics", [None, [OFFSETS_TOPIC], re.compile(OFFSETS_TOPIC)], ids=["call", "list", "pattern"])
def test_offsets_topic_is_read_if_named(group, topics):
    async def read():
        async with group.member(topics=topics, deserializer=bytes, auto_offset_reset="earliest") as consumer:
            return await until(lambda: consumer.consume_records(None if topics else OFFSETS_TOPIC))

    assert asyncio.run(read())[0].topic == OFFSETS_TOPIC


@pytest.mark.parametrize("is_listed", [False, True], ids=["new-group", "listed-by-earlier-release"])
def test_offsets_topic_is_not_read_otherwise(group, is_listed):
    async def read():
        if is_listed:
            async with group.member(topics=[OFFSETS_TOPIC], auto_offset_reset="earliest") as earlier:
                await earlier.wait_until_ready()
        async with group.member(deserializer=bytes, auto_offset_reset="earliest") as consumer:
            await consumer.wait_until_ready()
            records = await until(consumer.consume_records)
            records += await consumer.consume_records()
            assert (OFFSETS_TOPIC in consumer.allocation) == is_listed
            return {record.topic for record in records}

    assert asyncio.run(asyncio.wait_for(read(), 60)) == {"orders"}


def test_stopped_workers_can_be_reset_without_zookeeper(old, group, kiel_cli):
    async def commit():
        options = dict(partitions={"orders": [0]}, auto_offset_reset="latest")
        async with kiel.ManagedConsumer(old.bootstrap, group.name, **options) as worker:
            await worker.wait_until_ready()

    asyncio.run(commit())
    reset = ["groups", "reset", group.name, "--topic", "orders", "-p", "0", "--by", "-3", "--yes", "--json"]
    status, _, err = kiel_cli(old, *reset)
    assert status == 1 and "--workers-stopped" in err
    assert json.loads(kiel_cli(old, *reset, "--workers-stopped")[1]) == {"orders": {"0": 7}}


def test_list_shows_a_running_managed_consumer_despite_its_old_znodes(old, group):
    async def change_to_managed_consumer():
        await group.read("kafka", 4)
        member = kiel.ManagedConsumer(old.bootstrap, group.name, ["orders"])
        async with member, kiel.Admin(old.bootstrap, group.zk_hosts) as admin:
            await member.wait_until_ready()
            return (await admin.list_groups())[group.name]

    if old.version == "0.8.2.2":
        pytest.skip("Kafka 0.8.2 coordinates no groups")
    assert asyncio.run(change_to_managed_consumer()) == (group.name, "Stable", "classic")
