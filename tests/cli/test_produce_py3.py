"""``kiel produce`` as a shell runs it: which records there are in the end, what it says, and how it ends."""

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

BAD = '{"id": 1}\nno\n{"id": 2}\n'


@pytest.fixture(scope="module")
def cluster():
    with embedded_cluster() as running:
        yield running


def topic(cluster, request, partitions=1):
    """A topic of the test's own."""
    name = request.node.name.replace("[", ".").rstrip("]")
    cluster.create_topic(name, partitions)
    return name


def begin(cluster, home, *arguments, **pipes):
    """Start it with pipes, or what else is named: a Popen."""
    pipes = dict({"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}, **pipes)
    line = commands.line_of(cluster, "produce", *arguments)
    return subprocess.Popen(
        line, env=commands.environment(home), bufsize=0, preexec_fn=commands.hears_of_ctrl_c, **pipes
    )


def there(cluster, name, count, seconds=60):
    """The first `count` records of a topic, by partition and offset; fewer if no more come in time."""

    async def main():
        found = []
        end = time.monotonic() + seconds
        async with SingleConsumer(addresses_of(cluster), deserializer=bytes, max_wait_time=100) as consumer:
            while len(found) < count and time.monotonic() < end:
                found += await consumer.consume_records(name, None if found else SingleConsumer.BEGINNING)
        return sorted(found, key=lambda record: (record.partition, record.offset))

    return asyncio.run(main())


def values(cluster, name, count):
    return [record.value for record in there(cluster, name, count)]


def read_until(terminal, text):
    """What is written on a terminal until the text is there, or nobody has it open any more."""
    shown = ""
    while text not in shown and select.select([terminal], [], [], 60)[0]:
        try:
            shown += os.read(terminal, 65536).decode()
        except OSError:
            break
    return shown


# -- what becomes records


@pytest.mark.embedded
def test_lines_of_a_pipe(cluster, request, kiel_cli):
    name = topic(cluster, request)
    result = kiel_cli(cluster, "produce", name, data=b"one\r\n\r\ntwo\nthree")
    assert result == (0, "3 records sent to %s (plain lines)\n" % name, "")
    assert values(cluster, name, 3) == [b"one", b"two", b"three"]


@pytest.mark.embedded
def test_a_table_with_keys_headers_and_a_codec(cluster, request, kiel_cli, tmpdir):
    name = topic(cluster, request, 3)
    tmpdir.join("people.csv").write_binary("id;name\r\n7;Zoë\r\n8;Bob\r\n".encode("utf-16"))
    arguments = ["--key", "id", "--headers", "source=list", "-H", "empty=", "--partition", 1, "-z", "gzip"]
    result = kiel_cli(cluster, "produce", name, tmpdir.join("people.csv"), *arguments)
    assert result == (0, "2 records sent to %s (CSV, header on line 1)\n" % name, "")
    headers = [("source", b"list"), ("empty", b"")]
    assert [(each.partition, each.key, json.loads(each.value), each.headers) for each in there(cluster, name, 2)] == [
        (1, b"7", {"id": "7", "name": "Zoë"}, headers),
        (1, b"8", {"id": "8", "name": "Bob"}, headers),
    ]


@pytest.mark.embedded
def test_keys_as_kcat_has_them(cluster, request, kiel_cli):
    name = topic(cluster, request)
    assert kiel_cli(cluster, "produce", name, "-K", "\\t", data=b"a\t1\nb\t2\t3\n")[0] == 0
    assert [(each.key, each.value) for each in there(cluster, name, 2)] == [(b"a", b"1"), (b"b", b"2\t3")]


@pytest.mark.embedded
@pytest.mark.parametrize("has_keys", [False, True])
def test_many_lines_keep_their_order(cluster, request, has_keys, kiel_cli, tmpdir):
    name = topic(cluster, request)
    count = 40000
    source = tmpdir.join("lines")
    source.write("".join("%d:%d\n" % (number % 10, number) for number in range(count)))
    status, out, err = kiel_cli(cluster, "produce", name, source, *["--delimiter", ":"] if has_keys else [])
    assert (status, out, err) == (0, "40000 records sent to %s (plain lines)\n" % name, "")
    found = [(each.key, each.value) for each in there(cluster, name, count)]
    if has_keys:
        assert found == [(b"%d" % (number % 10), b"%d" % number) for number in range(count)]
    else:
        assert found == [(None, b"%d:%d" % (number % 10, number)) for number in range(count)]


@pytest.mark.embedded
@pytest.mark.parametrize("repeats", [1, 200])
def test_tombstones(cluster, request, repeats, kiel_cli):
    name = topic(cluster, request)
    assert kiel_cli(cluster, "produce", name, "-K:", "-Z", data=b"a:\n:1\nb:2\n" * repeats)[0] == 0
    assert kiel_cli(cluster, "produce", name, "-K:", "--null-marker", "NULL", data=b"c:NULL\nd:\n")[0] == 0
    expected = [(b"a", None), (None, b"1"), (b"b", b"2")] * repeats + [(b"c", None), (b"d", b"")]
    assert [(each.key, each.value) for each in there(cluster, name, len(expected))] == expected


# -- what is refused


@pytest.mark.embedded
def test_lines_that_are_refused_do_not_keep_the_others(cluster, request, kiel_cli):
    name = topic(cluster, request)
    status, out, err = kiel_cli(cluster, "produce", name, data=BAD.encode("ascii"))
    cause = "invalid JSON: Expecting value: line 1 column 1 (char 0): 'no'"
    assert (status, err) == (1, "line 2: %s\n" % cause)
    assert out == "2 records sent to %s (JSON lines), 1 rejected\n" % name
    status, out, _ = kiel_cli(cluster, "produce", name, "--json", data=BAD.encode("ascii"))
    assert status == 1 and json.loads(out) == {"sent": 2, "refused": [{"line": 2, "error": cause}]}
    assert values(cluster, name, 4) == [b'{"id": 1}', b'{"id": 2}'] * 2


@pytest.mark.embedded
def test_a_record_that_is_too_large_is_named(cluster, request, kiel_cli):
    name = topic(cluster, request)
    status, out, err = kiel_cli(cluster, "produce", name, data=b"a\n" + b"x" * 9000000 + b"\nb\n")
    assert status == 1 and err.startswith("line 2: ") and " 90" in err and err.count("\n") == 1
    assert "max_request_bytes" not in err
    assert out == "2 records sent to %s (plain lines), 1 rejected\n" % name
    assert values(cluster, name, 2) == [b"a", b"b"]


@pytest.mark.embedded
def test_what_came_before_the_end_of_a_file_that_is_no_text(cluster, request, kiel_cli):
    name = topic(cluster, request)
    status, out, err = kiel_cli(cluster, "produce", name, "--json", data=b"a\n" + b"x" * (33 * 1024 * 1024))
    reported = "standard input: line 2 is longer than 32 MiB"
    assert (status, err) == (1, "kiel produce: %s\n" % reported)
    assert json.loads(out) == {"sent": 1, "refused": [], "error": reported}
    assert values(cluster, name, 1) == [b"a"]


# -- a live pipe, and how it ends


@pytest.mark.embedded
@pytest.mark.parametrize("number, status", [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_each_line_is_sent_as_it_comes(cluster, request, number, status, tmpdir):
    name = topic(cluster, request)
    process = begin(cluster, tmpdir, name)
    for count in range(1, 4):
        process.stdin.write(b"line %d\n" % count)
        assert len(there(cluster, name, count)) == count
    process.stdin.write(b"half a line")
    # The pipe stays open.
    process.send_signal(number)
    assert process.wait(60) == status
    out, err = process.communicate()
    assert out.decode() == "3 records sent to %s (plain lines); stopped after line 3\n" % name
    assert err == b""
    assert values(cluster, name, 3) == [b"line 1", b"line 2", b"line 3"]


@pytest.mark.embedded
def test_stopping_within_a_chunk_sends_and_counts_all_its_lines(cluster, request):
    name = topic(cluster, request)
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
def test_a_pipe_that_is_silent_from_the_start(cluster, request, tmpdir):
    name = topic(cluster, request)
    ours, theirs = pty.openpty()
    process = begin(cluster, tmpdir, name, stderr=theirs)
    os.close(theirs)
    read_until(ours, "records sent: 0")
    process.send_signal(signal.SIGINT)
    assert process.wait(60) == 130
    assert process.communicate()[0] == b"0 records sent to %s\n" % name.encode("ascii")
    os.close(ours)


@pytest.mark.embedded
def test_a_reader_that_shares_its_pipe(cluster, request, tmpdir):
    """Where somebody else has set that reads don't wait, a silent pipe isn't at its end."""
    name = topic(cluster, request)
    ours, theirs = os.pipe()
    os.set_blocking(ours, False)
    process = begin(cluster, tmpdir, name, stdin=ours)
    os.close(ours)
    os.write(theirs, b"early\n")
    assert values(cluster, name, 1) == [b"early"]
    os.write(theirs, b"late\n")
    os.close(theirs)
    out, err = process.communicate(timeout=60)
    assert (process.returncode, err) == (0, b"") and out.startswith(b"2 records sent")


@pytest.mark.embedded
def test_ctrl_c_says_what_no_broker_has_acknowledged(tmpdir):
    ours, theirs = pty.openpty()
    with embedded_cluster() as cluster:
        cluster.create_topic("events")
        process = begin(cluster, tmpdir, "events", "--timeout-ms", 3000, "--json", "-K:", stderr=theirs)
        os.close(theirs)
        process.stdin.write(b"k:a\n")
        assert "records sent: 1" in read_until(ours, "records sent: 1")
        cluster.broker_down()
        # The rejection of the last line shows that the command has read the others.
        process.stdin.write(b"k:b\nk:c\ninvalid\n")
        assert "line 4" in read_until(ours, "line 4")
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130
        out, _ = process.communicate()
    os.close(ours)
    assert (json.loads(out)["sent"], json.loads(out)["not_acknowledged"]) == (1, 2)


@pytest.mark.embedded
def test_a_refusal_that_is_about_all_records_ends_it(cluster, request, tmpdir):
    """It ends though the pipe is open, and says from where on something is missing."""
    name = topic(cluster, request)
    process = begin(cluster, tmpdir, name, "--json")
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


# -- a terminal


@pytest.mark.embedded
def test_progress_is_for_a_terminal_that_nothing_steers(cluster, request, tmpdir):
    name = topic(cluster, request)
    ours, theirs = pty.openpty()
    process = begin(cluster, tmpdir, name, "--format", "json", stderr=theirs)
    os.close(theirs)
    process.stdin.write(b'{"a": 1}\n\x1b[2J\n')
    shown = read_until(ours, "records sent: 1")
    process.stdin.close()
    assert process.wait(60) == 1
    os.close(ours)
    assert process.stdout.read().decode() == "1 record sent to %s (JSON lines), 1 rejected\n" % name
    process.stdout.close()
    assert "records sent: 1" in shown and "line 2: invalid JSON" in shown
    assert "\x1b" not in shown


# -- what can't be right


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
        (["", "-"], "249 characters"),
    ],
)
def test_errors_say_what_is_wrong(arguments, problem, kiel_cli):
    with embedded_cluster() as cluster:
        cluster.create_topic("events")
        status, out, err = kiel_cli(cluster, "produce", *arguments)
    assert (status, out, err.count("\n")) == (1, "", 1) and err.startswith("kiel produce: ") and problem in err


def test_a_broker_that_is_not_there(kiel_cli):
    with embedded_cluster() as gone:
        gone.broker_down()
        status, out, err = kiel_cli(gone, "produce", "events", data=b"a\n")
    assert (status, out) == (1, "")
    assert err.startswith("kiel produce: ") and "refused" in err and err.count("\n") == 1


def test_a_standard_input_that_is_closed(cluster, tmpdir):
    line = commands.line_of(cluster, "produce", "events")
    assert commands.run(tmpdir, ["sh", "-c", '"$@" <&-', "sh"] + line) == (
        1,
        b"",
        "kiel produce: cannot read standard input: Bad file descriptor\n",
    )


# -- a real Kafka


def test_a_compacted_topic_refuses_records_without_a_key(kafka, kiel_cli):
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
    assert [(each.key, each.value) for each in there(kafka, "cli-compacted", 2)] == [(b"k", b"1"), (b"k", b"2")]


def test_records_that_are_larger_than_a_topic_takes(kafka, kiel_cli):
    """Many small ones are sent together: it is said how many of them were refused, and not which."""
    kafka.create_topic("cli-small", config={"max.message.bytes": 2000})
    data = b"".join(b"x" * (3000 if number == 700 else 10) + b"%d\n" % number for number in range(1500))
    status, out, err = kiel_cli(kafka, "produce", "cli-small", data=data)
    assert status == 1 and out == "1499 records sent to cli-small (plain lines), 1 rejected\n"
    assert err.startswith("line 1: between this line and line 1500, 1 ") and err.count("\n") == 1
    found = values(kafka, "cli-small", 1499)
    assert found == [b"x" * 10 + b"%d" % number for number in range(1500) if number != 700]
    status, out, err = kiel_cli(kafka, "produce", "cli-small", "--headers", "a=b", data=data)
    assert err.startswith("line 701: ") and err.count("\n") == 1
