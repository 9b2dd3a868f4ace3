"""``kiel produce``: the records that it sends, its output and its exit status."""

import asyncio
import json
import os
import pty
import select
import signal
import subprocess
import time

import pytest

from kiel import Producer, SingleConsumer
from kiel.cli.commands.files.line_formats import Records
from kiel.cli.commands.files.record_sender import RecordSender
from tests.support import commands
from tests.support.clients import addresses_of
from tests.support.embedded import embedded_cluster

pytestmark = pytest.mark.slow

JSON_WITH_INVALID_LINE = '{"id": 1}\nno\n{"id": 2}\n'


@pytest.fixture(scope="module")
def cluster():
    with embedded_cluster() as running:
        yield running


def create_topic(cluster, request, partitions=1):
    """Create a topic that is named after the test, and return its name."""
    name = request.node.name.replace("[", ".").rstrip("]")
    cluster.create_topic(name, partitions)
    return name


def start_produce(cluster, home, *arguments, **pipes):
    """Start ``kiel produce`` and return its Popen. Standard streams are pipes unless `pipes` overrides them."""
    pipes = dict({"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}, **pipes)
    line = commands.command_line(cluster, "produce", *arguments)
    return subprocess.Popen(
        line, env=commands.environment(home), bufsize=0, preexec_fn=commands.restore_default_sigint, **pipes
    )


def read_records(cluster, name, count, seconds=60):
    """Consume until there are `count` records or `seconds` have passed. Return them sorted by partition and offset."""

    async def main():
        found = []
        deadline = time.monotonic() + seconds
        async with SingleConsumer(addresses_of(cluster), deserializer=bytes, max_wait_time=100) as consumer:
            while len(found) < count and time.monotonic() < deadline:
                found += await consumer.consume_records(name, None if found else SingleConsumer.BEGINNING)
        return sorted(found, key=lambda record: (record.partition, record.offset))

    return asyncio.run(main())


def values(cluster, name, count):
    return [record.value for record in read_records(cluster, name, count)]


def read_until(terminal, text):
    """Return a terminal's output, reading until `text` appears or the other end is closed."""
    printed = ""
    while text not in printed and select.select([terminal], [], [], 60)[0]:
        try:
            printed += os.read(terminal, 65536).decode()
        except OSError:
            break
    return printed


# -- input formats


@pytest.mark.embedded
def test_each_nonblank_stdin_line_becomes_a_record(cluster, request, kiel_cli):
    name = create_topic(cluster, request)
    result = kiel_cli(cluster, "produce", name, data=b"one\r\n\r\ntwo\nthree")
    assert result == (0, "3 records sent to %s (plain lines)\n" % name, "")
    assert values(cluster, name, 3) == [b"one", b"two", b"three"]


@pytest.mark.embedded
def test_csv_file_is_sent_with_key_headers_partition_and_compression(cluster, request, kiel_cli, tmpdir):
    name = create_topic(cluster, request, 3)
    tmpdir.join("people.csv").write_binary("id;name\r\n7;Zoë\r\n8;Bob\r\n".encode("utf-8-sig"))
    arguments = ["--key", "id", "--headers", "source=list", "-H", "empty=", "--partition", 1, "-z", "gzip"]
    result = kiel_cli(cluster, "produce", name, tmpdir.join("people.csv"), *arguments)
    assert result == (0, "2 records sent to %s (CSV, header on line 1, columns: id, name)\n" % name, "")
    headers = [("source", b"list"), ("empty", b"")]
    assert [
        (each.partition, each.key, json.loads(each.value), each.headers) for each in read_records(cluster, name, 2)
    ] == [
        (1, b"7", {"id": "7", "name": "Zoë"}, headers),
        (1, b"8", {"id": "8", "name": "Bob"}, headers),
    ]


@pytest.mark.embedded
def test_kcat_style_key_delimiter_splits_at_first_occurrence(cluster, request, kiel_cli):
    name = create_topic(cluster, request)
    assert kiel_cli(cluster, "produce", name, "-K", "\\t", data=b"a\t1\nb\t2\t3\n")[0] == 0
    assert [(each.key, each.value) for each in read_records(cluster, name, 2)] == [(b"a", b"1"), (b"b", b"2\t3")]


@pytest.mark.embedded
@pytest.mark.parametrize("has_keys", [False, True])
def test_many_lines_keep_their_order(cluster, request, has_keys, kiel_cli, tmpdir):
    name = create_topic(cluster, request)
    count = 40000
    source = tmpdir.join("lines")
    source.write("".join("%d:%d\n" % (number % 10, number) for number in range(count)))
    status, out, err = kiel_cli(cluster, "produce", name, source, *["--delimiter", ":"] if has_keys else [])
    assert (status, out, err) == (0, "40000 records sent to %s (plain lines)\n" % name, "")
    found = [(each.key, each.value) for each in read_records(cluster, name, count)]
    if has_keys:
        assert found == [(b"%d" % (number % 10), b"%d" % number) for number in range(count)]
    else:
        assert found == [(None, b"%d:%d" % (number % 10, number)) for number in range(count)]


@pytest.mark.embedded
@pytest.mark.parametrize("repeats", [1, 200])
def test_null_options_produce_tombstones_and_null_keys(cluster, request, repeats, kiel_cli):
    name = create_topic(cluster, request)
    assert kiel_cli(cluster, "produce", name, "-K:", "-Z", data=b"a:\n:1\nb:2\n" * repeats)[0] == 0
    assert kiel_cli(cluster, "produce", name, "-K:", "--null-marker", "NULL", data=b"c:NULL\nd:\n")[0] == 0
    expected = [(b"a", None), (None, b"1"), (b"b", b"2")] * repeats + [(b"c", None), (b"d", b"")]
    assert [(each.key, each.value) for each in read_records(cluster, name, len(expected))] == expected


# -- rejected lines


@pytest.mark.embedded
def test_invalid_line_is_reported_and_other_lines_are_sent(cluster, request, kiel_cli):
    name = create_topic(cluster, request)
    status, out, err = kiel_cli(cluster, "produce", name, data=JSON_WITH_INVALID_LINE.encode("ascii"))
    cause = "invalid JSON: Expecting value: line 1 column 1 (char 0): 'no'"
    assert (status, err) == (1, "line 2: %s\n" % cause)
    assert out == "2 records sent to %s (JSON lines), 1 rejected\n" % name
    status, out, _ = kiel_cli(cluster, "produce", name, "--json", data=JSON_WITH_INVALID_LINE.encode("ascii"))
    assert status == 1 and json.loads(out) == {"sent": 2, "refused": [{"line": 2, "error": cause}]}
    assert values(cluster, name, 4) == [b'{"id": 1}', b'{"id": 2}'] * 2


@pytest.mark.embedded
def test_oversized_record_is_reported_with_line_number(cluster, request, kiel_cli):
    name = create_topic(cluster, request)
    status, out, err = kiel_cli(cluster, "produce", name, data=b"a\n" + b"x" * 9000000 + b"\nb\n")
    assert status == 1 and err.startswith("line 2: ") and " 90" in err and err.count("\n") == 1
    assert "max_request_bytes" not in err
    assert out == "2 records sent to %s (plain lines), 1 rejected\n" % name
    assert values(cluster, name, 2) == [b"a", b"b"]


@pytest.mark.embedded
def test_lines_before_fatal_oversized_line_are_sent(cluster, request, kiel_cli):
    name = create_topic(cluster, request)
    status, out, err = kiel_cli(cluster, "produce", name, "--json", data=b"a\n" + b"x" * (33 * 1024 * 1024))
    reported = "standard input: line 2 is longer than 32 MiB"
    assert (status, err) == (1, "kiel produce: %s\n" % reported)
    assert json.loads(out) == {"sent": 1, "refused": [], "error": reported}
    assert values(cluster, name, 1) == [b"a"]


# -- streaming input and shutdown


@pytest.mark.embedded
@pytest.mark.parametrize("signal_number, status", [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_lines_of_open_pipe_are_sent_immediately_until_signal(cluster, request, signal_number, status, tmpdir):
    name = create_topic(cluster, request)
    process = start_produce(cluster, tmpdir, name)
    for count in range(1, 4):
        process.stdin.write(b"line %d\n" % count)
        assert len(read_records(cluster, name, count)) == count
    process.stdin.write(b"half a line")
    # The pipe stays open.
    process.send_signal(signal_number)
    assert process.wait(60) == status
    out, err = process.communicate()
    assert out.decode() == "3 records sent to %s (plain lines); stopped after line 3\n" % name
    assert err == b""
    assert values(cluster, name, 3) == [b"line 1", b"line 2", b"line 3"]


@pytest.mark.embedded
def test_stopping_within_a_chunk_sends_and_counts_all_its_lines(cluster, request):
    name = create_topic(cluster, request)
    lines = range(1, 2001)
    records = Records([b"%0100d" % line for line in lines], None, lines, ())

    async def scenario():
        # The buffer is smaller than the chunk, so the producer cannot read it all at once.
        async with Producer(addresses_of(cluster), serializer=bytes, buffer_bytes=16384) as producer:
            sender = RecordSender(producer, name, None, [], None, lambda: None)
            sending = asyncio.ensure_future(sender.send(records))
            while not sender.taken:
                await asyncio.sleep(0)
            sending.cancel()
        await sender.finish()
        return sender.sent, sender.last_line

    assert asyncio.run(scenario()) == (2000, 2000)
    assert values(cluster, name, 2000) == records.values


@pytest.mark.embedded
def test_sigint_before_any_input_exits_with_130(cluster, request, tmpdir):
    name = create_topic(cluster, request)
    master_fd, slave_fd = pty.openpty()
    process = start_produce(cluster, tmpdir, name, stderr=slave_fd)
    os.close(slave_fd)
    read_until(master_fd, "records sent: 0")
    process.send_signal(signal.SIGINT)
    assert process.wait(60) == 130
    assert process.communicate()[0] == b"0 records sent to %s\n" % name.encode("ascii")
    os.close(master_fd)


@pytest.mark.embedded
def test_nonblocking_stdin_is_read_until_eof(cluster, request, tmpdir):
    """If another process has made the pipe non-blocking, an empty pipe must not be mistaken for end of input."""
    name = create_topic(cluster, request)
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    process = start_produce(cluster, tmpdir, name, stdin=read_fd)
    os.close(read_fd)
    os.write(write_fd, b"early\n")
    assert values(cluster, name, 1) == [b"early"]
    os.write(write_fd, b"late\n")
    os.close(write_fd)
    out, err = process.communicate(timeout=60)
    assert (process.returncode, err) == (0, b"") and out.startswith(b"2 records sent")


@pytest.mark.embedded
def test_sigint_reports_unacknowledged_record_count(tmpdir):
    master_fd, slave_fd = pty.openpty()
    with embedded_cluster() as cluster:
        cluster.create_topic("events")
        process = start_produce(cluster, tmpdir, "events", "--timeout-ms", 3000, "--json", "-K:", stderr=slave_fd)
        os.close(slave_fd)
        process.stdin.write(b"k:a\n")
        assert "records sent: 1" in read_until(master_fd, "records sent: 1")
        cluster.broker_down()
        # The rejection of the last line shows that the command has read the others.
        process.stdin.write(b"k:b\nk:c\ninvalid\n")
        assert "line 4" in read_until(master_fd, "line 4")
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130
        out, _ = process.communicate()
    os.close(master_fd)
    assert (json.loads(out)["sent"], json.loads(out)["not_acknowledged"]) == (1, 2)


@pytest.mark.embedded
def test_topic_authorization_error_stops_command(cluster, request, tmpdir):
    """The command exits although stdin is still open, and reports the first line that was not delivered."""
    name = create_topic(cluster, request)
    process = start_produce(cluster, tmpdir, name, "--json")
    process.stdin.write(b"a\n\n")
    assert values(cluster, name, 1) == [b"a"]
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"])
    process.stdin.write(b"b\n")
    assert process.wait(60) == 1
    out, err = process.communicate()
    reported = json.loads(out)["error"]
    assert "line 3" in reported and "%s[0]: TOPIC_AUTHORIZATION_FAILED" % name in reported
    assert err.decode() == "kiel produce: %s\n" % reported
    assert json.loads(out) == {"sent": 1, "refused": [], "not_acknowledged": 1, "error": reported}


# -- terminal output


@pytest.mark.embedded
def test_progress_on_terminal_contains_no_escape_sequences(cluster, request, tmpdir):
    name = create_topic(cluster, request)
    master_fd, slave_fd = pty.openpty()
    process = start_produce(cluster, tmpdir, name, "--format", "json", stderr=slave_fd)
    os.close(slave_fd)
    process.stdin.write(b'{"a": 1}\n\x1b[2J\n')
    printed = read_until(master_fd, "records sent: 1")
    process.stdin.close()
    assert process.wait(60) == 1
    os.close(master_fd)
    assert process.stdout.read().decode() == "1 record sent to %s (JSON lines), 1 rejected\n" % name
    process.stdout.close()
    assert "records sent: 1" in printed and "line 2: invalid JSON" in printed
    assert "\x1b" not in printed


# -- errors


@pytest.mark.embedded
@pytest.mark.parametrize(
    "arguments, problem",
    [
        (["events", "--partition", "7"], "events has no partition 7"),
        (["events", "--partition", "-1"], "--partition"),
        (["events", "nowhere.csv"], "'nowhere.csv': No such file or directory"),
        (["events", "/"], "'/': Is a directory"),
        (["events", "--headers", "a"], "--headers must be NAME=VALUE"),
        (["events", "-K", "\\"], "incomplete escape"),
        (["events", "-K", ";", "--format", "csv"], "with --delimiter"),
        (["events", "-K", ";", "--key", "id"], "with --delimiter"),
        (["", "-"], "249 characters"),
    ],
)
def test_invalid_arguments_exit_with_one_line_error(arguments, problem, kiel_cli):
    with embedded_cluster() as cluster:
        cluster.create_topic("events")
        status, out, err = kiel_cli(cluster, "produce", *arguments)
    assert (status, out, err.count("\n")) == (1, "", 1) and err.startswith("kiel produce: ") and problem in err


def test_unreachable_broker_exits_with_one_line_error(kiel_cli):
    with embedded_cluster() as unreachable:
        unreachable.broker_down()
        status, out, err = kiel_cli(unreachable, "produce", "events", data=b"a\n")
    assert (status, out) == (1, "")
    assert err.startswith("kiel produce: ") and "refused" in err and err.count("\n") == 1


def test_closed_stdin_exits_with_read_error(cluster, tmpdir):
    line = commands.command_line(cluster, "produce", "events")
    assert commands.run(tmpdir, ["sh", "-c", '"$@" <&-', "sh"] + line) == (
        1,
        b"",
        "kiel produce: cannot read standard input: Bad file descriptor\n",
    )


# -- real Kafka


def test_compacted_topic_rejects_records_without_key(kafka, kiel_cli):
    kafka.create_topic("cli-compacted", config={"cleanup.policy": "compact"})
    status, out, err = kiel_cli(kafka, "produce", "cli-compacted", data=b"a\nb\n")
    assert status == 1 and out == "0 records sent to cli-compacted (plain lines), 2 rejected\n"
    assert [line.partition(":")[0] for line in err.splitlines()] == ["line 1", "line 2"]
    assert "INVALID_RECORD" in err
    many = b"".join(b"%d\n" % number for number in range(2000))
    status, out, err = kiel_cli(kafka, "produce", "cli-compacted", data=many)
    assert status == 1 and out == "0 records sent to cli-compacted (plain lines), 2000 rejected\n"
    assert [line.partition(":")[0] for line in err.splitlines()] == ["line %d" % number for number in range(1, 2001)]
    assert kiel_cli(kafka, "produce", "cli-compacted", "-K", "=", data=b"k=1\nk=2\n")[0] == 0
    assert [(each.key, each.value) for each in read_records(kafka, "cli-compacted", 2)] == [(b"k", b"1"), (b"k", b"2")]


def test_only_record_above_max_message_bytes_is_rejected(kafka, kiel_cli):
    """Small records are sent in bulk, so the error reports a count and a line range instead of the exact line."""
    kafka.create_topic("cli-small", config={"max.message.bytes": 2000})
    data = b"".join(b"x" * (3000 if number == 700 else 10) + b"%d\n" % number for number in range(1500))
    status, out, err = kiel_cli(kafka, "produce", "cli-small", data=data)
    assert status == 1 and out == "1499 records sent to cli-small (plain lines), 1 rejected\n"
    assert err.startswith("line 1: between this line and line 1500, 1 ") and err.count("\n") == 1
    found = values(kafka, "cli-small", 1499)
    assert found == [b"x" * 10 + b"%d" % number for number in range(1500) if number != 700]
    status, out, err = kiel_cli(kafka, "produce", "cli-small", "--headers", "a=b", data=data)
    assert err.startswith("line 701: ") and err.count("\n") == 1
