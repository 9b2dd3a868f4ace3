"""Admin against real Kafka brokers. Its results must match the output of Apache Kafka's own tools."""

import datetime
import json
import re
import time
import uuid

import pytest
from tornado import gen

import kiel
from kiel import Acl, Admin, Producer
from kiel.clients.admin import DEFAULT_ENTITY, QuotaEntity
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from tests.support import commands, process
from tests.support.admin import wait_for_partitions
from tests.support.admin_waits import until_response
from tests.support.clients import grouped_member_of, member_of
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.secured import ONLY_LATEST
from tests.support.waiting import block_until, failure, until
from tests.testing.wire import Wire

pytestmark = pytest.mark.slow

OLD_VERSIONS = (pytest.param("2.8.2", marks=pytest.mark.soak), "1.1.1")
TOOLS = "org.apache.kafka.tools."
# The session timeout of a member whose event loop is blocked while one of these tools runs
LONG_SESSION_MS = 60000
# Long enough to keep the records that other tests write with old timestamps
RETENTION_MS = str(10**13)


@gen.coroutine
def admin_of(servers, **options):
    admin = Admin(servers.bootstrap, **options)
    yield admin.connect()
    return admin


@gen.coroutine
def produce_records(servers, topic, count, partition=None):
    producer = Producer(servers.bootstrap)
    yield producer.connect()
    yield [producer.produce(topic, number, partition=partition) for number in range(count)]
    yield producer.close()


def columns(text, *names):
    """Return the named columns of a table printed by one of Apache Kafka's tools."""
    lines = [line.split() for line in text.decode("utf-8").splitlines() if line.strip()]
    head = next(index for index, line in enumerate(lines) if names[0] in line)
    indexes = [lines[head].index(name) for name in names]
    return [tuple(line[column] for column in indexes) for line in lines[head + 1 :]]


# -- Kafka 4.4, three brokers


@on_loop(timeout=110)
def test_created_topics_match_kafka_topics_tool(kafka_cluster):
    admin = yield admin_of(kafka_cluster)
    yield admin.create_topics("admin-a", assignment={0: [2, 1], 1: [3, 2]}, configs={"retention.ms": 7200000})
    yield admin.create_topics(["admin-b"], partitions=1, replication=3)
    yield admin.create_topics("admin-not", partitions=1, replication=1, validate_only=True)
    yield admin.create_partitions({"admin-a": 3}, {"admin-a": [[1, 3]]})
    # Topic metadata reaches the brokers at different times.
    ports = [kafka_cluster.port(broker_id) for broker_id in (1, 2, 3)]
    wait_for_partitions(ports, "admin-a", 3)
    wait_for_partitions(ports, "admin-b", 1)
    found = yield admin.describe_topics(["admin-a", "admin-b"])
    output = kafka_cluster.tool(TOOLS + "TopicCommand", ["--describe", "--topic", "admin-a"]).decode("utf-8")
    rows = re.findall(r"Partition: (\d+)\s+Leader: (\d+)\s+Replicas: ([\d,]+)\s+Isr: ([\d,]+)", output)
    assert re.search(r"TopicId: (\S+)", output).group(1) == found["admin-a"].id
    assert rows == [
        (str(number), str(each.leader), ",".join(map(str, each.replicas)), ",".join(map(str, each.isr)))
        for number, each in found["admin-a"].partitions.items()
    ]
    assert found["admin-b"].partitions[0].replicas and len(found["admin-b"].partitions[0].replicas) == 3
    names = yield admin.list_topics(internal=True)
    assert {"admin-a", "admin-b"} <= set(names) and "admin-not" not in names
    yield admin.delete_topics(["admin-a", "admin-b"])
    error = yield failure(admin.delete_topics("admin-a"))
    assert isinstance(error, kiel.UnknownTopicError)
    yield admin.close()


@on_loop(timeout=110)
def test_reassignment_and_preferred_leader_election_change_replicas_and_leader(kafka_cluster):
    kafka_cluster.place_topic("admin-moves", [[1, 2], [2, 3]])
    yield [produce_records(kafka_cluster, "admin-moves", 50, partition) for partition in (0, 1)]
    admin = yield admin_of(kafka_cluster)
    sizes = (yield admin.partition_sizes(["admin-moves"]))["admin-moves"]
    assert {number: sorted(each) for number, each in sizes.items()} == {0: [1, 2], 1: [2, 3]}
    output = json.loads(
        kafka_cluster.tool(TOOLS + "LogDirsCommand", ["--describe", "--topic-list", "admin-moves"]).splitlines()[-1]
    )
    assert sizes == {
        number: {
            broker["broker"]: partition["size"]
            for broker in output["brokers"]
            for directory in broker["logDirs"]
            for partition in directory["partitions"]
            if partition["partition"] == "admin-moves-%d" % number
        }
        for number in (0, 1)
    }
    yield admin.reassign_partitions({"admin-moves": {0: [3, 1]}})
    yield until_response(admin.reassignments, {})
    yield until_replicas_and_leaders(admin, "admin-moves", {0: [3, 1], 1: [2, 3]}, None)
    try:
        yield admin.elect_leaders()
    except kiel.AdminError as error:
        # Other tests' replicas may still be catching up.
        assert error.results["admin-moves", 1] in (True, False)
    yield until_replicas_and_leaders(admin, "admin-moves", {0: [3, 1], 1: [2, 3]}, {0: 3, 1: 2})
    assert (yield admin.elect_leaders({"admin-moves": [0, 1]})) == {"admin-moves": {0: False, 1: False}}
    error = yield failure(admin.reassign_partitions({"admin-moves": {0: None, 1: None}}))
    assert {each.name for each in error.results.values()} == {"NO_REASSIGNMENT_IN_PROGRESS"}
    cluster = yield admin.describe_cluster()
    output = kafka_cluster.tool(TOOLS + "MetadataQuorumCommand", ["describe", "--status"]).decode("utf-8")
    assert sorted(cluster.brokers) == [1, 2, 3]
    assert str(cluster.controller) == re.search(r"LeaderId:\s+(\d+)", output).group(1)
    assert cluster.features["metadata.version"].level >= cluster.features["metadata.version"].least
    yield admin.close()


