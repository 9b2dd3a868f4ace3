"""``kiel consume``: exact output, committed offsets and exit status."""

import asyncio
import json
import os
import pty
import re
import signal
import subprocess
import threading
import time

import pytest

from kiel import Admin, ManagedConsumer
from tests.support import commands
from tests.support.commands import UNKNOWN_TOPIC_ERROR
from tests.support.embedded import embedded_cluster

pytestmark = pytest.mark.slow


EMPTY = "warning: topic orders has no records in the selected range\n"

FROM_START = ("--from", "beginning", "--until", "end")


@pytest.fixture
def cluster():
    with embedded_cluster() as running:
        running.create_topic("orders", 2)
        records = [dict(message=b"%d" % number, key=b"k%d" % number, partition=number % 2) for number in range(6)]
        records[5]["message"] = None
        commands.produce_raw_records(running, "orders", records)
        yield running


def consume_output(cluster, kiel_cli, *arguments):
    """Run ``kiel consume`` and return its stdout. The command must succeed and warn only about an empty range."""
    status, out, err = kiel_cli(cluster, "consume", *arguments)
    assert status == 0 and (err == "" or (not out and re.fullmatch("warning: .* has no records in the .*\n", err)))
    return out.encode("utf-8", "surrogateescape")


def committed(cluster, group, topic):
    """Return {partition: committed offset} without joining, since a member commits its own starting offsets."""

    async def main():
        async with Admin(cluster.bootstrap) as admin:
            return (await admin.committed(group, topic)).get(topic, {})

    return asyncio.run(main())


# -- output


@pytest.mark.embedded
def test_prints_values_of_one_or_all_partitions_until_end_offset(cluster, kiel_cli):
    assert consume_output(cluster, kiel_cli, "orders", "--partition", 1, *FROM_START) == b"1\n3\nnull\n"
    assert sorted(consume_output(cluster, kiel_cli, "orders", *FROM_START).split()) == [
        b"0",
        b"1",
        b"2",
        b"3",
        b"4",
        b"null",
    ]


@pytest.mark.embedded
@pytest.mark.parametrize(
    "arguments, numbers",
    [
        (["--from", 1, "--until", "end"], [2, 4]),
        (["--from", -1, "--until", "end"], [4]),
        (["--from", "0=2", "--until", "end"], [4]),
        (["--from", -100, "--until", 2], [0, 2]),
        (["--from", "beginning", "--count", 2], [0, 2]),
        (["-o", "earliest", "-e"], [0, 2, 4]),
        (["--from", "EARLIEST", "--until", "latest", "-c", 1], [0]),
        (["--from", "end", "-e"], []),
        (["--from", "beginning", "--until", 0], []),
    ],
)
def test_from_until_and_count_select_offset_range(cluster, arguments, numbers, kiel_cli):
    printed = consume_output(cluster, kiel_cli, "orders", "-p", 0, *arguments)
    assert printed == b"".join(b"%d\n" % number for number in numbers)


@pytest.mark.embedded
def test_prints_template_or_json_format_and_applies_filter(cluster, kiel_cli):
    arguments = ("orders", "--partition", 1, *FROM_START)
    assert consume_output(cluster, kiel_cli, *arguments, "--format", r"{partition}/{offset} {key}: {value}\n") == (
        b"1/0 k1: 1\n1/1 k3: 3\n1/2 k5: null\n"
    )
    (line,) = consume_output(cluster, kiel_cli, *arguments, "--format", "json", "--filter", "k3").splitlines()
    reported = json.loads(line)
    assert abs(reported.pop("timestamp") / 1000 - time.time()) < 600
    assert reported == {"topic": "orders", "partition": 1, "offset": 1, "key": "k3", "value": "3", "headers": []}
    assert consume_output(cluster, kiel_cli, "orders", "-o", "beginning", "--filter", "k", "--count", 1) in (
        b"0\n",
        b"1\n",
    )


@pytest.mark.embedded
def test_control_characters_are_escaped_only_on_terminal(cluster, kiel_cli, tmpdir):
    cluster.create_topic("nasty")
    commands.produce_raw_records(cluster, "nasty", [{"message": b"\x1b[2J\xff\n"}])
    master_fd, slave_fd = pty.openpty()
    line = commands.command_line(cluster, "consume", "nasty", *FROM_START)
    status = subprocess.call(line, stdout=slave_fd, env=commands.environment(tmpdir), timeout=60)
    os.close(slave_fd)
    assert (status, os.read(master_fd, 1000)) == (0, b"\\x1b[2J\\xff\\n\r\n")
    os.close(master_fd)
    assert consume_output(cluster, kiel_cli, "nasty", *FROM_START) == b"\x1b[2J\xff\n\n"


