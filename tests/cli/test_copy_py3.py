"""``kiel copy`` as a shell runs it: records arrive as they are, in order and once; what fails can be gone on from."""

import json
import re
import zlib

import pytest

from kiel.cli.commands import copying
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


def copied(kiel_cli, cluster, *arguments):
    status, out, err = kiel_cli(cluster, "copy", *arguments)
    assert (status, err) == (0, "")
    return out


def contents(kiel_cli, cluster, topic, form="json"):
    """The lines of a topic, sorted: they begin with the partition and the offset."""
    status, out, err = kiel_cli(cluster, "consume", topic, "--from", "beginning", "-e", "--format", form)
    assert (status, err) == (0, "")
    if form != "json":
        return sorted(out.encode().splitlines())
    found = [json.loads(line) for line in out.splitlines()]
    assert {each.pop("topic") for each in found} <= {topic}
    return sorted(found, key=lambda each: (each["partition"], each["offset"]))


@pytest.mark.embedded
def test_records_stay_as_they_are(cluster, kiel_cli):
    cluster.create_topic("target", 4)
    assert copied(kiel_cli, cluster, "source", "target") == "source: 4 records copied to target\n"
    found = contents(kiel_cli, cluster, "target")
    assert found == contents(kiel_cli, cluster, "source")
    assert [(each["partition"], each["offset"], each["timestamp"]) for each in found] == [
        (0, 0, 1700000000001),
        (0, 1, 1700000000000),
        (2, 0, 5),
        (2, 1, 0),
    ]
    assert [each.get("key", "?") for each in found] == ["k", "deleted", "", None]
    assert [each.get("value", "?") for each in found] == ["plain", None, "?", ""]
    assert found[2]["headers"] == [{"name": "a", "value": "1"}, {"name": "a", "value": None}]


@pytest.mark.embedded
def test_another_cluster_and_a_part(cluster, ini, kiel_cli):
    with embedded_cluster() as other:
        other.create_topic("source", 3)
        reported = copied(kiel_cli, cluster, "source", "source", "--to-brokers", other.bootstrap, "-o", -1, "--json")
        assert json.loads(reported) == {"records": 2, "copied_up_to": {"0": 2, "1": 0, "2": 2}}
        ini.write("[other]\nbrokers = %s\n" % other.bootstrap)
        out = copied(kiel_cli, cluster, "source", "source", "--to-cluster", "other", "--partition", 0)
        assert out == "source: 2 records copied to source\n"
        values = contents(kiel_cli, other, "source", r"{partition} {value}\n")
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
)
def test_what_is_refused_before_anything_is_copied(cluster, arguments, problem, kiel_cli):
    is_there = "small" in arguments and "nowhere" not in arguments
    if is_there:
        cluster.create_topic("small")
    given = [each.replace("{same}", cluster.bootstrap.replace("127.0.0.1", "localhost")) for each in arguments]
    status, out, err = kiel_cli(cluster, "copy", *given)
    assert (status, out) == (1, "") and re.fullmatch("kiel copy: .*%s.*\n" % problem, err)
    if is_there:
        assert contents(kiel_cli, cluster, "small") == []
        assert copied(kiel_cli, cluster, "source", "small", "--any-partition", "--until", 0).startswith("source: 0 ")


@pytest.mark.embedded
def test_what_fails_can_be_gone_on_from(cluster, logbook, kiel_cli, monkeypatch):
    """The target refuses some: the message says up to where it got, and the command that it names copies the rest."""
    cluster.create_topic("numbers", 2)
    values = [b"%05d" % number for number in range(20000)]
    commands.fill(cluster, "numbers", [{"message": each, "partition": index % 2} for index, each in enumerate(values)])
    with embedded_cluster() as other:
        other.create_topic("whole", 2)
        reported = copied(kiel_cli, cluster, "numbers", "whole", "--to-brokers", other.bootstrap)
        assert reported == "numbers: 20000 records copied to whole\n"
        for number in range(2):
            arrived = kiel_cli(other, "consume", "whole", "--from", "beginning", "-e", "-p", number)
            assert arrived == (0, b"".join(value + b"\n" for value in values[number::2]).decode(), "")
        other.create_topic("numbers", 2)
        # Otherwise all records could share the one request that succeeds.
        monkeypatch.setattr(copying, "BATCHES", 2)
        other.push_errors("produce", [0, "TOPIC_AUTHORIZATION_FAILED"])
        status, out, err = kiel_cli(cluster, "copy", "numbers", "numbers", "--to-brokers", other.bootstrap)
        assert (status, out) == (1, "")
        assert "TOPIC_AUTHORIZATION_FAILED" in err and "Traceback" not in err
        count, offsets = re.search(r"\. (\d+) records were copied\. .* --from (0=\d+,1=\d+)\n", err).groups()
        logbook.allow("TOPIC_AUTHORIZATION_FAILED")
        assert 0 < int(count) < 20000
        assert sum(int(each[2:]) for each in offsets.split(",")) == int(count)
        copied(kiel_cli, cluster, "numbers", "numbers", "--to-brokers", other.bootstrap, "--from", offsets)
        arrived = contents(kiel_cli, other, "numbers", r"{value}\n")
        assert sorted(set(arrived)) == values


