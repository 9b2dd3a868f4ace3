"""An Admin with real Kafkas, and beside Apache's own tools, which have to show the same."""

import datetime
import json
import re
import uuid

import pytest
from tornado import gen

import kiel
from kiel import Acl, Admin, Producer
from tests.support import commands, needs, process
from tests.support import kafka as kafka_servers
from tests.support.admin import wait_for_partitions
from tests.support.clients import grouped_member_of, member_of
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import failure, until

OLD = ("2.8.2", "1.1.1")
TOOLS = "org.apache.kafka.tools."
# The session of a member whose loop is held while one of them runs
HELD_MS = 60000


@gen.coroutine
def admin_of(servers, **options):
    admin = Admin(servers.bootstrap, **options)
    yield admin.connect()
    raise gen.Return(admin)


@gen.coroutine
def written(servers, topic, count, partition=None):
    producer = Producer(servers.bootstrap)
    yield producer.connect()
    yield [producer.produce(topic, number, partition=partition) for number in range(count)]
    yield producer.close()


def columns(text, *names):
    """The cells below these names, of a table as Apache's tools print it."""
    lines = [line.split() for line in text.decode("utf-8").splitlines() if line.strip()]
    head = next(index for index, line in enumerate(lines) if names[0] in line)
    places = [lines[head].index(name) for name in names]
    return [tuple(line[place] for place in places) for line in lines[head + 1 :]]


# -- Kafka 4.4, three brokers


@on_loop(timeout=90)
def test_topics_are_as_kafka_topics_shows_them(kafka_cluster):
    admin = yield admin_of(kafka_cluster)
    yield admin.create_topics("admin-a", assignment={0: [2, 1], 1: [3, 2]}, configs={"retention.ms": 7200000})
    yield admin.create_topics(["admin-b"], partitions=1, replication=3)
    yield admin.create_topics("admin-not", partitions=1, replication=1, validate_only=True)
    yield admin.create_partitions({"admin-a": 3}, {"admin-a": [[1, 3]]})
    # (Brokers hear of a topic one after the other.)
    ports = [kafka_cluster.port(broker_id) for broker_id in (1, 2, 3)]
    wait_for_partitions(ports, "admin-a", 3)
    wait_for_partitions(ports, "admin-b", 1)
    found = yield admin.describe_topics(["admin-a", "admin-b"])
    told = kafka_cluster.tool(TOOLS + "TopicCommand", ["--describe", "--topic", "admin-a"]).decode("utf-8")
    rows = re.findall(r"Partition: (\d+)\s+Leader: (\d+)\s+Replicas: ([\d,]+)\s+Isr: ([\d,]+)", told)
    assert re.search(r"TopicId: (\S+)", told).group(1) == found["admin-a"].id
    assert rows == [
        (str(number), str(each.leader), ",".join(map(str, each.replicas)), ",".join(map(str, each.isr)))
        for number, each in found["admin-a"].partitions.items()
    ]
    assert found["admin-b"].partitions[0].replicas and len(found["admin-b"].partitions[0].replicas) == 3
    names = yield admin.list_topics(internal=True)
    assert sorted(kafka_cluster.tool(TOOLS + "TopicCommand", ["--list"]).decode("utf-8").split()) == names
    assert "admin-not" not in names
    yield admin.delete_topics(["admin-a", "admin-b"])
    error = yield failure(admin.delete_topics("admin-a"))
    assert isinstance(error, kiel.UnknownTopicError)
    yield admin.close()