@on_loop(timeout=110)
def test_throttled_reassignment_is_under_replicated(kafka_cluster):
    name = "admin-throttled"
    config = {"follower.replication.throttled.replicas": "*", "min.insync.replicas": 1}
    kafka_cluster.place_topic(name, [[1], [1]], config)
    admin = yield admin_of(kafka_cluster)
    producer = Producer(kafka_cluster.bootstrap)
    yield producer.connect()
    yield [producer.produce(name, "x" * 900000, partition=0) for _ in range(12)]
    yield producer.close()
    assert (yield admin.describe_topics(name, under_replicated=True)) == {}
    yield admin.alter_configs("broker", {2: {"follower.replication.throttled.rate": 1}})
    yield admin.reassign_partitions({name: {0: [1, 2]}})
    found = yield until_response(lambda: admin.describe_topics(under_replicated=True), lambda found: name in found)
    assert list(found[name].partitions) == [0]
    move = (yield admin.reassignments())[name][0]
    assert move.adding == [2] and 0 <= move.copied < 1
    yield admin.alter_configs("broker", {2: {"follower.replication.throttled.rate": None}})
    yield admin.delete_topics(name)
    yield admin.close()


def until_replicas_and_leaders(admin, topic, replicas, leaders):
    """Wait until the partitions have these replicas, and these leaders unless `leaders` is None."""

    def matches(topics):
        found = topics[topic].partitions
        if {number: each.replicas for number, each in found.items()} != replicas:
            return False
        return leaders is None or {number: each.leader for number, each in found.items()} == leaders

    return until(lambda: admin.describe_topics(topic), 120, accept=matches, interval=0.05)


# -- Kafka 4.4, one broker


def until_config(admin, kind, name, key, value):
    return until_response(
        lambda: admin.describe_configs(kind, name, key), lambda found: found[name][key].value == value
    )


@on_loop(timeout=90)
def test_admin_refreshes_metadata_after_topic_grows_or_is_recreated(kafka):
    name = "admin-stale"
    kafka.create_topic(name)
    admin = yield admin_of(kafka)
    assert (yield admin.list_offsets(name)) == {name: {0: (0, 0)}}
    for total in 2, 2, 1:
        yield admin.create_partitions({name: total}, exist_ok=True)
    assert (yield failure(admin.create_partitions({name: 2}))).name == "INVALID_PARTITIONS"
    wait_for_partitions([kafka.port(1)], name, 2)
    assert (yield admin.delete_records({name: {1: None}})) == {name: {1: 0}}
    kafka.delete_topic(name)
    kafka.create_topic(name)
    assert (yield admin.reset_offsets(name, name, to=Admin.END)) == {name: {0: 0}}
    yield admin.close()


@on_loop(timeout=90)
def test_offsets_are_looked_up_by_timestamp_set_and_restored(kafka):
    name = "admin-undo"
    kafka.create_topic(name, partitions=2)
    admin = yield admin_of(kafka)
    producer = Producer(kafka.bootstrap)
    yield producer.connect()
    yield [producer.produce(name, 0, partition=0, timestamp=10**12 + each) for each in (1000, 2000, 3000)]
    yield producer.close()
    assert (yield admin.offsets_at(name, 10**12 + 1500)) == {name: {0: (1, 10**12 + 2000), 1: None}}
    assert (yield admin.set_offsets(name, {name: {0: 2}})) == {name: {0: None}}
    previous = yield admin.set_offsets(name, {name: {0: 1, 1: 99}})
    assert (yield admin.set_offsets(name, previous)) == {name: {0: (1, "set by kiel"), 1: (99, "set by kiel")}}
    assert (yield admin.committed(name)) == {name: {0: 2}}

    error = yield failure(admin.reset_offsets(name, {name: [0, 7], "admin-missing": [0]}, to=Admin.END))
    assert isinstance(error, kiel.UsageError) and isinstance(error.results[name, 7], kiel.UsageError)
    assert isinstance(error.results["admin-missing"], kiel.UnknownTopicError) and error.results[name, 0] == 3
    assert (yield admin.committed(name)) == {name: {0: 3}}
    assert "__consumer_offsets" in (yield admin.elect_leaders())
    yield admin.close()