@pytest.mark.embedded
def test_only_to_cluster_inherits_default_security(cluster, ini, kiel_cli, tmpdir):
    cluster.create_topic("target", 3)
    ini.write("[DEFAULT]\nca = missing.pem\n[plain]\nca =\n[secure]\nbrokers = %s\n" % cluster.bootstrap)
    properties = tmpdir.join("target.properties")
    properties.write("bootstrap.servers=%s\n" % cluster.bootstrap)
    arguments = "source", "target", "--cluster", "plain"
    assert "4 records" in copied(kiel_cli, cluster, *arguments, "--to-brokers", cluster.bootstrap)
    assert "4 records" in copied(kiel_cli, cluster, *arguments, "--to-command-config", properties)
    assert "--ca='missing.pem'" in kiel_cli(cluster, "copy", *arguments, "--to-cluster", "secure")[2]


@pytest.mark.embedded
def test_librdkafka_partitioner(cluster, kiel_cli):
    keys = "abcdefgh"
    for topic in ("produced", "copied"):
        cluster.create_topic(topic, 7)
    data = "".join(key + ":1\n" for key in keys).encode()
    flags = ("--partitioner", "librdkafka")
    assert kiel_cli(cluster, "produce", "produced", "-K:", *flags, data=data)[0] == 0
    assert "requires --any-partition" in kiel_cli(cluster, "copy", "produced", "copied", *flags)[2]
    copied(kiel_cli, cluster, "produced", "copied", "--any-partition", *flags)
    for topic in ("produced", "copied"):
        found = {each["key"]: each["partition"] for each in contents(kiel_cli, cluster, topic)}
        assert found == {key: zlib.crc32(key.encode()) % 7 for key in keys}


# -- copying through a dump


def dump(kiel_cli, cluster, topic):
    return kiel_cli(cluster, "consume", topic, "--from", "beginning", "-e", "--format", "json")[1].encode()


def test_restore_reproduces_dump(kafka, kiel_cli):
    for topic in ("cli-dumped", "cli-restored"):
        kafka.create_topic(topic, 3, config={"retention.ms": -1})
    binary = {"message": "\u2028é\r".encode(), "key": b"\x80", "headers": [("é", b"\xfe"), ("", b"")]}
    commands.fill(kafka, "cli-dumped", (RECORDS + [binary]) * 120)
    result = kiel_cli(kafka, "produce", "cli-restored", "--restore", data=dump(kiel_cli, kafka, "cli-dumped"))
    assert result == (0, "600 records sent to cli-restored (restored from JSON)\n", "")
    assert contents(kiel_cli, kafka, "cli-restored") == contents(kiel_cli, kafka, "cli-dumped")


@pytest.mark.embedded
def test_restore_to_fewer_partitions_requires_flag(cluster, kiel_cli):
    cluster.create_topic("small")
    data = dump(kiel_cli, cluster, "source")
    status, out, err = kiel_cli(cluster, "produce", "small", "--restore", data=data)
    assert status == 1 and out.startswith("0 records") and "no partition 2" in err and "--any-partition" in err
    for flag in ("--any-partition", "-p0"):
        assert kiel_cli(cluster, "produce", "small", "--restore", flag, data=data)[0] == 0
    assert len(contents(kiel_cli, cluster, "small")) == 8


@pytest.mark.embedded
def test_dump_without_restore_prints_hint(cluster, kiel_cli):
    cluster.create_topic("lines")
    data = dump(kiel_cli, cluster, "source")
    status, _, err = kiel_cli(cluster, "produce", "lines", data=data)
    assert status == 0 and err.count("pass --restore") == 1
    assert contents(kiel_cli, cluster, "lines", "value") == sorted(data.splitlines())