@on_loop(timeout=90)
def test_partitions_move_and_are_led_anew(kafka_cluster):
    kafka_cluster.place_topic("admin-moves", [[1, 2], [2, 3]])
    yield written(kafka_cluster, "admin-moves", 100)
    admin = yield admin_of(kafka_cluster)
    sizes = (yield admin.partition_sizes(["admin-moves"]))["admin-moves"]
    assert {number: sorted(each) for number, each in sizes.items()} == {0: [1, 2], 1: [2, 3]}
    told = json.loads(
        kafka_cluster.tool(TOOLS + "LogDirsCommand", ["--describe", "--topic-list", "admin-moves"]).splitlines()[-1]
    )
    assert sizes == {
        number: {
            broker["broker"]: partition["size"]
            for broker in told["brokers"]
            for directory in broker["logDirs"]
            for partition in directory["partitions"]
            if partition["partition"] == "admin-moves-%d" % number
        }
        for number in (0, 1)
    }
    yield admin.reassign_partitions({"admin-moves": {0: [3, 1]}})
    while (yield admin.reassignments()):
        yield gen.sleep(0.05)
    yield until_led(admin, "admin-moves", {0: [3, 1], 1: [2, 3]}, None)
    yield admin.elect_leaders({"admin-moves": [0, 1]})
    yield until_led(admin, "admin-moves", {0: [3, 1], 1: [2, 3]}, {0: 3, 1: 2})
    assert (yield admin.elect_leaders({"admin-moves": [0, 1]})) == {"admin-moves": {0: False, 1: False}}
    error = yield failure(admin.reassign_partitions({"admin-moves": {0: None, 1: None}}))
    assert {each.name for each in error.results.values()} == {"NO_REASSIGNMENT_IN_PROGRESS"}
    cluster = yield admin.describe_cluster()
    told = kafka_cluster.tool(TOOLS + "MetadataQuorumCommand", ["describe", "--status"]).decode("utf-8")
    assert sorted(cluster.brokers) == [1, 2, 3]
    assert str(cluster.controller) == re.search(r"LeaderId:\s+(\d+)", told).group(1)
    assert cluster.features["metadata.version"].level >= cluster.features["metadata.version"].least
    yield admin.close()


@gen.coroutine
def until_led(admin, topic, replicas, leaders):
    """Wait until the partitions have these replicas and (unless it is None) leaders."""
    while True:
        found = (yield admin.describe_topics(topic))[topic].partitions
        if {number: each.replicas for number, each in found.items()} == replicas:
            if leaders is None or {number: each.leader for number, each in found.items()} == leaders:
                return
        yield gen.sleep(0.05)


# -- Kafka 4.4, one broker


@on_loop(timeout=90)
def test_records_are_deleted_up_to_an_offset(kafka):
    kafka.create_topic("admin-records", partitions=2)
    yield written(kafka, "admin-records", 10, partition=0)
    yield written(kafka, "admin-records", 5, partition=1)
    admin = yield admin_of(kafka)
    assert (yield admin.delete_records({"admin-records": {0: 4, 1: None}})) == {"admin-records": {0: 4, 1: 5}}
    assert (yield admin.list_offsets("admin-records")) == {"admin-records": {0: (4, 10), 1: (5, 5)}}
    error = yield failure(admin.delete_records({"admin-records": {0: 100}}))
    assert isinstance(error, kiel.BrokerError) and error.name == "OFFSET_OUT_OF_RANGE"
    error = yield failure(admin.delete_records({"admin-records": {7: 1}}))
    assert isinstance(error, kiel.UnknownTopicError)
    yield admin.close()


@on_loop(timeout=90)
def test_settings_are_as_kafka_configs_shows_them(kafka):
    kafka.create_topic("admin-configs")
    admin = yield admin_of(kafka)
    yield admin.alter_configs(
        "topic", {"admin-configs": {"retention.ms": 60000, "cleanup.policy": ["compact", "delete"]}}
    )
    yield admin.alter_configs("broker", {1: {"log.cleaner.threads": 2}, "": {"log.retention.ms": 3600000}})
    found = yield admin.describe_configs("topic", "admin-configs")
    own = {name: each.value for name, each in found["admin-configs"].items() if each.source == "topic"}
    arguments = ["--describe", "--entity-type", "topics", "--entity-name", "admin-configs"]
    told = kafka.tool(TOOLS + "ConfigCommand", arguments).decode("utf-8")
    assert dict(re.findall(r"^\s+([\w.]+)=(\S+) sensitive=false", told, re.MULTILINE)) == own
    assert own == {"retention.ms": "60000", "cleanup.policy": "compact,delete"}
    assert found["admin-configs"]["segment.ms"].source in ("default", "server.properties")
    brokers = yield admin.describe_configs("broker", [1], ["log.cleaner.threads", "log.retention.ms", "node.id"])
    assert {name: (each.value, each.source) for name, each in brokers["1"].items()} == {
        "log.cleaner.threads": ("2", "broker"),
        "log.retention.ms": ("3600000", "all brokers"),
        "node.id": ("1", "server.properties"),
    }
    yield admin.alter_configs("broker", {1: {"log.cleaner.threads": None}, "": {"log.retention.ms": None}})
    yield admin.alter_configs("topic", {"admin-configs": {"retention.ms": None}})
    while True:
        # (The broker hears of it from the controller.)
        found = yield admin.describe_configs("topic", "admin-configs", ["retention.ms"])
        if found["admin-configs"]["retention.ms"].source != "topic":
            break
    error = yield failure(admin.alter_configs("topic", {"admin-configs": {"retention.ms": "soon"}}))
    assert isinstance(error, kiel.BrokerError) and error.name == "INVALID_CONFIG"
    yield admin.close()