@on_loop(timeout=90)
def test_active_group_and_its_subscribed_offsets_cannot_be_deleted(kafka):
    busy = "admin-busy"
    idle = "admin-idle"
    for name in busy, idle:
        kafka.create_topic(name)
    admin = yield admin_of(kafka)
    for name in busy, idle:
        yield admin.reset_offsets(name, [busy, idle], to=0)
    member = yield member_of(kafka, busy, [busy], session_timeout_ms=LONG_SESSION_MS)
    yield until_response(lambda: admin.list_groups("STABLE"), lambda found: busy in found)
    assert {busy, idle}.intersection((yield admin.list_groups(["empty"]))) == {idle}
    error = yield failure(admin.delete_offsets(busy, {busy: [0], idle: [0]}))
    assert isinstance(error, kiel.UsageError) and error.results[idle, 0] is None
    assert (yield admin.committed(busy)) == {busy: {0: 0}}
    error = yield failure(admin.delete_groups([busy, idle]))
    assert isinstance(error, kiel.UsageError) and error.results[idle] is None
    assert {busy, idle}.intersection((yield admin.list_groups())) == {busy}
    yield member.close()
    yield admin.close()


@on_loop(timeout=90)
def test_quotas_are_set_filtered_and_removed(kafka):
    admin = yield admin_of(kafka)
    user = QuotaEntity("admin-quota")
    clients = QuotaEntity("admin-quota", DEFAULT_ENTITY)
    quotas = {user: {"producer_byte_rate": 1024}, clients: {"request_percentage": 12.5}}
    invalid = QuotaEntity(client_id="admin-quota")
    error = yield failure(admin.alter_quotas({**quotas, invalid: {"speed": 1}}))
    assert error.results[user] is None and error.results[invalid].name == "INVALID_REQUEST"
    yield until_response(lambda: admin.describe_quotas(user="admin-quota"), quotas)
    assert (yield admin.describe_quotas(*clients)) == {clients: quotas[clients]}
    yield admin.alter_quotas({entity: dict.fromkeys(names) for entity, names in quotas.items()})
    yield until_response(admin.describe_quotas, lambda found: not set(found) & set(quotas))
    yield admin.close()


@on_loop(timeout=90)
def test_open_transaction_is_listed_and_described(kafka):
    name = "admin-transaction"
    kafka.create_topic(name)

    async def scenario():
        async with Admin(kafka.bootstrap) as admin, Producer(kafka.bootstrap, transactional_id=name) as producer:
            async with producer.transaction():
                await producer.produce(name, 1)
                found = (await admin.describe_transactions(name))[name]
                assert (found.state, found.partitions, found.timeout_ms) == ("Ongoing", {name: [0]}, 60000)
                assert 0 < found.start_time_ms <= 1000 * time.time()
                listed = await admin.list_transactions("ongoing", found.producer_id)
                assert listed == {name: (name, "Ongoing", found.producer_id, 1)}
                assert name not in await admin.list_transactions(min_duration_ms=3600000)
            assert name not in await admin.list_transactions("Ongoing")
            error = await failure(admin.describe_transactions([name, "admin-none"]))
            assert error.results[name].id == name and error.results["admin-none"].name == "TRANSACTIONAL_ID_NOT_FOUND"

    yield scenario()


@on_loop(timeout=90)
def test_records_are_deleted_up_to_an_offset(kafka):
    kafka.create_topic("admin-records", partitions=2)
    yield produce_records(kafka, "admin-records", 10, partition=0)
    yield produce_records(kafka, "admin-records", 5, partition=1)
    admin = yield admin_of(kafka)
    assert (yield admin.delete_records({"admin-records": {0: 4, 1: None}})) == {"admin-records": {0: 4, 1: 5}}
    assert (yield admin.list_offsets("admin-records")) == {"admin-records": {0: (4, 10), 1: (5, 5)}}
    error = yield failure(admin.delete_records({"admin-records": {0: 100}}))
    assert isinstance(error, kiel.BrokerError) and error.name == "OFFSET_OUT_OF_RANGE"
    error = yield failure(admin.delete_records({"admin-records": {7: 1}}))
    assert isinstance(error, kiel.UnknownTopicError)
    yield admin.close()