@pytest.mark.embedded
def test_start_offset_outside_log_is_reported(cluster, kiel_cli):
    warning = "warning: offset out of range in topic orders; using 3 instead of 99 for partition 0\n"
    assert kiel_cli(cluster, "consume", "orders", "-p", 0, "--from", 99, "-e") == (0, "", warning + EMPTY)


# -- shutdown


@pytest.mark.embedded
@pytest.mark.parametrize("start, reader, printed", [("beginning", "head -1", b"0\n"), ("end", "true", b"")])
def test_closed_output_pipe_exits_with_141(cluster, start, reader, printed, tmpdir):
    """The command also exits if there are no records to write."""
    line = commands.command_line(cluster, "consume", "orders", "--from", start, "--partition", 0)
    script = '"$@" | %s; echo "${PIPESTATUS[0]}"' % reader
    assert commands.run(tmpdir, ["bash", "-c", script, "bash"] + line) == (0, printed + b"141\n", "")


@pytest.mark.embedded
@pytest.mark.parametrize("signal_number, status", [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_sigint_and_sigterm_commit_printed_records(cluster, signal_number, status, tmpdir):
    group = "stopped-%d" % status
    process = commands.start(
        tmpdir, commands.command_line(cluster, "consume", "orders", "--from", "beginning", "--group", group)
    )
    printed = [process.stdout.readline() for _ in range(6)]
    process.send_signal(signal_number)
    assert process.communicate(timeout=60) == (b"", b"") and process.returncode == status
    assert sorted(printed) == [b"0\n", b"1\n", b"2\n", b"3\n", b"4\n", b"null\n"]
    assert committed(cluster, group, "orders") == {0: 3, 1: 3}


@pytest.mark.embedded
def test_stalled_pipe_does_not_block_shutdown(cluster, tmpdir):
    cluster.create_topic("much", 8)
    commands.produce_raw_records(
        cluster, "much", [{"message": b"x" * 100000, "partition": number % 8} for number in range(32)]
    )
    line = commands.command_line(cluster, "consume", "much", "--from", "beginning", "--group", "slow")
    process = commands.start(tmpdir, line)
    assert os.read(process.stdout.fileno(), 1) == b"x"
    process.send_signal(signal.SIGINT)
    assert process.wait(60) == 130
    assert process.stderr.read() == b""
    process.stdout.close()
    process.stderr.close()
    # The first chunk was only partly written, so no offset has advanced.
    assert not any(committed(cluster, "slow", "much").values())


# -- errors


@pytest.mark.embedded
@pytest.mark.parametrize(
    "arguments, problem",
    [
        (["orders", "--from", "noon"], "--from must be beginning, end"),
        (["orders", "--count", "0"], "--count .*1"),
        (["orders", "--partition", "2"], "orders has no partition 2.*0 to 1"),
        (["orders", "--from", "0=1"], r"partitions \[0\].*\[0, 1\]"),
        (["orders", "--group", "g", "--partition", "1"], "--partition with --group"),
        (["orders", "--group", "g", "--from", "2h"], "beginning or end.*groups reset"),
        (["orders", "--from", "1714564800000"], "looks like a timestamp; use --from @1714564800000 "),
        (["orders", "--until", "1714564800"], "looks like a timestamp; use --until @1714564800000 "),
        (["nowhere"], UNKNOWN_TOPIC_ERROR),
    ],
)
def test_invalid_arguments_exit_with_one_line_error(cluster, arguments, problem, kiel_cli):
    status, out, err = kiel_cli(cluster, "consume", *arguments)
    assert (status, out) == (1, "") and re.fullmatch("kiel consume: .*%s.*\n" % problem, err)


@pytest.mark.embedded
def test_unreachable_broker_error_names_address_and_suggests_doctor(kiel_cli):
    with embedded_cluster() as unreachable:
        unreachable.broker_down()
        status, out, err = kiel_cli(unreachable, "consume", "orders")
    assert (status, out) == (1, "")
    assert re.fullmatch("kiel consume: .*%s.*Connection refused.*kiel doctor.*\n" % unreachable.brokers[0], err)


@pytest.mark.embedded
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="requires /dev/full")
def test_full_disk_exits_with_write_error(cluster, tmpdir):
    line = commands.command_line(cluster, "consume", "orders", *FROM_START)
    with open("/dev/full", "wb") as full:
        result = subprocess.run(line, stdout=full, stderr=subprocess.PIPE, env=commands.environment(tmpdir), timeout=60)
    assert (result.returncode, result.stderr) == (
        1,
        b"kiel consume: cannot write the output: No space left on device\n",
    )


# -- real Kafka


def test_duration_bounds_select_by_timestamp_and_new_records_are_printed(kafka, kiel_cli, tmpdir):
    kafka.create_topic("cli-times", config={"retention.ms": -1})
    day = 86400000
    now = int(time.time() * 1000)
    records = [{"message": b"%d" % days, "timestamp": now - days * day} for days in (9, 5, 1)]
    commands.produce_raw_records(kafka, "cli-times", records)
    assert consume_output(kafka, kiel_cli, "cli-times", "--from", "6d", "--until", "2d") == b"5\n"
    assert consume_output(kafka, kiel_cli, "cli-times", "--from", "1h", "--until", "end") == b""
    process = commands.start(tmpdir, commands.command_line(kafka, "consume", "cli-times", "--from", "2d"))
    assert process.stdout.readline() == b"1\n"
    for number in range(3):
        commands.produce_raw_records(kafka, "cli-times", [{"message": b"new %d" % number}])
        assert process.stdout.readline() == b"new %d\n" % number
    process.send_signal(signal.SIGINT)
    assert process.communicate(timeout=60) == (b"", b"") and process.returncode == 130


def test_group_commits_only_up_to_last_printed_record(kafka, kiel_cli):
    kafka.create_topic("cli-jobs")
    commands.produce_raw_records(kafka, "cli-jobs", [{"message": b"%d" % number} for number in range(10)])
    arguments = ("cli-jobs", "--group", "workers", "--from", "beginning")
    assert consume_output(kafka, kiel_cli, *arguments, "--count", 3) == b"0\n1\n2\n"
    assert committed(kafka, "workers", "cli-jobs") == {0: 3}
    assert consume_output(kafka, kiel_cli, *arguments, "--until", 5) == b"3\n4\n"
    assert committed(kafka, "workers", "cli-jobs") == {0: 5}
    assert consume_output(kafka, kiel_cli, *arguments, "--count", 1, "--filter", "7") == b"7\n"
    assert committed(kafka, "workers", "cli-jobs") == {0: 8}
    assert consume_output(kafka, kiel_cli, *arguments, "--until", "end") == b"8\n9\n"
    assert consume_output(kafka, kiel_cli, *arguments, "--until", "end") == b""
    assert committed(kafka, "workers", "cli-jobs") == {0: 10}


def test_resumed_group_prints_new_records_of_previously_empty_partitions(kafka, kiel_cli):
    kafka.create_topic("cli-empty", 3)
    commands.produce_raw_records(kafka, "cli-empty", [{"message": b"first", "partition": 1}])
    arguments = ("cli-empty", "--group", "late", "--until", "end")
    assert consume_output(kafka, kiel_cli, *arguments, "--from-beginning") == b"first\n"
    commands.produce_raw_records(
        kafka, "cli-empty", [{"message": b"%d" % number, "partition": number} for number in range(3)]
    )
    assert sorted(consume_output(kafka, kiel_cli, *arguments).splitlines()) == [b"0", b"1", b"2"]


def test_group_member_without_partitions_exits_if_the_group_has_nothing_to_read(kafka, kiel_cli):
    kafka.create_topic("cli-taken")
    assigned = threading.Event()
    stop = threading.Event()

    async def hold_partition():
        # The range assignor gives a single partition to the member whose id sorts first.
        settings = {"client_id": "a", "heartbeat_interval_ms": 100, "max_wait_time": 100}
        async with ManagedConsumer(kafka.bootstrap, "cli-taken", ["cli-taken"], **settings) as member:
            while not stop.is_set():
                await member.consume("cli-taken")
                if member.allocation.get("cli-taken"):
                    assigned.set()

    thread = threading.Thread(target=asyncio.run, args=[hold_partition()])
    thread.start()
    try:
        assert assigned.wait(60)
        status, out, err = kiel_cli(kafka, "consume", "cli-taken", "--group", "cli-taken", "--yes", *FROM_START)
    finally:
        stop.set()
        thread.join()
    assert (status, out) == (0, "") and "topic cli-taken has no records in the selected range" in err


@pytest.mark.embedded
@pytest.mark.parametrize("until, printed", [("end", b"0\n2\n4\n"), ("0s", b"0\n2\n4\n"), ("-1", b"0\n2\n")])
def test_range_that_ends_in_the_past_starts_at_the_beginning(cluster, kiel_cli, until, printed):
    assert consume_output(cluster, kiel_cli, "orders", "-p", 0, "--until", until) == printed


@pytest.mark.embedded
@pytest.mark.parametrize(
    "line, hint",
    [
        ("consume orders --from end -e", "pass --from beginning"),
        ("consume orders --until 2", "pass --from beginning"),
        ("consume orders --group new --from end -e", "group new starts at its committed offsets"),
        ("copy orders other --from 2 --until 1", ""),
        ("replay orders --from end", ""),
    ],
)
def test_empty_range_is_mentioned(cluster, kiel_cli, line, hint):
    cluster.create_topic("other", 2)
    status, _, err = kiel_cli(cluster, *line.split())
    assert status == 0 and err.startswith(EMPTY.strip()) and hint in err