@on_loop(timeout=90)
def test_groups_are_as_kafka_consumer_groups_shows_them(kafka):
    kafka.create_topic("admin-groups", partitions=2)
    yield written(kafka, "admin-groups", 10, partition=0)
    admin = yield admin_of(kafka)
    member = yield member_of(kafka, "admin-g", ["admin-groups"], session_timeout_ms=HELD_MS)
    count = 0
    while count < 10:
        count += len((yield member.consume("admin-groups", max_records=5)))
    yield member.commit_offsets({"admin-groups": {0: 7}})
    group = (yield admin.describe_groups("admin-g"))["admin-g"]
    assert (group.state, group.kind, group.coordinator) == ("Stable", "classic", 1)
    assert [each.partitions for each in group.members] == [{"admin-groups": [0, 1]}]
    assert (yield admin.list_groups())["admin-g"].state == "Stable"
    told = kafka.tool(TOOLS + "consumer.group.ConsumerGroupCommand", ["--describe", "--group", "admin-g"])
    lag = (yield admin.lag("admin-g"))["admin-groups"]
    rows = sorted(columns(told, "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID"))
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
    noon = datetime.datetime(2020, 1, 1, tzinfo=datetime.timezone.utc)
    for given, offset in (
        (dict(to=Admin.BEGINNING), 0), (dict(to=Admin.END), 10), (dict(to=4), 4), (dict(by=3), 7), (dict(by=-100), 0),
        (dict(to=1000), 10), (dict(to=noon), 0), (dict(to=datetime.timedelta(0)), 10),
    ):  # fmt: skip
        planned = yield admin.reset_offsets("admin-g", {"admin-groups": [0]}, dry_run=True, **given)
        assert planned == {"admin-groups": {0: offset}}
        assert (yield admin.reset_offsets("admin-g", {"admin-groups": [0]}, **given)) == planned
        assert (yield admin.committed("admin-g"))["admin-groups"][0] == offset
    yield admin.delete_offsets("admin-g", {"admin-groups": [0]})
    assert 0 not in (yield admin.committed("admin-g")).get("admin-groups", {})
    yield admin.delete_groups("admin-g")
    assert "admin-g" not in (yield admin.list_groups())
    error = yield failure(admin.describe_groups("admin-g"))
    assert isinstance(error, kiel.BrokerError) and error.name == "GROUP_ID_NOT_FOUND"
    yield admin.close()


@on_loop(timeout=90)
def test_groups_whose_broker_shares_out(kafka):
    """(KIP-848)"""
    confluent_kafka = pytest.importorskip("confluent_kafka")
    kafka.create_topic("admin-848", partitions=3)
    settings = {"bootstrap.servers": kafka.bootstrap[0], "group.id": "admin-848", "group.protocol": "consumer"}
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe(["admin-848"])
    admin = yield admin_of(kafka)
    try:
        yield until(lambda: consumer.poll(0.01) is None and len(consumer.assignment()) == 3, 30)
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
def test_members_can_be_removed(kafka):
    kafka.create_topic("admin-members")
    admin = yield admin_of(kafka)
    member = yield member_of(kafka, "admin-m", ["admin-members"], group_instance_id="one")
    yield member.consume("admin-members")
    yield member.close()
    # One with a name of its own is waited for.
    assert len((yield admin.describe_groups("admin-m"))["admin-m"].members) == 1
    error = yield failure(admin.remove_members("admin-m", "two"))
    assert isinstance(error, kiel.UsageError) and "no member two" in str(error)
    yield admin.remove_members("admin-m", "one")
    assert (yield admin.describe_groups("admin-m"))["admin-m"].members == []
    yield admin.close()