@on_loop(timeout=90)
def test_altered_configs_match_kafka_configs_tool(kafka):
    kafka.create_topic("admin-configs")
    admin = yield admin_of(kafka)
    yield admin.alter_configs(
        "topic", {"admin-configs": {"retention.ms": 60000, "cleanup.policy": ["compact", "delete"]}}
    )
    yield admin.alter_configs("broker", {1: {"log.cleaner.backoff.ms": 20000}, "": {"log.retention.ms": RETENTION_MS}})
    yield until_config(admin, "broker", "1", "log.retention.ms", RETENTION_MS)
    yield until_config(admin, "broker", "1", "log.cleaner.backoff.ms", "20000")
    found = yield admin.describe_configs("topic", "admin-configs")
    own = {name: each.value for name, each in found["admin-configs"].items() if each.source == "topic"}
    arguments = ["--describe", "--entity-type", "topics", "--entity-name", "admin-configs"]
    output = kafka.tool(TOOLS + "ConfigCommand", arguments).decode("utf-8")
    assert dict(re.findall(r"^\s+([\w.]+)=(\S+) sensitive=false", output, re.MULTILINE)) == own
    assert own == {"retention.ms": "60000", "cleanup.policy": "compact,delete"}
    assert found["admin-configs"]["segment.ms"].source in ("default", "server.properties")
    brokers = yield admin.describe_configs("broker", [1], ["log.cleaner.backoff.ms", "log.retention.ms", "node.id"])
    assert {name: (each.value, each.source) for name, each in brokers["1"].items()} == {
        "log.cleaner.backoff.ms": ("20000", "broker"),
        "log.retention.ms": (RETENTION_MS, "all brokers"),
        "node.id": ("1", "server.properties"),
    }
    yield admin.alter_configs("broker", {1: {"log.cleaner.backoff.ms": None}, "": {"log.retention.ms": None}})
    yield admin.alter_configs("topic", {"admin-configs": {"retention.ms": None}})
    yield until_config(admin, "topic", "admin-configs", "retention.ms", "-1")
    for operation, expected in ("subtract", "delete"), ("append", "delete,compact"):
        yield admin.alter_configs("topic", {"admin-configs": {"cleanup.policy": "compact"}}, operation=operation)
        yield until_config(admin, "topic", "admin-configs", "cleanup.policy", expected)
    error = yield failure(admin.alter_configs("topic", {"admin-configs": {"retention.ms": "soon"}}))
    assert isinstance(error, kiel.BrokerError) and error.name == "INVALID_CONFIG"
    yield admin.close()


@on_loop(timeout=90)
def test_group_lag_matches_kafka_tool_and_inactive_group_is_reset_and_deleted(kafka):
    kafka.create_topic("admin-groups", partitions=2)
    yield produce_records(kafka, "admin-groups", 10, partition=0)
    admin = yield admin_of(kafka)
    member = yield member_of(kafka, "admin-g", ["admin-groups"], session_timeout_ms=LONG_SESSION_MS)
    count = 0
    while count < 10:
        count += len((yield member.consume("admin-groups", max_records=5)))
    yield member.commit_offsets({"admin-groups": {0: 7}})
    group = (yield admin.describe_groups("admin-g"))["admin-g"]
    assert (group.state, group.kind, group.coordinator) == ("Stable", "classic", 1)
    assert [each.partitions for each in group.members] == [{"admin-groups": [0, 1]}]
    assert (yield admin.list_groups())["admin-g"].state == "Stable"
    output = kafka.tool(TOOLS + "consumer.group.ConsumerGroupCommand", ["--describe", "--group", "admin-g"])
    lag = (yield admin.lag("admin-g"))["admin-groups"]
    rows = sorted(columns(output, "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID"))
    assert rows == [
        tuple("-" if each is None else str(each) for each in (number,) + lag[number] + (group.members[0].id,))
        for number in sorted(lag)
    ]
    assert lag[0] == (7, 10, 3)
    for call in (
        lambda: admin.reset_offsets("admin-g", "admin-groups", to=Admin.BEGINNING),
        lambda: admin.delete_groups("admin-g"),
        lambda: admin.delete_offsets("admin-g", {"admin-groups": [0]}),
    ):
        error = yield failure(call())
        assert isinstance(error, kiel.UsageError) and "active member" in str(error)
    yield member.close()
    past = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    for options, offset in (
        (dict(to=Admin.BEGINNING), 0),
        (dict(to=Admin.END), 10),
        (dict(to=4), 4),
        (dict(by=3), 7),
        (dict(by=-100), 0),
        (dict(to=1000), 10),
        (dict(to=past), 0),
        (dict(to=datetime.timedelta(0)), 10),
    ):
        planned = yield admin.reset_offsets("admin-g", {"admin-groups": [0]}, dry_run=True, **options)
        assert planned == {"admin-groups": {0: offset}}
        assert (yield admin.reset_offsets("admin-g", {"admin-groups": [0]}, **options)) == planned
        assert (yield admin.committed("admin-g"))["admin-groups"][0] == offset
    yield admin.delete_offsets("admin-g", {"admin-groups": [0]})
    assert 0 not in (yield admin.committed("admin-g")).get("admin-groups", {})
    yield admin.delete_groups("admin-g")
    assert "admin-g" not in (yield admin.list_groups())
    error = yield failure(admin.describe_groups("admin-g"))
    assert isinstance(error, kiel.BrokerError) and error.name == "GROUP_ID_NOT_FOUND"
    yield admin.close()


