"""``kiel copy`` copies records unchanged, in order and without duplicates. A failed copy can be resumed."""

import json
import re
import zlib

import pytest

from kiel.cli.commands import copy_topic
from tests.support import commands
from tests.support.commands import UNKNOWN_TOPIC_ERROR
from tests.support.embedded import embedded_cluster

pytestmark = pytest.mark.slow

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
        commands.produce_raw_records(running, "source", RECORDS)
        yield running


def copy_output(kiel_cli, cluster, *arguments):
    status, out, err = kiel_cli(cluster, "copy", *arguments)
    assert (status, err) == (0, "")
    return out


def topic_contents(kiel_cli, cluster, topic, output_format="json"):
    """Return a topic's records: dicts sorted by partition and offset for JSON, and sorted lines otherwise."""
    status, out, err = kiel_cli(cluster, "consume", topic, "--from", "beginning", "-e", "--format", output_format)
    assert status == 0 and (err == "" if out else "has no records in the selected range" in err)
    if output_format != "json":
        return sorted(out.encode().splitlines())
    found = [json.loads(line) for line in out.splitlines()]
    assert {each.pop("topic") for each in found} <= {topic}
    return sorted(found, key=lambda each: (each["partition"], each["offset"]))


@pytest.mark.embedded
def test_copy_preserves_keys_values_headers_timestamps_and_partitions(cluster, kiel_cli):
    cluster.create_topic("target", 3)
    assert copy_output(kiel_cli, cluster, "source", "target") == "source: 4 records copied to target\n"
    found = topic_contents(kiel_cli, cluster, "target")
    assert found == topic_contents(kiel_cli, cluster, "source")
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
def test_copies_selected_offsets_or_partition_to_another_cluster(cluster, ini, kiel_cli):
    with embedded_cluster() as other:
        other.create_topic("source", 3)
        reported = copy_output(
            kiel_cli, cluster, "source", "source", "--to-brokers", other.bootstrap, "-o", -1, "--json"
        )
        assert json.loads(reported) == {"records": 2, "copied_up_to": {"0": 2, "1": 0, "2": 2}}
        ini.write("[other]\nbrokers = %s\n" % other.bootstrap)
        out = copy_output(kiel_cli, cluster, "source", "source", "--to-cluster", "other", "--partition", 0)
        assert out == "source: 2 records copied to source\n"
        values = topic_contents(kiel_cli, other, "source", r"{partition} {value}\n")
        assert values == [b"0 null", b"0 null", b"0 plain", b"2 "]


@pytest.mark.embedded
@pytest.mark.parametrize(
    "arguments, problem",
    [
        (["source", "source"], "source onto itself"),
        (["source", "source", "--to-brokers", "{same}"], "source onto itself"),
        (["source", "small"], "too few partitions.*topics add-partitions small 3.*--any-partition"),
        (["source", "nowhere"], "target topic nowhere does not exist.*topics create nowhere --partitions 3"),
        (["nowhere", "small"], UNKNOWN_TOPIC_ERROR),
    ],
)
def test_invalid_source_or_target_is_rejected_before_copying(cluster, arguments, problem, kiel_cli):
    needs_small_topic = "small" in arguments and "nowhere" not in arguments
    if needs_small_topic:
        cluster.create_topic("small")
    expanded = [each.replace("{same}", cluster.bootstrap.replace("127.0.0.1", "localhost")) for each in arguments]
    status, out, err = kiel_cli(cluster, "copy", *expanded)
    assert (status, out) == (1, "") and re.fullmatch("kiel copy: .*%s.*\n" % problem, err)
    if needs_small_topic:
        assert topic_contents(kiel_cli, cluster, "small") == []
        status, out, err = kiel_cli(cluster, "copy", "source", "small", "--any-partition", "--until", 0)
        assert status == 0 and out.startswith("source: 0 ") and "no records in the selected range" in err


@pytest.mark.embedded
def test_failed_copy_resumes_from_reported_offsets(cluster, logbook, kiel_cli, monkeypatch):
    """After a produce error, the message reports the offsets reached. Passing them to --from copies the rest."""
    cluster.create_topic("numbers", 2)
    values = [b"%05d" % number for number in range(20000)]
    commands.produce_raw_records(
        cluster, "numbers", [{"message": each, "partition": index % 2} for index, each in enumerate(values)]
    )
    with embedded_cluster() as other:
        other.create_topic("whole", 2)
        reported = copy_output(kiel_cli, cluster, "numbers", "whole", "--to-brokers", other.bootstrap)
        assert reported == "numbers: 20000 records copied to whole\n"
        for number in range(2):
            received = kiel_cli(other, "consume", "whole", "--from", "beginning", "-e", "-p", number)
            assert received == (0, b"".join(value + b"\n" for value in values[number::2]).decode(), "")
        other.create_topic("numbers", 2)
        # Otherwise all records could share the one request that succeeds.
        monkeypatch.setattr(copy_topic, "MAX_BATCHES_IN_FLIGHT", 2)
        other.push_errors("produce", [0, "TOPIC_AUTHORIZATION_FAILED"])
        status, out, err = kiel_cli(cluster, "copy", "numbers", "numbers", "--to-brokers", other.bootstrap)
        assert (status, out) == (1, "")
        assert "TOPIC_AUTHORIZATION_FAILED" in err and "Traceback" not in err
        count, offsets = re.search(r"\. (\d+) records were copied\. .* --from (0=\d+,1=\d+)\n", err).groups()
        logbook.allow("TOPIC_AUTHORIZATION_FAILED")
        assert 0 < int(count) < 20000
        assert sum(int(each[2:]) for each in offsets.split(",")) == int(count)
        copy_output(kiel_cli, cluster, "numbers", "numbers", "--to-brokers", other.bootstrap, "--from", offsets)
        received = topic_contents(kiel_cli, other, "numbers", r"{value}\n")
        assert sorted(set(received)) == values


