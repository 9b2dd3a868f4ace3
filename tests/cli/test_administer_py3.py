"""The commands that administer a cluster, as somebody types them: what they print, and their exit status."""
import json
import os
import pty
import re

import pytest

from kiel import cli
from kiel.cli import config, options
from kiel.cli.commands import output
from kiel.exc import ConfigurationError
from tests.support import commands
from tests.support.clients import member_of
from tests.support.loop import on_loop


@pytest.fixture
def run(kafka, monkeypatch, capsys, caplog):
    return commands.typist(kafka, monkeypatch, capsys, caplog)


def rows(text):
    return [line.split() for line in text.splitlines()]


def test_topics(run):
    assert run("topics create cli-a cli-b --partitions 2 --config retention.ms=60000") == (
        0, "cli-a: created\ncli-b: created\n", "",
    )  # fmt: skip
    assert {"cli-a", "cli-b"} <= set(run("topics list")[1].split())
    assert rows(run("topics describe cli-a")[1]) == [
        ["TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "OFFLINE"],
        ["cli-a", "0", "1", "1", "1", "-"],
        ["cli-a", "1", "1", "1", "1", "-"],
    ]
    assert json.loads(run("topics describe cli-a --json")[1])["cli-a"]["partitions"]["1"]["leader"] == 1
    status, out, err = run("topics create cli-a cli-c --partitions 1 --dry-run")
    assert (status, out) == (1, "cli-c: can be created\n") and "1 of 2 failed: cli-a: TOPIC_ALREADY_EXISTS" in err
    assert json.loads(run("topics create cli-c --dry-run --json")[1]) == {"can be made": ["cli-c"]}
    assert run("topics add-partitions cli-a 3")[0] == 0
    assert rows(run("configs describe topic cli-a")[1])[-1] == ["retention.ms", "60000", "topic"]
    assert run("configs set topic cli-a retention.ms=1000")[:2] == (0, "retention.ms: set\n")
    assert run("configs unset topic cli-a retention.ms")[:2] == (0, "retention.ms: unset\n")
    assert "retention.ms" not in run("configs describe topic cli-a")[1]
    # Nobody is there to be asked.
    status, out, err = run("topics delete cli-a cli-b")
    assert (status, out) == (1, "") and err.startswith("kiel topics: Delete cli-a, cli-b") and "--yes" in err
    assert run("topics delete cli-a cli-b --yes") == (0, "cli-a: deleted\ncli-b: deleted\n", "")


@on_loop(timeout=60)
def consumed(kafka, topic, group):
    member = yield member_of(kafka, group, [topic], deserializer=bytes)
    while not (yield member.consume(topic)):
        pass
    yield member.close(acknowledge=True)


def test_groups(run, kafka, tmp_path):
    kafka.create_topic("cli-groups")
    (tmp_path / "two.txt").write_text("one\ntwo\n")
    assert run("produce cli-groups %s" % (tmp_path / "two.txt"))[0] == 0
    consumed(kafka, "cli-groups", "cli-g")
    assert ["cli-g", "Empty", "classic"] in rows(run("groups list")[1])
    assert rows(run("groups lag cli-g")[1])[-1] == ["cli-g", "cli-groups", "0", "2", "2", "0"]
    assert rows(run("groups reset cli-g --to beginning --dry-run")[1])[-1] == ["cli-groups", "0", "2", "0"]
    assert rows(run("topics offsets cli-groups")[1])[-1] == ["cli-groups", "0", "0", "2", "2"]
    assert rows(run("groups lag cli-g")[1])[-1][-1] == "0"
    assert run("groups reset cli-g --by -1 --yes")[0] == 0
    assert json.loads(run("groups lag cli-g --json")[1]) == {
        "cli-g": {"cli-groups": {"0": {"committed": 1, "end": 2, "lag": 1}}}
    }
    assert "--to POSITION" in run("groups reset cli-g")[2]
    assert "--to must be" in run("groups reset cli-g --to sometime")[2]
    assert run("groups delete cli-g --yes") == (0, "cli-g: deleted\n", "")
    assert "GROUP_ID_NOT_FOUND" in run("groups lag cli-g")[2]


def test_the_cluster(run):
    lines = rows(run("cluster describe")[1])
    assert lines[2][0] == "1" and lines[2][-1] == "controller"
    assert "changed leader" in run("cluster elect")[1]
    assert "TOPIC:N" in run("cluster reassign events")[2]
    assert run("cluster reassignments --json")[1] == "{}\n"


def test_acls_that_nobody_asks_for(run):
    assert "--who, --operation, --resource, --name" in run("acls add")[2]
    assert "pass a filter" in run("acls remove")[2]
    assert "SECURITY_DISABLED" in run("acls list")[2]


def test_a_password_is_not_printed(run, monkeypatch):
    monkeypatch.setenv("KIEL_NEW_PASSWORD", "a long one")
    assert run("users set-password cli-ann") == (0, "cli-ann: password set\n", "")
    assert ["cli-ann", "SCRAM-SHA-256", "8192"] in rows(run("users list")[1])
    assert run("users delete-password cli-ann --yes")[0] == 0


# -- without a cluster


def test_no_brokers_are_named(monkeypatch, capsys, tmp_path):
    monkeypatch.delenv("KIEL_BROKERS", raising=False)
    monkeypatch.setattr(config, "PLACE", str(tmp_path / "none.ini"))
    monkeypatch.delenv("KIEL_CONFIG", raising=False)
    assert cli.main(["topics", "list"]) == 1
    assert "KIEL_BROKERS" in capsys.readouterr().err


TWO = "\ufeff[DEFAULT]\r\nbrokers=one\r\ntls=yes\r\n[far]\r\nbrokers=two\r\ntimeout-ms=500\r\n"


@pytest.fixture
def completed(monkeypatch, tmp_path):
    """Gives the options of a line, with the config file that there is."""

    def completed(text, line):
        path = tmp_path / "kiel.ini"
        path.write_bytes(text.encode("utf-8"))
        monkeypatch.setenv("KIEL_CONFIG", str(path))
        chosen = cli.parser().parse_args(("topics list " + line).split())
        options.complete(chosen)
        return chosen

    monkeypatch.delenv("KIEL_BROKERS", raising=False)
    return completed


def test_what_is_not_named_is_in_the_config_file(completed, monkeypatch):
    found = [completed(TWO, line) for line in ("", "--cluster far", "--brokers three", "--cluster far --timeout-ms 7")]
    assert [(each.brokers, each.tls, each.timeout_ms) for each in found] == [
        ("one", True, 10000), ("two", True, 500), ("three", True, 10000), ("two", True, 7),
    ]  # fmt: skip
    monkeypatch.setenv("KIEL_BROKERS", "four")
    assert [completed(TWO, line).brokers for line in ("", "--cluster far")] == ["four", "two"]


@pytest.mark.parametrize(
    "text, line, told",
    [
        (TWO, "--cluster near", "available sections: far"),
        ("[DEFAULT]\nbroker = a\n", "", "line 2 has an unknown option"),
        ("[DEFAULT]\nbrokers = a\ntls = perhaps\n", "", "tls must be yes or no"),
        ("[DEFAULT]\nbrokers = a\ntimeout-ms = soon\n", "", "timeout-ms"),
        ("[DEFAULT]\nbrokers = a\nsasl-mechanism = MD5\n", "", "SCRAM-SHA-512"),
        ("password = xyzzy\n", "", "kiel.ini: line 1 is malformed"),
        ("[DEFAULT]\npassword xyzzy\n", "", "kiel.ini: line 2 is malformed"),
    ],
)
def test_a_config_file_that_cannot_be_right(text, line, told, completed):
    with pytest.raises(ConfigurationError) as caught:
        completed(text, line)
    assert told in str(caught.value) and "xyzzy" not in str(caught.value)


def test_a_table_on_a_terminal_has_a_line_for_each_row(monkeypatch):
    reader, writer = pty.openpty()
    monkeypatch.setenv("COLUMNS", "40")
    with os.fdopen(writer, "w") as terminal, monkeypatch.context() as patched:
        patched.setattr("sys.stdout", terminal)
        output.show_table(("NAME", "N"), [("x" * 80, 1), ("好" * 30, 22), ("a\x1b[2Jb\u202e", None)])
        terminal.flush()
        shown = b""
        while shown.count(b"\n") < 4:
            shown += os.read(reader, 10000)
    lines = shown.decode("utf-8").splitlines()
    os.close(reader)
    assert [output._width(line) for line in lines] == [40] * 4
    assert lines[1] == "x" * 35 + "…   1" and lines[2].startswith("好" * 17 + "…")
    assert lines[3].split() == [r"a\x1b[2Jb\u202e", "-"]


def test_a_table_in_a_pipe_is_whole(capsys):
    output.show_table(("NAME", "N"), [("x" * 300, 1)])
    assert re.search("x{300}  1\n", capsys.readouterr().out)
    output.show_table(("NAME", "N"), [])
    assert capsys.readouterr().out == "NAME  N\n"
