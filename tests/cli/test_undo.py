"""Commands that change a cluster show the state before and after, and their printed undo commands restore it."""

import json
import shlex

import pytest

from kiel.cli.commands import changes
from kiel.exc import AdminError, DeadlineError, UsageError
from tests.support.commands import printed_commands, produce_raw_records
from tests.support.embedded import embedded_cluster
from tests.support.waiting import block_until

pytestmark = pytest.mark.slow

PROMPTING = {"delete", "delete-password", "reassign", "reset"}


class Shell:
    def __init__(self, cluster, kiel_cli):
        self.cluster = cluster
        self._kiel_cli = kiel_cli

    def __call__(self, line):
        return self._kiel_cli(self.cluster, *shlex.split(line))

    def state(self, line):
        return json.loads(self(line + " --json")[1] or "null")

    def run_printed(self, err, purpose="To undo"):
        commands = printed_commands(err, purpose)
        assert commands
        for words in commands:
            flags = ["--yes"] if words[0] == "configs" or words[1] in PROMPTING else []
            assert self._kiel_cli(self.cluster, *words[:2], *flags, *words[2:])[0] == 0

    def check_undo(self, line, state):
        """Run a change and its undo commands, and return the change's stderr. `state` returns what it changes."""
        before = state()
        status, _, err = self(line)
        assert status == 0, err
        block_until(lambda: state() != before, interval=0.2)
        self.run_printed(err)
        block_until(lambda: state() == before, interval=0.2)
        return err


@pytest.fixture
def real(kafka, kiel_cli):
    return Shell(kafka, kiel_cli)


@pytest.fixture
def embedded(kiel_cli):
    with embedded_cluster(brokers=3) as cluster:
        shell = Shell(cluster, kiel_cli)
        create = "topics create orders --partitions 2 --replication-factor 3 --config min.insync.replicas=2"
        assert shell(create)[0] == 0
        assert shell("cluster reassign orders:0=1,2,3 orders:1=1,2,3 --yes")[0] == 0
        yield shell


def replicas(shell, topic="orders"):
    return [each["replicas"] for each in shell.state("topics describe " + topic)[topic]["partitions"].values()]


@pytest.mark.embedded
@pytest.mark.parametrize(
    "ids, warnings",
    [
        ("2", ["replication factor of orders[0] from 3 to 1", "fewer replicas than min.insync.replicas=2"]),
        ("2,1", ["replication factor of orders[0] from 3 to 2", "only as many replicas as min.insync.replicas=2"]),
        ("3,1,2", []),
    ],
)
def test_reassign_warns_before_the_prompt_and_can_be_undone(embedded, ids, warnings):
    line = "cluster reassign orders:0=%s orders:1=1,2,3" % ids
    status, out, err = embedded(line)
    assert (status, out, replicas(embedded)) == (1, "", [[1, 2, 3]] * 2)
    assert "orders[0], replicas: 1,2,3 -> %s\norders[1], replicas: 1,2,3 (unchanged)\n" % ids in err
    assert err.count("warning:") == len(warnings) and all(each in err for each in warnings)
    embedded.check_undo(line + " --yes", lambda: replicas(embedded))


@pytest.mark.embedded
def test_reassign_refuses_two_lists_for_one_partition(embedded):
    status, _, err = embedded("cluster reassign orders:0=1 orders:0=2 --yes")
    assert status == 1 and "two replica lists" in err and replicas(embedded)[0] == [1, 2, 3]


@pytest.mark.embedded
def test_change_proceeds_without_permission_to_read_the_state(embedded):
    embedded.cluster.push_errors("describe_configs", ["TOPIC_AUTHORIZATION_FAILED"])
    status, out, err = embedded("cluster reassign orders:0=2 --yes --json")
    assert (status, json.loads(out)) == (0, {"begun": ["orders:0=2"]})
    assert "cannot show min.insync.replicas of orders" in err and "from 3 to 1" in err and printed_commands(err)


