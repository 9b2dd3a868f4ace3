"""Output and exit status of the commands that administer a cluster."""

import asyncio
import json
import os
import pty
import re
import shlex

import pytest

from kiel import Admin
from kiel.cli.commands import offset_reset, output
from tests.support import commands
from tests.support.clients import member_of
from tests.support.loop import on_loop
from tests.support.waiting import block_until

pytestmark = pytest.mark.slow


@pytest.fixture
def run(kafka, kiel_cli):
    return lambda line: kiel_cli(kafka, *shlex.split(line))


def rows(text):
    return [line.split() for line in text.splitlines()]


def test_topic_commands_create_describe_configure_and_delete(run):
    assert run("topics create cli-a cli-b --partitions 2 --config retention.ms=60000")[:2] == (
        0,
        "cli-a: created\ncli-b: created\n",
    )
    block_until(lambda: {"cli-a", "cli-b"} <= set(run("topics list")[1].split()), interval=0.2)
    assert rows(run("topics describe cli-a")[1]) == [
        ["TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "OFFLINE"],
        ["cli-a", "0", "1", "1", "1", "-"],
        ["cli-a", "1", "1", "1", "1", "-"],
    ]
    assert json.loads(run("topics describe cli-a --json")[1])["cli-a"]["partitions"]["1"]["leader"] == 1
    status, out, err = run("topics create cli-a cli-c --partitions 1 --dry-run")
    assert (status, out) == (1, "cli-c: can be created\n") and "1 of 2 failed: cli-a: TOPIC_ALREADY_EXISTS" in err
    assert json.loads(run("topics create cli-c --dry-run --json")[1]) == {"can be made": ["cli-c"]}
    assert run("topics add-partitions cli-a 3 --yes")[0] == 0
    assert rows(run("configs describe topic cli-a")[1])[-1] == ["retention.ms", "60000", "topic"]
    assert run("configs set topic cli-a retention.ms=1000 --yes")[:2] == (0, "retention.ms: set\n")
    assert run("configs unset topic cli-a retention.ms --yes")[:2] == (0, "retention.ms: unset\n")
    block_until(lambda: "retention.ms" not in run("configs describe topic cli-a")[1], interval=0.2)
    # Standard input is not a terminal, so the command cannot ask for confirmation.
    status, out, err = run("topics delete cli-a cli-b")
    assert (status, out) == (1, "") and "kiel topics: Delete cli-a, cli-b" in err and "--yes" in err
    assert run("topics delete cli-a cli-b --yes")[:2] == (0, "cli-a: deleted\ncli-b: deleted\n")


@on_loop(timeout=60)
def consume_and_commit(kafka, topic, group):
    member = yield member_of(kafka, group, [topic], deserializer=bytes)
    while b"two" not in (yield member.consume(topic)):
        pass
    yield member.close(acknowledge=True)


def test_group_commands_list_show_lag_reset_and_delete(run, kafka, tmp_path):
    kafka.create_topic("cli-groups")
    (tmp_path / "two.txt").write_text("one\ntwo\n")
    assert run("produce cli-groups %s" % (tmp_path / "two.txt"))[0] == 0
    consume_and_commit(kafka, "cli-groups", "cli-g")
    assert ["cli-g", "Empty", "classic"] in rows(run("groups list --state empty")[1])
    assert "cli-g" not in run("groups list --state STABLE")[1].split()
    assert "kiel groups: --state must be" in run("groups list --state idle")[2]
    assert rows(run("groups lag cli-g")[1])[-1] == ["cli-g", "cli-groups", "0", "2", "2", "0", "-", "-"]
    status, out, err = run("groups lag cli-absent cli-g")
    assert (status, rows(out)[-1][0]) == (1, "cli-g") and "cli-absent: GROUP_ID_NOT_FOUND" in err
    assert rows(run("groups reset cli-g --to beginning --dry-run")[1])[-1] == ["cli-groups", "0", "2", "0"]
    assert rows(run("topics offsets cli-groups")[1])[-1] == ["cli-groups", "0", "0", "2", "2"]
    assert rows(run("groups lag cli-g")[1])[-1][5] == "0"
    kafka.create_topic("cli-unread")
    status, _, err = run("groups reset cli-g --topic cli-groups --topic cli-unread --by -1 --yes")
    assert status == 0 and "skipping topics without committed offsets: cli-unread" in err
    lag = json.loads(run("groups lag cli-g --json")[1])
    assert lag["cli-g"]["cli-groups"]["0"].pop("age_ms") > 0
    partition = {"committed": 1, "end": 2, "lag": 1, "owner": None, "host": None, "is_paused": False}
    assert lag == {"cli-g": {"cli-groups": {"0": partition}}}
    assert "--to POSITION" in run("groups reset cli-g")[2]
    assert "--to must be" in run("groups reset cli-g --to sometime")[2]
    assert run("groups delete cli-g --yes")[:2] == (0, "cli-g: deleted\n")
    assert "GROUP_ID_NOT_FOUND" in run("groups lag cli-g")[2]


def test_create_if_not_exists_skips_existing_topic(run, kafka):
    kafka.create_topic("cli-old")
    line = "topics create --if-not-exists --replication-factor 1 cli-old"
    assert run(line + " cli-new")[:2] == (0, "cli-new: created\ncli-old: already exists; unchanged\n")
    assert json.loads(run(line + " --json")[1]) == {"made": [], "existing": ["cli-old"]}
    status, _, err = run(line + " cli/invalid")
    assert status == 1 and "INVALID_TOPIC" in err and "EXISTS" not in err
    assert "--replication-factor must be" in run("topics create cli-old --replication-factor 0")[2]


def test_partly_failed_change_reports_the_changed_partitions(run, kafka, kiel_cli):
    kafka.create_topic("cli-partly", partitions=2)
    assert kiel_cli(kafka, "produce", "cli-partly", "-p", "0", data=b"a\nb\n")[0] == 0
    for line, changed in [
        ("topics delete-records cli-partly --before 1 --yes", "cli-partly 0 1"),
        ("cluster reassign cli-partly:0=1 cli-partly:1=9 --yes", "cli-partly:0=1: reassignment submitted"),
        ("cluster elect cli-partly:0 cli-partly:9", "0 of 1 partitions changed leader"),
    ]:
        status, out, err = run(line)
        assert (status, rows(out)[-1:]) == (1, [changed.split()]) and "1 of 2 failed" in err


def test_describe_filters_out_healthy_topic_and_prints_partial_results(run, kafka):
    kafka.create_topic("cli-healthy")
    for flag in ("--under-replicated-partitions", "--unavailable-partitions"):
        assert run("topics describe cli-healthy --json " + flag) == (0, "{}\n", "")
    for action in ("describe", "offsets"):
        status, out, err = run("topics %s cli-healthy cli/invalid" % action)
        assert status == 1 and rows(out)[1][:2] == ["cli-healthy", "0"] and "cli/invalid" in err


def test_config_commands_append_subtract_and_unset_values(run, kafka):
    kafka.create_topic("cli-configs")
    for action, item, expected in (("append", "compact", "delete,compact"), ("subtract", "delete", "compact")):
        assert run("configs %s topic cli-configs cleanup.policy=%s --yes" % (action, item))[0] == 0
        block_until(lambda value=expected: value in run("configs describe topic cli-configs")[1].split(), interval=0.2)
    status, out, err = run("configs unset topic cli-configs cleanup.policy retenton.ms")
    assert (status, out) == (1, "") and "did you mean retention.ms?" in err
    status, _, err = run("configs unset topic cli-configs cleanup.policy retention.ms --yes")
    assert status == 0 and err.endswith("warning: topic cli-configs had no override for retention.ms\n")


def test_offset_commands_distinguish_timestamps_from_offsets(run, kafka):
    kafka.create_topic("cli-epoch", config={"retention.ms": -1})
    commands.produce_raw_records(
        kafka, "cli-epoch", [{"message": b"x", "timestamp": 1714564800000 + n} for n in range(3)]
    )
    reset = "groups reset cli-epoch --topic cli-epoch --yes --to "
    status, out, err = run(reset + "1714564800001")
    assert (status, out) == (1, "") and "use --to @1714564800001" in err
    assert "milliseconds, not seconds" in run(reset + "@1714564800")[2]
    assert rows(run(reset + "@1714564800001")[1])[1] == ["cli-epoch", "0", "-", "1"]
    assert "using 3 instead of 50" in run(reset + "50")[2]
    assert rows(run("topics offsets cli-epoch --at 1714564800002")[1])[1][2] == "2"
    assert rows(run("topics offsets cli-epoch --at 1h")[1])[1] == ["cli-epoch", "0", "-", "-"]


def admin_call(kafka, method, *arguments, **options):
    async def call():
        async with Admin(kafka.bootstrap) as admin:
            return await getattr(admin, method)(*arguments, **options)

    return asyncio.run(call())


def test_printed_undo_command_restores_offsets_and_commit_metadata(run, kafka, monkeypatch):
    monkeypatch.setattr(offset_reset, "PARTITIONS_PER_ARGUMENT", 2)
    kafka.create_topic("cli-undo", 3)
    commands.produce_raw_records(kafka, "cli-undo", [{"message": b"x"}] * 3)
    original = {"cli-undo": {0: (1, "a+/=:, 'é' %41\n\x1b"), 2: (0, "")}}
    admin_call(kafka, "set_offsets", "cli undo", original)
    for line, changed in (
        ("reset 'cli undo' --to latest", {"cli-undo": {0: 3, 1: 0, 2: 0}}),
        ("delete-offsets 'cli undo' cli-undo", {}),
    ):
        undo = run("groups %s --yes" % line)[2].partition(": kiel ")[2]
        assert admin_call(kafka, "committed", "cli undo") == changed
        assert json.loads(run(undo + " --yes --json")[1])["cli-undo"]["0"] == 1
        assert admin_call(kafka, "committed", "cli undo", metadata=True) == original
    # A GroupedConsumer that runs process() commits such metadata, and Kafka cannot see whether it is active.
    assert admin_call(kafka, "set_offsets", "cli undo", {"cli-undo": {0: (1, "kiel1:"), 2: 0}}) == original
    assert "set --zookeeper" in run("groups reset 'cli undo' --to latest --yes")[2]
    for offsets, message in (("0=9", "out of range"), ("5=0", "no partition"), ("0", "TOPIC:N=OFFSET")):
        assert message in run("groups reset 'cli undo' --dry-run --offsets cli-undo:" + offsets)[2]


def test_reset_to_earliest_skips_retry_topics(run, kafka):
    topics = ["cli-rewind", "retry.cli-rewind.cli-rewind.0s"]
    for topic in topics:
        kafka.create_topic(topic)
        assert run("groups reset cli-rewind --to earliest --yes --topic " + topic)[0] == 0
    _, out, err = run("groups reset cli-rewind --to earliest --dry-run --json")
    assert list(json.loads(out)) == topics[:1] and topics[1] in err
    assert list(json.loads(run("groups reset cli-rewind --to latest --dry-run --json")[1])) == topics


def test_quota_commands_set_list_and_unset(run):
    entity = "--user cli-ann --client-id <default>"
    assert run("quotas set %s producer_byte_rate=1024" % entity)[:2] == (0, "producer_byte_rate: set\n")
    block_until(
        lambda: ["cli-ann", "<default>", "-", "producer_byte_rate", "1024"] in rows(run("quotas list")[1]), interval=0.2
    )
    assert json.loads(run("quotas list --user cli-ann --json")[1])[0]["quotas"] == {"producer_byte_rate": 1024}
    assert "was not set" in run("quotas unset --user cli-ann producer_byte_rate")[2]
    assert run("quotas unset %s producer_byte_rate" % entity)[:2] == (0, "producer_byte_rate: unset\n")
    block_until(lambda: "cli-ann" not in run("quotas list")[1], interval=0.2)
    assert "requires --user" in run("quotas set producer_byte_rate=1")[2]
    assert "NAME=NUMBER" in run("quotas set --user cli-ann producer_byte_rate=1MB")[2]


def test_cluster_commands_describe_elect_and_list_reassignments(run):
    lines = rows(run("cluster describe")[1])
    assert lines[2][0] == "1" and lines[2][-1] == "controller"
    assert "changed leader" in run("cluster elect")[1]
    assert "TOPIC:N" in run("cluster reassign events")[2]
    assert run("cluster reassignments --json")[1] == "{}\n"


def test_acl_commands_report_missing_arguments_and_disabled_authorizer(run):
    assert "--principal, --operation, --resource, --name" in run("acls add")[2]
    assert "pass a filter" in run("acls remove")[2]
    assert "SECURITY_DISABLED" in run("acls list")[2]


def test_set_password_creates_scram_credential_without_printing_it(run, monkeypatch):
    monkeypatch.setenv("KIEL_NEW_PASSWORD", "a long one")
    assert run("users set-password cli-ann")[:2] == (0, "cli-ann: password set\n")
    block_until(lambda: ["cli-ann", "SCRAM-SHA-256", "8192"] in rows(run("users list")[1]), interval=0.2)
    assert run("users delete-password cli-ann --yes")[0] == 0


# -- table output, without a cluster


def test_table_on_terminal_is_truncated_to_width_and_escaped(monkeypatch):
    reader, writer = pty.openpty()
    monkeypatch.setenv("COLUMNS", "40")
    with os.fdopen(writer, "w") as terminal, monkeypatch.context() as patched:
        patched.setattr("sys.stdout", terminal)
        output.show_table(("NAME", "N"), [("x" * 80, 1), ("好" * 30, 22), ("a\x1b[2Jb\u202e", None)])
        terminal.flush()
        printed = b""
        while printed.count(b"\n") < 4:
            printed += os.read(reader, 10000)
    lines = printed.decode("utf-8").splitlines()
    os.close(reader)
    assert [output._width(line) for line in lines] == [40] * 4
    assert lines[1] == "x" * 35 + "…   1" and lines[2].startswith("好" * 17 + "…")
    assert lines[3].split() == [r"a\x1b[2Jb\u202e", "-"]


def test_table_in_pipe_is_not_truncated(capsys):
    output.show_table(("NAME", "N"), [("x" * 300, 1)])
    assert re.search("x{300}  1\n", capsys.readouterr().out)
    output.show_table(("NAME", "N"), [])
    assert capsys.readouterr().out == "NAME  N\n"