@on_loop(timeout=90)
def test_kip_848_group_is_listed_and_described(kafka):
    """With KIP-848, the broker computes the assignment."""
    confluent_kafka = pytest.importorskip("confluent_kafka")
    kafka.create_topic("admin-848", partitions=3)
    settings = {"bootstrap.servers": kafka.bootstrap[0], "group.id": "admin-848", "group.protocol": "consumer"}
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe(["admin-848"])
    admin = yield admin_of(kafka)
    try:
        yield until(lambda: consumer.poll(0.01) is None and len(consumer.assignment()) == 3)
        yield until_response(lambda: admin.list_groups("Stable"), lambda found: "admin-848" in found)
        group = (yield admin.describe_groups("admin-848"))["admin-848"]
        assert (group.state, group.kind) == ("Stable", "consumer")
        assert [each.partitions for each in group.members] == [{"admin-848": [0, 1, 2]}]
        assert (yield admin.list_groups())["admin-848"].kind == "consumer"
        error = yield failure(admin.reset_offsets("admin-848", "admin-848", to=Admin.END))
        assert isinstance(error, kiel.UsageError)
    finally:
        consumer.close()
    yield admin.close()


@on_loop(timeout=90)
def test_static_member_is_removed_by_instance_id(kafka):
    kafka.create_topic("admin-members")
    admin = yield admin_of(kafka)
    member = yield member_of(
        kafka, "admin-m", ["admin-members"], group_instance_id="one", session_timeout_ms=LONG_SESSION_MS
    )
    yield until_response(lambda: admin.list_groups("Stable"), lambda found: "admin-m" in found)
    yield member.close()
    # A static member stays in the group after it closes.
    assert len((yield admin.describe_groups("admin-m"))["admin-m"].members) == 1
    error = yield failure(admin.remove_members("admin-m", "two"))
    assert isinstance(error, kiel.UsageError) and "no member two" in str(error)
    yield admin.remove_members("admin-m", "one")
    assert (yield admin.describe_groups("admin-m"))["admin-m"].members == []
    yield admin.close()


@on_loop(timeout=90)
def test_zookeeper_group_is_listed_and_described_with_zk_hosts(kafka, zookeeper):
    kafka.create_topic("admin-zk", partitions=2)
    yield produce_records(kafka, "admin-zk", 3)
    member = yield grouped_member_of(kafka, zookeeper, "admin-zk-g", ["admin-zk"])
    count = 0
    while count < 3:
        count += len((yield member.consume("admin-zk")))
    member.acknowledge()
    yield member.commit_offsets()
    admin = yield admin_of(kafka, zk_hosts=zookeeper.address)
    assert (yield admin.list_groups())["admin-zk-g"] == ("admin-zk-g", "Stable", "zookeeper")
    group = (yield admin.describe_groups("admin-zk-g"))["admin-zk-g"]
    assert [(each.id, each.partitions) for each in group.members] == [(member.name, {"admin-zk": [0, 1]})]
    error = yield failure(admin.reset_offsets("admin-zk-g", "admin-zk", to=Admin.BEGINNING))
    assert isinstance(error, kiel.UsageError)
    yield member.close()
    admin_without_zk = yield admin_of(kafka)
    error = yield failure(admin_without_zk.reset_offsets("admin-zk-g", "admin-zk", to=Admin.BEGINNING))
    assert isinstance(error, kiel.UsageError) and "zk_hosts" in str(error)
    assert (yield admin.reset_offsets("admin-zk-g", "admin-zk", to=Admin.BEGINNING)) == {"admin-zk": {0: 0, 1: 0}}
    yield admin_without_zk.close()
    yield admin.close()


# -- ACLs and users


@ONLY_LATEST
@on_loop(timeout=90)
def test_created_acls_match_kafka_acls_tool_and_are_deleted_by_filter(secured_kafka):
    admin = yield admin_of(secured_kafka)
    acls = [
        Acl("User:ann", "read", "topic", "orders"),
        Acl("User:ann", "read", "group", "billing-", pattern="prefixed"),
        Acl("User:bob", "all", "topic", "*", host="127.0.0.1", permission="deny"),
        Acl("User:bob", "describe", "cluster"),
    ]
    yield admin.create_acls(acls)
    listed = yield until_response(lambda: admin.list_acls(resource="any"), set(acls).issubset)
    output = secured_kafka.tool(TOOLS + "AclCommand", ["--list"]).decode("utf-8")
    found = re.findall(r"\(principal=(\S+), host=(\S+), operation=(\w+), permissionType=(\w+)\)", output)
    assert sorted(found) == sorted(
        (acl.principal, acl.host, acl.operation.upper().replace("-", "_"), acl.permission.upper()) for acl in listed
    )
    assert (yield admin.list_acls(resource="group", name="billing-eu", pattern="match")) == acls[1:2]
    assert (yield admin.delete_acls(principal="User:ann", resource="topic")) == acls[:1]
    assert (yield admin.delete_acls("User:bob", permission="allow")) == acls[3:]
    for acl in acls[1:3]:
        assert (yield admin.delete_acls(*acl)) == [acl]
    yield until_response(admin.list_acls, set(acls).isdisjoint)
    yield admin.close()