@pytest.mark.embedded
@pytest.mark.parametrize(
    "line, api, error",
    [
        ("groups reset billing --offsets orders:0=none", "offset_delete", "GROUP_AUTHORIZATION_FAILED"),
        ("groups delete-offsets billing orders", "offset_delete", "GROUP_AUTHORIZATION_FAILED"),
        ("groups delete billing", "delete_groups", "NON_EMPTY_GROUP"),
        ("cluster reassign orders:0=2,1,3", "alter_partition_reassignments", "CLUSTER_AUTHORIZATION_FAILED"),
        ("topics delete orders", "delete_topics", "TOPIC_AUTHORIZATION_FAILED"),
    ],
)
def test_undo_is_printed_for_an_uncertain_change_but_not_for_a_refused_one(embedded, line, api, error):
    assert embedded("groups reset billing --offsets orders:0=0 --yes")[0] == 0
    embedded.cluster.push_errors(api, [error])
    status, _, err = embedded(line + " --yes")
    assert status == 1 and not printed_commands(err, "To ")
    embedded.cluster.push_errors(api, [embedded.cluster.DISCONNECT])
    status, _, err = embedded(line + " --yes")
    assert status == 1 and printed_commands(err, "To ")


@pytest.mark.parametrize("is_retried, expected", [(True, [["late", "done"]]), (False, [["done"]])])
def test_retried_change_that_times_out_may_have_been_applied(is_retried, expected):
    results = {"late": DeadlineError("timed out"), "refused": UsageError("refused"), "done": None}
    reports = []
    with pytest.raises(AdminError), changes.reported_each(results, reports.append, is_retried):
        raise AdminError(results)
    assert reports == expected


@pytest.mark.embedded
def test_undo_omits_the_refused_part_of_a_change(embedded):
    status, _, err = embedded("cluster reassign orders:0=2,1,3 orders:1=1,2,9 --yes")
    assert status == 1 and printed_commands(err) == [["cluster", "reassign", "orders:0=1,2,3"]]


@pytest.mark.embedded
def test_irreversible_changes_show_before_and_after(embedded):
    produce_raw_records(embedded.cluster, "orders", [{"message": b"x"}] * 3)
    embedded("cluster elect")
    embedded("cluster reassign orders:0=2,1,3 --yes")
    for line, change in (
        ("topics delete-records orders --partition 0 --before 2 --yes", "(end offset 3), start offset: 0 -> 2"),
        ("cluster elect orders", "orders[0], leader: 1 -> 2"),
        ("topics add-partitions orders 4 --yes", "topic orders, partitions: 2 -> 4"),
    ):
        status, _, err = embedded(line)
        assert status == 0 and change in err and "cannot be undone" in err and not printed_commands(err)


def test_reassignment_in_progress_and_its_cancellation_can_be_undone(kafka_cluster, kiel_cli):
    shell = Shell(kafka_cluster, kiel_cli)
    kafka_cluster.place_topic("undo-moving", [[1, 2]])
    kafka_cluster.shut_down(3)

    def state():
        moving = shell.state("cluster reassignments").get("undo-moving", {}).get("0", {})
        return sorted(replicas(shell, "undo-moving")[0]), moving.get("adding"), moving.get("removing")

    # The new replica's broker is down, so this reassignment stays in progress.
    line = "cluster reassign undo-moving:0=1,3 --yes"
    assert "1,2 -> 1,3" in shell.check_undo(line, state)
    assert shell(line)[0] == 0
    block_until(lambda: state() == ([1, 2, 3], [3], [2]), interval=0.2)
    assert "1,3 -> 1,2" in shell.check_undo("cluster reassign undo-moving:0= --yes", state)
    assert shell("cluster reassign undo-moving:0= --yes")[0] == 0


def test_undo_of_topic_creation_spares_existing_topics(real):
    real.cluster.create_topic("undo-old")
    real.check_undo("topics create --if-not-exists -- undo-old -undo-new", lambda: real.state("topics list"))
    assert printed_commands(real("topics create undo-old undo-new")[2]) == [["topics", "delete", "undo-new"]]
    assert not printed_commands(real("topics create undo-dry --dry-run")[2])


def test_deleted_topic_can_be_recreated_with_its_settings(real):
    def state():
        return real.state("configs describe topic undo-deleted"), replicas(real, "undo-deleted")

    real.cluster.create_topic("undo-deleted", 2, config={"cleanup.policy": "compact,delete"})
    before = state()
    err = real("topics delete undo-deleted --yes")[2]
    assert "cannot be undone" in err
    real.run_printed(err, "To recreate")
    block_until(lambda: state() == before, interval=0.2)


