import json
import select
import signal
import subprocess
import sys

import pytest

from kiel.testing import remote
from kiel.testing.remote import spawn
from tests.support.embedded import ROOT
from tests.testing.wire import Wire

pytestmark = pytest.mark.embedded


@pytest.fixture
def start():
    """start(*options): a `python -m kiel.testing` of which tests have the pipes."""
    started = []

    def start(*options):
        process = subprocess.Popen(
            [sys.executable, "-m", "kiel.testing"] + list(options),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=ROOT,
            universal_newlines=True,
            close_fds=True,
        )
        started.append(process)
        return process

    yield start
    for process in started:
        if process.poll() is None:
            process.kill()
        for pipe in (process.stdin, process.stdout, process.stderr):
            pipe.close()
        process.wait()


def tell(process, line):
    process.stdin.write(line + "\n")
    process.stdin.flush()
    return json.loads(process.stdout.readline())


def test_it_says_where_it_is_takes_commands_and_ends_with_its_stdin(start):
    process = start("--brokers", "2", "--topic", "events:3", "--topic", "other")
    hello = json.loads(process.stdout.readline())
    assert hello["bootstrap"] == ",".join(hello["brokers"]) and len(hello["brokers"]) == 2
    done = {"result": None}
    assert tell(process, '{"call": "create_topic", "kwargs": {"name": "more", "partitions": 2}}') == done
    assert tell(process, '{"call": "push_errors", "args": ["produce", ["REQUEST_TIMED_OUT"]]}') == done
    with Wire(str(hello["brokers"][0])) as wire:
        topics = wire.metadata("events", "other", "more").topics
    assert [len(topic.partitions) for topic in topics] == [3, 1, 2]
    process.stdin.close()
    assert process.wait() == 0
    assert process.stderr.read() == ""


def test_a_bad_command_is_answered_and_the_next_one_too(start):
    process = start()
    process.stdout.readline()
    for line, error in [
        ("create_topic", "ValueError"),
        ("[]", "ConfigurationError"),
        ('{"call": "close"}', "ConfigurationError"),
        ('{"call": "create_topic"}', "TypeError"),
        ('{"call": "create_topic", "args": 3}', "TypeError"),
        ('{"call": "broker_down", "args": [7]}', "ConfigurationError"),
        ('{"call": "requests"}', "UsageError"),
    ]:
        answer = tell(process, line)
        assert error in (answer["error"], {"JSONDecodeError": "ValueError"}.get(answer["error"])), line
        assert answer["message"]
    assert tell(process, '{"call": "create_topic", "args": ["events"]}') == {"result": None}


@pytest.mark.parametrize("option", [("--brokers", "0"), ("--topic", "events:many"), ("--topic", "events:0")])
def test_options_that_cannot_be_right(start, option):
    process = start(*option)
    assert process.wait() == 1
    assert process.stdout.read() == ""
    assert "kiel.testing" in process.stderr.read()


def test_ctrl_c_ends_it_quietly(start):
    # A process that ignores the signal, as the shell has jobs in the background do, has children that ignore it.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        process = start()
    finally:
        signal.signal(signal.SIGINT, before)
    process.stdout.readline()
    process.send_signal(signal.SIGINT)
    # Python handles a signal that arrives just before a blocking read only when that read returns.
    if not select.select([process.stdout], [], [], 20)[0]:
        process.send_signal(signal.SIGINT)
    assert process.wait() == 130
    assert process.stderr.read() == ""


def test_spawn_creates_the_topics():
    with spawn({"events": 2}) as brokers, Wire(brokers[0]) as wire:
        assert len(wire.metadata("events").topics[0].partitions) == 2


def test_unknown_call_lists_the_available_ones():
    assert "values, wait_until_caught_up" in remote.answer(None, '{"call": "records"}')["message"]


def test_invalid_partition_count_names_the_option(capsys):
    with pytest.raises(SystemExit):
        remote.main(["--topic", "events:many"])
    assert "--topic must have the form NAME[:PARTITIONS], not events:many" in capsys.readouterr().err