@on_loop(timeout=90)
def test_groups_of_grouped_consumers_are_seen_with_zookeeper(kafka, zookeeper):
    kafka.create_topic("admin-zk", partitions=2)
    yield written(kafka, "admin-zk", 3)
    member = yield grouped_member_of(kafka, zookeeper, "admin-zk-g", ["admin-zk"])
    count = 0
    while count < 3:
        count += len((yield member.consume("admin-zk")))
    yield member.commit_offsets()
    member.acknowledge()
    admin = yield admin_of(kafka, zk_hosts=zookeeper.address)
    assert (yield admin.list_groups())["admin-zk-g"] == ("admin-zk-g", "Stable", "zookeeper")
    group = (yield admin.describe_groups("admin-zk-g"))["admin-zk-g"]
    assert [(each.id, each.partitions) for each in group.members] == [(member.name, {"admin-zk": [0, 1]})]
    error = yield failure(admin.reset_offsets("admin-zk-g", "admin-zk", to=Admin.BEGINNING))
    assert isinstance(error, kiel.UsageError)
    yield member.close()
    blind = yield admin_of(kafka)
    error = yield failure(blind.reset_offsets("admin-zk-g", "admin-zk", to=Admin.BEGINNING))
    assert isinstance(error, kiel.UsageError) and "zk_hosts" in str(error)
    assert (yield admin.reset_offsets("admin-zk-g", "admin-zk", to=Admin.BEGINNING)) == {"admin-zk": {0: 0, 1: 0}}
    yield blind.close()
    yield admin.close()


# -- who may do what


@pytest.fixture(scope="module")
def guarded():
    """A Kafka that asks who may do what; who has no name may do everything."""
    needs.kafka()
    authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    config = {"authorizer.class.name": authorizer, "super.users": "User:ANONYMOUS"}
    with KafkaServers(config=config) as servers:
        yield servers


@on_loop(timeout=90)
def test_acls_are_as_kafka_acls_shows_them(guarded):
    admin = yield admin_of(guarded)
    made = [
        Acl("User:ann", "read", "topic", "orders"),
        Acl("User:ann", "read", "group", "billing-", pattern="prefixed"),
        Acl("User:bob", "all", "topic", "*", host="127.0.0.1", permission="deny"),
        Acl("User:bob", "describe", "cluster"),
    ]
    yield admin.create_acls(made)
    assert sorted((yield admin.list_acls())) == sorted(made)
    told = guarded.tool(TOOLS + "AclCommand", ["--list"]).decode("utf-8")
    found = re.findall(r"\(principal=(\S+), host=(\S+), operation=(\w+), permissionType=(\w+)\)", told)
    assert sorted(found) == sorted(
        (acl.principal, acl.host, acl.operation.upper(), acl.permission.upper()) for acl in made
    )
    assert (yield admin.list_acls(resource="group", name="billing-eu", pattern="match")) == made[1:2]
    assert (yield admin.delete_acls(principal="User:ann", resource="topic")) == made[:1]
    assert sorted((yield admin.delete_acls(permission="allow"))) == sorted([made[1], made[3]])
    assert (yield admin.list_acls()) == made[2:3]
    yield admin.close()


@on_loop(timeout=90)
def test_users_get_passwords(guarded):
    admin = yield admin_of(guarded)
    yield admin.set_scram_password("carl", "a long one", iterations=4096)
    yield admin.set_scram_password("carl", "another", "SCRAM-SHA-512")
    assert (yield admin.scram_users()) == {"carl": {"SCRAM-SHA-256": 4096, "SCRAM-SHA-512": 8192}}
    told = guarded.tool(TOOLS + "ConfigCommand", ["--describe", "--entity-type", "users"]).decode("utf-8")
    assert sorted(re.findall(r"(SCRAM-SHA-\d+)=iterations=(\d+)", told)) == [
        ("SCRAM-SHA-256", "4096"), ("SCRAM-SHA-512", "8192"),
    ]  # fmt: skip
    yield admin.delete_scram_password("carl", "SCRAM-SHA-512")
    assert (yield admin.scram_users("carl")) == {"carl": {"SCRAM-SHA-256": 4096}}
    error = yield failure(admin.delete_scram_password("dora"))
    assert isinstance(error, kiel.BrokerError) and error.name == "RESOURCE_NOT_FOUND"
    yield admin.close()