@ONLY_LATEST
@on_loop(timeout=90)
def test_scram_passwords_are_set_listed_and_deleted(secured_kafka):
    admin = yield admin_of(secured_kafka)
    yield admin.set_scram_password("carl", "a long one", iterations=4096)
    yield admin.set_scram_password("carl", "another", "SCRAM-SHA-512")
    expected = {"SCRAM-SHA-256": 4096, "SCRAM-SHA-512": 8192}
    yield until_response(admin.scram_users, lambda found: found.get("carl") == expected)
    output = secured_kafka.tool(TOOLS + "ConfigCommand", ["--describe", "--user", "carl"]).decode("utf-8")
    assert sorted(re.findall(r"(SCRAM-SHA-\d+)=iterations=(\d+)", output)) == [
        ("SCRAM-SHA-256", "4096"),
        ("SCRAM-SHA-512", "8192"),
    ]
    yield admin.delete_scram_password("carl", "SCRAM-SHA-512")
    yield until_response(lambda: admin.scram_users(["carl", "carl"]), {"carl": {"SCRAM-SHA-256": 4096}})
    error = yield failure(admin.delete_scram_password("dora"))
    assert isinstance(error, kiel.BrokerError) and error.name == "RESOURCE_NOT_FOUND"
    yield admin.close()


# -- the command line


def check_commands(cluster, run):
    """Check the output of each admin command, or its error message if the Kafka version is too old."""
    confluent_kafka = pytest.importorskip("confluent_kafka")

    def check(line, output, min_version="0"):
        """Run a command. One output line must match the pattern `output`, unless Kafka is older than `min_version`."""
        status, out, stderr = run(line)
        if [int(each) for each in cluster.version.split(".")] < [int(each) for each in min_version.split(".")]:
            assert (status, out) == (1, "") and "Kafka %s or later" % min_version in stderr, (line, status, out, stderr)
        else:
            rows = [" ".join(row.split()) for row in out.splitlines()]
            assert status == 0 and any(re.fullmatch(output, row) for row in rows), (line, status, rows, stderr)

    def expect_output(query, text, is_present=True):
        """Brokers apply a change after the controller has acknowledged it."""
        block_until(lambda: run(query)[1], accept=lambda output: (text in output) == is_present)

    check("topics create typed --partitions 1 --replication-factor 1", "typed: created")
    check("topics add-partitions typed 2 --yes", "typed: partitions added")
    wait_for_partitions([int(cluster.bootstrap[0].split(":")[1])], "typed", 2)
    check("topics list", "typed")
    check("topics describe typed", "typed 1 1 1 1 -")
    commands.produce_raw_records(cluster, "typed", [{"message": b"x"}] * 5)
    check("topics delete-records typed --partition 0 --before 1 --yes", "typed 0 1")
    check("topics offsets typed", "typed 0 1 5 4")

    check("groups reset typists --topic typed --to end --yes", "typed 0 - 5")
    # Without heartbeats, the member does not notice its removal and rejoin.
    long_timeouts = {"session.timeout.ms": 120000, "heartbeat.interval.ms": 100000}
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": cluster.bootstrap[0], "group.id": "typists", **long_timeouts}
    )
    try:
        consumer.subscribe(["typed"])
        while len(consumer.assignment()) < 2:
            consumer.poll(0.1)
        check("groups describe typists", r"typists Stable rdkafka-\S+ /127.0.0.1 typed:0,1")
        check("groups remove-members typists --yes", "all members: removed")
    finally:
        consumer.close()
    # Older brokers list groups without their state.
    check("groups list", "typists %s classic" % ("-" if cluster.version == "1.1.1" else "Empty"))
    check("groups reset typists --partition 0 --to 3 --yes", "typed 0 5 3")
    check("groups lag typists", r"typists typed 0 3 5 2 \S+s -")
    check("groups delete typists --yes", "typists: deleted")

    check("configs set topic typed retention.ms=60000 --yes", "retention.ms: set", "2.3")
    expect_output("configs describe topic typed", "60000", cluster.version != "1.1.1")
    check("configs unset topic typed retention.ms --yes", "retention.ms: unset", "2.3")
    check("configs describe topic typed --all", "cleanup.policy delete default")

    check("cluster describe", r"1 127.0.0.1 \d+ - controller")
    check("cluster elect typed", "0 of 2 partitions changed leader", "2.2")
    check("cluster reassign typed:0=1 --yes", "typed:0=1: reassignment submitted", "2.4")
    check("cluster reassignments", "TOPIC PARTITION REPLICAS ADDING REMOVING COPIED", "2.4")

    acl = r"User:ann read topic typed literal \* allow"
    check("acls add --principal User:ann --operation read --resource topic --name typed", acl)
    expect_output("acls list", "User:ann")
    check("acls list --principal User:ann", acl)
    check("acls remove --principal User:ann --yes", acl)
    expect_output("acls list", "User:ann", False)
    check("acls remove --principal User:ann --yes", "no ACLs match.*")

    check("users set-password ann", "ann: password set", "2.7")
    expect_output("users list", "ann", cluster.version != "1.1.1")
    check("users list", "ann SCRAM-SHA-256 8192", "2.7")
    check("users delete-password ann --yes", "ann: password deleted", "2.7")
    check("topics delete typed --yes", "typed: deleted")


@pytest.fixture
def command_runner(monkeypatch, capsys, caplog):
    """A function that takes a cluster and returns a function that runs commands against it."""
    monkeypatch.setenv("KIEL_NEW_PASSWORD", "a long one")
    return lambda cluster: commands.in_process_runner(cluster, monkeypatch, capsys, caplog)