@pytest.mark.parametrize(
    "action, configs, shown",
    [
        ("set", "retention.ms=5000 segment.ms=70000", "retention.ms: 60000 -> 5000"),
        ("unset", "retention.ms segment.ms", "retention.ms: 60000 -> (default)"),
        ("append", "cleanup.policy=compact", "cleanup.policy: delete (default) -> delete,compact"),
        ("subtract", "leader.replication.throttled.replicas=0:1", "replicas: 0:1,0:2 -> 0:2"),
    ],
)
def test_topic_config_change_can_be_undone(real, action, configs, shown):
    topic = "undo-" + action
    real.cluster.create_topic(topic, config={"retention.ms": 60000, "leader.replication.throttled.replicas": "0:1,0:2"})
    line = "configs %s topic %s %s --yes" % (action, topic, configs)
    assert shown in real.check_undo(line, lambda: real.state("configs describe topic " + topic))


@pytest.mark.parametrize("name", ["1", "''"])
def test_broker_config_change_can_be_undone(real, name):
    line = "configs set broker %s log.cleaner.backoff.ms=14000" % name
    real.check_undo(line, lambda: real.state("configs describe broker " + name))


def test_secret_and_rejected_config_values_are_not_shown(real):
    real.cluster.create_topic("undo-rejected")
    status, _, err = real("configs set topic undo-rejected retention.ms=hunter2")
    assert status == 1 and "hunter2" not in err and not printed_commands(err)
    line = "configs set broker 1 listener.name.unused.ssl.key.password=hunter2"
    first = real(line)[2]
    block_until(lambda: "listener.name.unused" in real("configs describe broker 1")[1], interval=0.2)
    second = real(line)[2]
    assert "hunter2" not in first + second and "cannot be undone" in second and not printed_commands(second)
    real.run_printed(first)


@pytest.mark.parametrize("change", ["set producer_byte_rate=1 consumer_byte_rate=2", "unset request_percentage"])
def test_quota_change_can_be_undone(real, change):
    entity = " --user=%s --client-id='<default>'" % shlex.quote("-o'n \x1b\n\\é" + change[:3])
    assert real("quotas set producer_byte_rate=12345678901 request_percentage=0.1" + entity)[0] == 0
    block_until(lambda: real.state("quotas list" + entity), interval=0.2)
    assert "\x1b" not in real.check_undo("quotas " + change + entity, lambda: real.state("quotas list" + entity))


def test_group_deletion_can_be_undone(real):
    real.cluster.create_topic("undo-group", 2)
    produce_raw_records(real.cluster, "undo-group", [{"message": b"x"}] * 3)
    assert real("groups reset --yes --offsets undo-group:0=2:a%20b,1=0 -- '-undo group'")[0] == 0
    assert "0=2, 1=0 -> none" in real("groups delete -- '-undo group'")[2]

    def offsets():
        return [line.split()[:5] for line in real("groups lag -- '-undo group'")[1].splitlines()]

    real.check_undo("groups delete --yes -- '-undo group'", offsets)


def test_only_a_first_password_can_be_undone(real, monkeypatch):
    monkeypatch.setenv("KIEL_NEW_PASSWORD", "a long one")
    line = "users set-password undo-ann --mechanism SCRAM-SHA-512"
    real.check_undo(line, lambda: real.state("users list"))
    assert real(line)[0] == 0
    block_until(lambda: "undo-ann" in real.state("users list"), interval=0.2)
    for each in line, "users delete-password undo-ann --mechanism SCRAM-SHA-512 --yes":
        status, _, err = real(each)
        assert status == 0 and "cannot be undone" in err and not printed_commands(err)


def test_restored_group_can_be_reset_after_a_consumer_joins(real):
    real.cluster.create_topic("undo-restored", 1)
    produce_raw_records(real.cluster, "undo-restored", [{"message": b"x"}])
    consume = "consume undo-restored -e --from beginning --group undo-restored"
    reset = "groups reset undo-restored --to beginning --yes"
    assert real(consume)[:2] == (0, "x\n")
    real.run_printed(real("groups delete undo-restored --yes")[2])
    # Kafka now describes it like a GroupedConsumer group, whose members it cannot see.
    status, _, err = real(reset)
    assert status == 1 and "start and stop one of its consumers" in err
    assert real(consume)[:2] == (0, "")
    assert real(reset)[0] == 0