# -- the command line


def check_commands(cluster, run):
    """What each action of the commands that administer does, or what it says where that Kafka can't."""
    confluent_kafka = pytest.importorskip("confluent_kafka")

    def typed(line, told, needed="0"):
        """Run it: one line of what it prints is `told`, a pattern, where the Kafka is not older than `needed`."""
        status, out, said = run(line)
        if [int(each) for each in cluster.version.split(".")] < [int(each) for each in needed.split(".")]:
            assert (status, out) == (1, "") and "Kafka %s or later" % needed in said, (line, status, out, said)
        else:
            rows = [" ".join(row.split()) for row in out.splitlines()]
            assert status == 0 and any(re.fullmatch(told, row) for row in rows), (line, status, rows, said)

    typed("topics create typed --partitions 1 --replication 1", "typed: created")
    typed("topics add-partitions typed 2", "typed: partitions added")
    wait_for_partitions([int(cluster.bootstrap[0].split(":")[1])], "typed", 2)
    typed("topics list", "typed")
    typed("topics describe typed", "typed 1 1 1 1 -")
    commands.fill(cluster, "typed", [{"message": b"x"}] * 5)
    typed("topics delete-records typed --partition 0 --before 1 --yes", "typed 0 1")
    typed("topics offsets typed", "typed 0 1 5 4")

    typed("groups reset typists --topic typed --to end --yes", "typed 0 - 5")
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap[0], "group.id": "typists"})
    try:
        consumer.subscribe(["typed"])
        while len(consumer.assignment()) < 2:
            consumer.poll(0.1)
        typed("groups describe typists", r"typists Stable rdkafka-\S+ /127.0.0.1 typed:0,1")
        typed("groups remove-members typists --yes", "all members: removed")
    finally:
        consumer.close()
    # (Older ones list groups without their state.)
    typed("groups list", "typists %s classic" % ("-" if cluster.version == "1.1.1" else "Empty"))
    typed("groups reset typists --partition 0 --to 3 --yes", "typed 0 5 3")
    typed("groups lag typists", "typists typed 0 3 5 2")
    typed("groups delete typists --yes", "typists: deleted")

    typed("configs set topic typed retention.ms=60000", "retention.ms: set", "2.3")
    typed("configs unset topic typed retention.ms", "retention.ms: unset", "2.3")
    typed("configs describe topic typed --all", "cleanup.policy delete default")

    typed("cluster describe", r"1 127.0.0.1 \d+ - controller")
    typed("cluster elect typed", "0 of 2 partitions changed leader", "2.2")
    typed("cluster reassign typed:0=1 --yes", "typed:0=1: reassignment submitted", "2.4")
    typed("cluster reassignments", "TOPIC PARTITION REPLICAS ADDING REMOVING COPIED", "2.4")

    acl = r"User:ann read topic typed literal \* allow"
    typed("acls add --who User:ann --operation read --resource topic --name typed", acl)
    typed("acls list --who User:ann", acl)
    typed("acls remove --who User:ann --yes", acl)
    typed("acls remove --who User:ann --yes", "no ACLs match.*")

    typed("users set-password ann", "ann: password set", "2.7")
    typed("users list", "ann SCRAM-SHA-256 8192", "2.7")
    typed("users delete-password ann --yes", "ann: password deleted", "2.7")
    typed("topics delete typed --yes", "typed: deleted")


@pytest.fixture
def typist(monkeypatch, capsys, caplog):
    """Gives for a cluster the function that runs commands."""
    monkeypatch.setenv("KIEL_NEW_PASSWORD", "a long one")
    return lambda cluster: commands.typist(cluster, monkeypatch, capsys, caplog)


def test_commands_that_administer(guarded, typist):
    check_commands(guarded, typist(guarded))


# -- older Kafkas


AUTHORIZERS = {
    "2.8.2": "kafka.security.authorizer.AclAuthorizer",
    "1.1.1": "kafka.security.auth.SimpleAclAuthorizer",
}


