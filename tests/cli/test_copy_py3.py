"""``kiel copy`` as a shell runs it: records arrive as they are, in order and once; what fails can be gone on from."""
import json
import re

import pytest

from tests.cli.test_consume_py3 import NOWHERE
from tests.support import commands
from tests.support.embedded import embedded_cluster

ALL = r"{partition}/{offset} {timestamp} {key}={value} {headers}\n"

RECORDS = [
    {"message": b"plain", "key": b"k", "timestamp": 1700000000001, "partition": 0},
    {"message": None, "key": b"deleted", "timestamp": 1700000000000, "partition": 0},
    {"message": b"\xff\n", "key": b"", "headers": [("a", b"1"), ("a", None)], "timestamp": 5, "partition": 2},
    {"message": b"", "timestamp": 0, "partition": 2},
]


@pytest.fixture
def cluster():
    with embedded_cluster() as running:
        running.create_topic("source", 3)
        commands.fill(running, "source", RECORDS)
        yield running


def copied(home, cluster, *arguments):
    status, out, said = commands.run(home, commands.line_of(cluster, "copy", *arguments))
    assert (status, said) == (0, "")
    return out.decode()


def contents(home, cluster, topic, form="json"):
    """The lines of a topic, sorted: they begin with the partition and the offset."""
    line = commands.line_of(cluster, "consume", topic, "--from", "beginning", "--until", "end", "--format", form)
    status, out, said = commands.run(home, line)
    assert (status, said) == (0, "")
    if form != "json":
        return sorted(out.splitlines())
    found = [json.loads(line) for line in out.splitlines()]
    assert {each.pop("topic") for each in found} <= {topic}
    return sorted(found, key=lambda each: (each["partition"], each["offset"]))


@pytest.mark.embedded
def test_records_stay_as_they_are(cluster, tmpdir):
    cluster.create_topic("target", 4)
    assert copied(tmpdir, cluster, "source", "target") == "source: 4 records copied to target\n"
    found = contents(tmpdir, cluster, "target")
    assert found == contents(tmpdir, cluster, "source")
    assert [(each["partition"], each["offset"], each["timestamp"]) for each in found] == [
        (0, 0, 1700000000001), (0, 1, 1700000000000), (2, 0, 5), (2, 1, 0)
    ]  # fmt: skip
    assert [each.get("key", "?") for each in found] == ["k", "deleted", "", None]
    assert [each.get("value", "?") for each in found] == ["plain", None, "?", ""]
    assert found[2]["headers"] == [{"name": "a", "value": "1"}, {"name": "a", "value": None}]


@pytest.mark.embedded
def test_another_cluster_and_a_part(cluster, tmpdir):
    with embedded_cluster() as other:
        other.create_topic("source", 3)
        told = copied(tmpdir, cluster, "source", "source", "--to-brokers", other.bootstrap, "--from", 1, "--json")
        assert json.loads(told) == {"records": 2, "copied_up_to": {"0": 2, "1": 0, "2": 2}}
        config = tmpdir.join("kiel.ini")
        config.write("[other]\nbrokers = %s\n" % other.bootstrap)
        line = commands.line_of(cluster, "copy", "source", "source", "--to-cluster", "other", "--partition", 0)
        assert commands.run(tmpdir, line, KIEL_CONFIG=str(config)) == (
            0, b"source: 2 records copied to source\n", ""
        )  # fmt: skip
        values = contents(tmpdir, other, "source", r"{partition} {value}\n")
        assert values == [b"0 null", b"0 null", b"0 plain", b"2 "]


@pytest.mark.embedded
@pytest.mark.parametrize(
    "arguments, problem",
    [
        (["source", "source"], "source onto itself"),
        (["source", "source", "--to-brokers", "{same}"], "source onto itself"),
        (["source", "small"], "too few partitions.*topics add-partitions small 3.*--any-partition"),
        (["source", "nowhere"], NOWHERE),
        (["nowhere", "small"], NOWHERE),
    ],
)  # fmt: skip
def test_what_is_refused_before_anything_is_copied(cluster, tmpdir, arguments, problem):
    is_there = "small" in arguments and "nowhere" not in arguments
    if is_there:
        cluster.create_topic("small")
    given = [each.replace("{same}", cluster.bootstrap.replace("127.0.0.1", "localhost")) for each in arguments]
    line = commands.line_of(cluster, "copy", *given)
    status, out, said = commands.run(tmpdir, line)
    assert (status, out) == (1, b"") and re.fullmatch("kiel copy: .*%s.*\n" % problem, said)
    if is_there:
        assert contents(tmpdir, cluster, "small") == []
        assert copied(tmpdir, cluster, "source", "small", "--any-partition", "--until", 0).startswith("source: 0 ")


@pytest.mark.embedded
def test_what_fails_can_be_gone_on_from(cluster, tmpdir):
    """The target refuses some: the message says up to where it got, and the command that it names copies the rest."""
    cluster.create_topic("numbers", 2)
    values = [b"%05d" % number for number in range(20000)]
    commands.fill(cluster, "numbers", [{"message": each, "partition": index % 2} for index, each in enumerate(values)])
    with embedded_cluster() as other:
        other.create_topic("whole", 2)
        told = copied(tmpdir, cluster, "numbers", "whole", "--to-brokers", other.bootstrap)
        assert told == "numbers: 20000 records copied to whole\n"
        for number in range(2):
            line = commands.line_of(other, "consume", "whole", "--from", "beginning", "--until", "end")
            arrived = commands.run(tmpdir, line + ["--partition", str(number)])
            assert arrived == (0, b"".join(value + b"\n" for value in values[number::2]), "")
        other.create_topic("numbers", 2)
        other.push_errors("produce", [0, 0, 0, "TOPIC_AUTHORIZATION_FAILED"])
        line = commands.line_of(cluster, "copy", "numbers", "numbers", "--to-brokers", other.bootstrap)
        status, out, said = commands.run(tmpdir, line)
        assert (status, out) == (1, b"")
        assert "TOPIC_AUTHORIZATION_FAILED" in said and "Traceback" not in said
        count, offsets = re.search(r"\n(\d+) records were copied\. .* --from (0=\d+,1=\d+)\n", said).groups()
        assert 0 < int(count) < 20000
        assert sum(int(each[2:]) for each in offsets.split(",")) == int(count)
        copied(tmpdir, cluster, "numbers", "numbers", "--to-brokers", other.bootstrap, "--from", offsets)
        arrived = contents(tmpdir, other, "numbers", r"{value}\n")
        assert sorted(set(arrived)) == values