@ONLY_LATEST
def test_admin_commands_succeed_on_latest_kafka(secured_kafka, command_runner):
    check_commands(secured_kafka, command_runner(secured_kafka))


# -- older Kafka versions


AUTHORIZERS = {
    "2.8.2": "kafka.security.authorizer.AclAuthorizer",
    "1.1.1": "kafka.security.auth.SimpleAclAuthorizer",
}


def old_kafka(version, zookeeper):
    config = {"authorizer.class.name": AUTHORIZERS[version], "super.users": "User:ANONYMOUS"}
    return OldKafka(version, "%s/admin-%s" % (zookeeper.address, uuid.uuid4().hex), config)


@pytest.fixture(scope="module", params=OLD_VERSIONS)
def old(request, running_zookeeper):
    with old_kafka(request.param, running_zookeeper) as server:
        yield server


@on_loop(timeout=120)
def test_admin_calls_succeed_or_name_required_version_on_older_kafka(old):
    admin = yield admin_of(old)
    yield admin.create_topics("t", partitions=2, replication=1, configs={"retention.ms": 60000})
    yield admin.create_partitions({"t": 3})
    wait_for_partitions([old.port], "t", 3)
    yield produce_records(old, "t", 9, partition=0)
    assert (yield admin.delete_records({"t": {0: 2}})) == {"t": {0: 2}}
    assert (yield admin.list_offsets("t")) == {"t": {0: (2, 9), 1: (0, 0), 2: (0, 0)}}
    assert "t" in (yield admin.list_topics())
    configs = (yield admin.describe_configs("topic", "t"))["t"]
    assert (configs["retention.ms"].value, configs["retention.ms"].source) == ("60000", "topic")
    assert configs["cleanup.policy"].source == "default"
    assert (yield admin.partition_sizes("t"))["t"][0][1] > 0
    cluster = yield admin.describe_cluster()
    assert (cluster.controller, sorted(cluster.brokers)) == (1, [1])
    command = old.java("kafka.admin.TopicCommand") + ["--describe", "--topic", "t"]
    is_new = old.version == "2.8.2"
    command += ["--bootstrap-server", old.bootstrap[0]] if is_new else ["--zookeeper", old.zookeeper]
    output = process.run(command).decode("utf-8")
    found = (yield admin.describe_topics("t"))["t"].partitions
    assert re.findall(r"Partition: (\d+)\s+Leader: (\d+)\s+Replicas: (\d+)\s+Isr: (\d+)", output) == [
        (str(number), str(each.leader), "1", "1") for number, each in found.items()
    ]
    if old.version == "2.8.2":
        yield admin.alter_configs("topic", {"t": {"retention.ms": None}})
        yield admin.reassign_partitions({"t": {0: [1]}})
        yield until(admin.reassignments, 120, accept=lambda ongoing: not ongoing, interval=0.05)
        assert (yield admin.elect_leaders({"t": [0]})) == {"t": {0: False}}
        yield admin.set_scram_password("carl", "a long one")
        assert (yield admin.scram_users()) == {"carl": {"SCRAM-SHA-256": 8192}}
        yield admin.delete_scram_password("carl")
        assert (yield admin.scram_users()) == {}
    else:
        for min_version, call in (
            ("2.2", lambda: admin.elect_leaders({"t": [0]})),
            ("2.3", lambda: admin.alter_configs("topic", {"t": {"retention.ms": None}})),
            ("2.4", lambda: admin.create_topics("u")),
            ("2.4", lambda: admin.reassign_partitions({"t": {0: [1]}})),
            ("2.4", lambda: admin.reassignments()),
            ("2.6", lambda: admin.describe_quotas()),
            ("3.0", lambda: admin.list_transactions()),
            ("2.7", lambda: admin.scram_users()),
            ("2.7", lambda: admin.set_scram_password("carl", "a long one")),
            ("2.7", lambda: admin.delete_scram_password("carl")),
        ):
            error = yield failure(call())
            assert isinstance(error, kiel.UnsupportedVersionError), error
            assert "Kafka %s or later" % min_version in str(error)
    yield admin.delete_topics("t")
    yield admin.close()