def old_kafka(version, zookeeper):
    config = {"authorizer.class.name": AUTHORIZERS[version], "super.users": "User:ANONYMOUS"}
    return OldKafka(version, "%s/admin-%s" % (zookeeper.address, uuid.uuid4().hex), config)


@pytest.fixture(scope="module", params=OLD)
def shared_old(request, running_zookeeper):
    with old_kafka(request.param, running_zookeeper) as server:
        yield server


@pytest.fixture
def old(shared_old, running_zookeeper):
    """A test that is tried again gets one of its own, without what its first try has made."""
    if kafka_servers.running[1] == 1:
        yield shared_old
    else:
        with old_kafka(shared_old.version, running_zookeeper) as server:
            yield server


@pytest.mark.slow
@on_loop(timeout=120)
def test_topics_and_settings_of_an_older_kafka(old):
    admin = yield admin_of(old)
    yield admin.create_topics("t", partitions=2, replication=1, configs={"retention.ms": 60000})
    yield admin.create_partitions({"t": 3})
    wait_for_partitions([old.port], "t", 3)
    yield written(old, "t", 9, partition=0)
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
    told = process.run(command).decode("utf-8")
    found = (yield admin.describe_topics("t"))["t"].partitions
    assert re.findall(r"Partition: (\d+)\s+Leader: (\d+)\s+Replicas: (\d+)\s+Isr: (\d+)", told) == [
        (str(number), str(each.leader), "1", "1") for number, each in found.items()
    ]
    if old.version == "2.8.2":
        yield admin.alter_configs("topic", {"t": {"retention.ms": None}})
        yield admin.reassign_partitions({"t": {0: [1]}})
        while (yield admin.reassignments()):
            yield gen.sleep(0.05)
        assert (yield admin.elect_leaders({"t": [0]})) == {"t": {0: False}}
        yield admin.set_scram_password("carl", "a long one")
        assert (yield admin.scram_users()) == {"carl": {"SCRAM-SHA-256": 8192}}
        yield admin.delete_scram_password("carl")
        assert (yield admin.scram_users()) == {}
    else:
        for needed, call in (
            ("2.2", lambda: admin.elect_leaders({"t": [0]})),
            ("2.3", lambda: admin.alter_configs("topic", {"t": {"retention.ms": None}})),
            ("2.4", lambda: admin.create_topics("u")),
            ("2.4", lambda: admin.reassign_partitions({"t": {0: [1]}})),
            ("2.4", lambda: admin.reassignments()),
            ("2.7", lambda: admin.scram_users()),
            ("2.7", lambda: admin.set_scram_password("carl", "a long one")),
            ("2.7", lambda: admin.delete_scram_password("carl")),
        ):
            error = yield failure(call())
            assert isinstance(error, kiel.UnsupportedVersionError), error
            assert "Kafka %s or later" % needed in str(error)
    yield admin.delete_topics("t")
    yield admin.close()


@pytest.mark.slow
@on_loop(timeout=120)
def test_groups_of_an_older_kafka(old):
    admin = yield admin_of(old)
    yield admin.create_topics("of-groups", partitions=2, replication=1)
    wait_for_partitions([old.port], "of-groups", 2)
    yield written(old, "of-groups", 7, partition=0)
    member = yield member_of(old, "g", ["of-groups"], session_timeout_ms=HELD_MS)
    count = 0
    while count < 7:
        count += len((yield member.consume("of-groups")))
    yield member.commit_offsets({"of-groups": {0: 5}})
    group = (yield admin.describe_groups("g"))["g"]
    lag = (yield admin.lag("g"))["of-groups"]
    assert [each.partitions for each in group.members] == [{"of-groups": [0, 1]}] and lag[0] == (5, 7, 2)
    command = old.java("kafka.admin.ConsumerGroupCommand") + ["--bootstrap-server", old.bootstrap[0]]
    told = process.run(command + ["--describe", "--group", "g"])
    rows = columns(told, "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID")
    assert ("0", "5", "7", "2", group.members[0].id) in rows
    is_new = old.version == "2.8.2"
    yield admin.remove_members("g", group.members[0].id)
    yield member.close()
    assert (yield admin.reset_offsets("g", {"of-groups": [0]}, by=-4)) == {"of-groups": {0: 1}}
    assert (yield admin.lag("g"))["of-groups"][0] == (1, 7, 6)
    # (A group without offsets is gone.)
    yield admin.reset_offsets("g", {"of-groups": [1]}, to=Admin.END)
    if is_new:
        yield admin.delete_offsets("g", {"of-groups": [0]})
    else:
        error = yield failure(admin.delete_offsets("g", {"of-groups": [0]}))
        assert isinstance(error, kiel.UnsupportedVersionError) and "Kafka 2.4 or later" in str(error)
    assert (yield admin.committed("g")) == {"of-groups": {1: 0} if is_new else {0: 1, 1: 0}}
    yield admin.delete_groups("g")
    assert "g" not in (yield admin.list_groups())
    yield admin.close()