@pytest.mark.embedded
def test_target_inherits_default_tls_settings_only_with_to_cluster_flag(cluster, ini, kiel_cli, tmpdir):
    cluster.create_topic("target", 3)
    ini.write("[DEFAULT]\nca = missing.pem\n[plain]\nca =\n[secure]\nbrokers = %s\n" % cluster.bootstrap)
    properties = tmpdir.join("target.properties")
    properties.write("bootstrap.servers=%s\n" % cluster.bootstrap)
    arguments = "source", "target", "--cluster", "plain"
    assert "4 records" in copy_output(kiel_cli, cluster, *arguments, "--to-brokers", cluster.bootstrap)
    assert "4 records" in copy_output(kiel_cli, cluster, *arguments, "--to-command-config", properties)
    assert "kiel.ini='missing.pem'" in kiel_cli(cluster, "copy", *arguments, "--to-cluster", "secure")[2]


@pytest.mark.embedded
def test_librdkafka_partitioner_uses_crc32_in_produce_and_copy(cluster, kiel_cli):
    keys = "abcdefgh"
    for topic in ("produced", "copied"):
        cluster.create_topic(topic, 7)
    data = "".join(key + ":1\n" for key in keys).encode()
    flags = ("--partitioner", "librdkafka")
    assert kiel_cli(cluster, "produce", "produced", "-K:", *flags, data=data)[0] == 0
    assert "requires --any-partition" in kiel_cli(cluster, "copy", "produced", "copied", *flags)[2]
    copy_output(kiel_cli, cluster, "produced", "copied", "--any-partition", *flags)
    for topic in ("produced", "copied"):
        found = {each["key"]: each["partition"] for each in topic_contents(kiel_cli, cluster, topic)}
        assert found == {key: zlib.crc32(key.encode()) % 7 for key in keys}


# -- copying through a dump


def dump(kiel_cli, cluster, topic):
    return kiel_cli(cluster, "consume", topic, "--from", "beginning", "-e", "--format", "json")[1].encode()


def test_restore_reproduces_dump(kafka, kiel_cli):
    for topic in ("cli-dumped", "cli-restored"):
        kafka.create_topic(topic, 3, config={"retention.ms": -1})
    binary = {"message": "\u2028é\r".encode(), "key": b"\x80", "headers": [("é", b"\xfe"), ("", b"")]}
    commands.produce_raw_records(kafka, "cli-dumped", (RECORDS + [binary]) * 120)
    result = kiel_cli(
        kafka, "produce", "cli-restored", "--restore", "--write-expired", data=dump(kiel_cli, kafka, "cli-dumped")
    )
    assert result == (0, "600 records sent to cli-restored (restored from JSON)\n", "")
    assert topic_contents(kiel_cli, kafka, "cli-restored") == topic_contents(kiel_cli, kafka, "cli-dumped")


@pytest.mark.embedded
def test_restore_to_fewer_partitions_requires_flag(cluster, kiel_cli):
    cluster.create_topic("small")
    data = dump(kiel_cli, cluster, "source")
    status, out, err = kiel_cli(cluster, "produce", "small", "--restore", "--write-expired", data=data)
    assert status == 1 and out.startswith("0 records") and "no partition 2" in err and "--any-partition" in err
    for flag in ("--any-partition", "-p0"):
        assert kiel_cli(cluster, "produce", "small", "--restore", "--write-expired", flag, data=data)[0] == 0
    assert len(topic_contents(kiel_cli, cluster, "small")) == 8


@pytest.mark.embedded
def test_dump_without_restore_prints_hint(cluster, kiel_cli):
    cluster.create_topic("lines")
    data = dump(kiel_cli, cluster, "source")
    status, _, err = kiel_cli(cluster, "produce", "lines", data=data)
    assert status == 0 and err.count("pass --restore") == 1
    assert topic_contents(kiel_cli, cluster, "lines", "value") == sorted(data.splitlines())