@on_loop(timeout=120)
def test_groups_are_described_reset_and_deleted_on_older_kafka(old):
    admin = yield admin_of(old)
    yield admin.create_topics("of-groups", partitions=2, replication=1)
    wait_for_partitions([old.port], "of-groups", 2)
    yield produce_records(old, "of-groups", 7, partition=0)
    member = yield member_of(old, "g", ["of-groups"], session_timeout_ms=LONG_SESSION_MS)
    count = 0
    while count < 7:
        count += len((yield member.consume("of-groups")))
    yield member.commit_offsets({"of-groups": {0: 5}})
    group = (yield admin.describe_groups("g"))["g"]
    lag = (yield admin.lag("g"))["of-groups"]
    assert [each.partitions for each in group.members] == [{"of-groups": [0, 1]}] and lag[0] == (5, 7, 2)
    command = old.java("kafka.admin.ConsumerGroupCommand") + ["--bootstrap-server", old.bootstrap[0]]
    output = process.run(command + ["--describe", "--group", "g"])
    rows = columns(output, "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID")
    assert ("0", "5", "7", "2", group.members[0].id) in rows
    is_new = old.version == "2.8.2"
    yield member.close()
    assert (yield admin.reset_offsets("g", {"of-groups": [0]}, by=-4)) == {"of-groups": {0: 1}}
    assert (yield admin.lag("g"))["of-groups"][0] == (1, 7, 6)
    # Kafka deletes a group that has no offsets, so commit one for another partition.
    yield admin.reset_offsets("g", {"of-groups": [1]}, to=Admin.END)
    if is_new:
        yield admin.delete_offsets("g", {"of-groups": [0]})
    else:
        error = yield failure(admin.delete_offsets("g", {"of-groups": [0]}))
        assert isinstance(error, kiel.UnsupportedVersionError) and "Kafka 2.4 or later" in str(error)
    assert (yield admin.committed("g")) == {"of-groups": {1: 0} if is_new else {0: 1, 1: 0}}
    yield admin.delete_groups("g")
    assert "g" not in (yield admin.list_groups())

    # This member sends no heartbeats, so it cannot notice its removal and rejoin.
    protocols = [JoinGroupRequestProtocol(name="any", metadata=b"")]
    request = JoinGroupRequest(
        group_id="g", session_timeout_ms=LONG_SESSION_MS, protocol_type="other", protocols=protocols
    )
    with Wire(old.bootstrap[0]) as wire:
        yield admin.remove_members("g", wire.ask(request, 0).member_id)
    assert (yield admin.describe_groups("g"))["g"].members == []
    yield admin.close()


@on_loop(timeout=120)
def test_acls_are_created_listed_and_deleted_on_older_kafka(old):
    admin = yield admin_of(old)
    acls = [Acl("User:ann", "read", "topic", "orders"), Acl("User:bob", "all", "group", "*", permission="deny")]
    yield admin.create_acls(acls)
    yield until_response(admin.list_acls, lambda found: sorted(found) == sorted(acls))
    assert (yield admin.list_acls(principal="User:ann")) == acls[:1]
    prefixed = Acl("User:ann", "read", "topic", "orders", pattern="prefixed")
    if old.version == "2.8.2":
        yield admin.create_acls(prefixed)
        assert (yield admin.delete_acls(pattern="prefixed")) == [prefixed]
    else:
        error = yield failure(admin.create_acls(prefixed))
        assert isinstance(error, kiel.KielError) and "2.0" in str(error)
    assert sorted((yield admin.delete_acls(host="*"))) == sorted(acls)
    yield admin.close()


def test_admin_commands_succeed_or_name_required_version_on_older_kafka(old, command_runner):
    check_commands(old, command_runner(old))


@pytest.mark.soak
def test_cli_produces_copies_and_consumes_on_older_kafka(old, tmpdir):
    def run(line):
        """Run a command and return its output. The second word may be a subcommand."""
        command, *arguments = line.split()
        argv = commands.command_line(old, command)
        if command in ("topics", "groups", "configs"):
            argv.insert(4, arguments.pop(0))
        status, out, stderr = commands.run(tmpdir, argv + arguments)
        assert status == 0, stderr
        return out.decode("utf-8")

    (tmpdir / "people.csv").write("id;name\n1;Ann\n2;Bob\n")
    created = run("topics create people copies --partitions 2 --replication-factor 1")
    assert created == "people: created\ncopies: created\n"
    wait_for_partitions([old.port], "copies", 2)
    run("produce people %s --key id --header-line 1" % (tmpdir / "people.csv"))
    run("copy people copies")
    records = [
        json.loads(line) for line in run("consume copies --from beginning --until end --format json").splitlines()
    ]
    assert sorted((each["key"], json.loads(each["value"])) for each in records) == [
        ("1", {"id": "1", "name": "Ann"}),
        ("2", {"id": "2", "name": "Bob"}),
    ]
    assert len(run("consume people --from beginning --until end --group readers").splitlines()) == 2
    assert sum(int(line.split()[5]) for line in run("groups lag readers").splitlines()[1:]) == 0
    assert "retention.ms" in run("configs describe topic people --all")


# -- comparison with Kafka's console producer and consumer


@pytest.mark.release
def test_cli_matches_kafka_console_producer_and_consumer(kafka, tmpdir):
    kafka.create_topic("admin-console")
    (tmpdir / "lines").write("one\ntwo words\n\u00fcber\n")
    lines = (tmpdir / "lines").read_binary()
    kafka.tool(TOOLS + "ConsoleProducer", ["--topic", "admin-console"], lines)
    status, _, stderr = commands.run(tmpdir, commands.command_line(kafka, "produce", "admin-console", tmpdir / "lines"))
    assert status == 0, stderr
    arguments = ["--topic", "admin-console", "--from-beginning", "--max-messages", "6"]
    output = kafka.tool(TOOLS + "consumer.ConsoleConsumer", arguments)
    line = commands.command_line(kafka, "consume", "admin-console", "--from", "beginning", "--until", "end")
    assert commands.run(tmpdir, line)[1] == output == lines * 2