@pytest.mark.slow
@on_loop(timeout=120)
def test_acls_of_an_older_kafka(old):
    admin = yield admin_of(old)
    made = [Acl("User:ann", "read", "topic", "orders"), Acl("User:bob", "all", "group", "*", permission="deny")]
    yield admin.create_acls(made)
    assert sorted((yield admin.list_acls())) == sorted(made)
    assert (yield admin.list_acls(principal="User:ann")) == made[:1]
    prefixed = Acl("User:ann", "read", "topic", "orders", pattern="prefixed")
    if old.version == "2.8.2":
        yield admin.create_acls(prefixed)
        assert (yield admin.delete_acls(pattern="prefixed")) == [prefixed]
    else:
        error = yield failure(admin.create_acls(prefixed))
        assert isinstance(error, kiel.KielError) and "2.0" in str(error)
    assert sorted((yield admin.delete_acls(host="*"))) == sorted(made)
    yield admin.close()


@pytest.mark.slow
def test_commands_that_administer_an_older_kafka(old, typist):
    check_commands(old, typist(old))


@pytest.mark.slow
def test_the_command_line_with_an_older_kafka(old, tmpdir):
    def typed(line):
        """What a command prints; the second word may be an action."""
        command, *arguments = line.split()
        given = commands.line_of(old, command)
        if command in ("topics", "groups", "configs"):
            given.insert(4, arguments.pop(0))
        status, out, said = commands.run(tmpdir, given + arguments)
        assert status == 0, said
        return out.decode("utf-8")

    (tmpdir / "people.csv").write("id;name\n1;Ann\n2;Bob\n")
    created = typed("topics create people copies --partitions 2 --replication 1")
    assert created == "people: created\ncopies: created\n"
    wait_for_partitions([old.port], "copies", 2)
    typed("produce people %s --key id --header-line 1" % (tmpdir / "people.csv"))
    typed("copy people copies")
    records = [
        json.loads(line) for line in typed("consume copies --from beginning --until end --format json").splitlines()
    ]
    assert sorted((each["key"], json.loads(each["value"])) for each in records) == [
        ("1", {"id": "1", "name": "Ann"}), ("2", {"id": "2", "name": "Bob"}),
    ]  # fmt: skip
    assert len(typed("consume people --from beginning --until end --group readers").splitlines()) == 2
    assert sum(int(line.split()[-1]) for line in typed("groups lag readers").splitlines()[1:]) == 0
    assert "retention.ms" in typed("configs describe topic people --all")


# -- beside the consoles


def test_the_consoles_of_kafka_write_and_show_the_same(kafka, tmpdir):
    kafka.create_topic("admin-console")
    (tmpdir / "lines").write("one\ntwo words\n\u00fcber\n")
    lines = (tmpdir / "lines").read_binary()
    kafka.tool(TOOLS + "ConsoleProducer", ["--topic", "admin-console"], lines)
    status, _, said = commands.run(tmpdir, commands.line_of(kafka, "produce", "admin-console", tmpdir / "lines"))
    assert status == 0, said
    arguments = ["--topic", "admin-console", "--from-beginning", "--max-messages", "6"]
    told = kafka.tool(TOOLS + "consumer.ConsoleConsumer", arguments)
    line = commands.line_of(kafka, "consume", "admin-console", "--from", "beginning", "--until", "end")
    assert commands.run(tmpdir, line)[1] == told == lines * 2
