"""Runs ``python -m kiel`` commands, either in a subprocess with pipes or in the test's process."""

import asyncio
import contextlib
import io
import logging
import os
import signal
import subprocess
import sys

from kiel import Producer, cli
from kiel.producing.record_timestamps import copied_timestamp
from tests.support.clients import addresses_of
from tests.support.embedded import ROOT
from tests.support.waiting import block_until

# These variables would pass the developer's own settings to a command.
_KIEL_VARIABLES = ("KIEL_BROKERS", "KIEL_CONFIG", "KIEL_PASSWORD")
UNKNOWN_TOPIC_ERROR = "nowhere: UNKNOWN_TOPIC_OR_PARTITION.*kiel topics create nowhere"


def restore_default_sigint():
    """Restore the default SIGINT handler in a child. A shell's background jobs and their children ignore SIGINT."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def command_line(cluster, command, *arguments):
    """Return the command line, with the cluster's brokers in ``--brokers``."""
    brokers = addresses_of(cluster)
    broker_list = brokers if isinstance(brokers, str) else ",".join(brokers)
    return [sys.executable, "-m", "kiel", command, "--brokers", broker_list] + [str(each) for each in arguments]


def environment(home, **variables):
    """Return this process's environment with a separate home directory, and therefore a separate config file."""
    inherited = {name: value for name, value in os.environ.items() if name not in _KIEL_VARIABLES}
    return dict(inherited, HOME=str(home), PYTHONPATH=ROOT, **variables)


def run(home, argv, **variables):
    """Run the command until it exits, and return (exit status, stdout as bytes, stderr as a string)."""
    completed = subprocess.run(
        argv,
        capture_output=True,
        stdin=subprocess.DEVNULL,
        timeout=60,
        env=environment(home, **variables),
    )
    return completed.returncode, completed.stdout, completed.stderr.decode()


def in_process_runner(cluster, monkeypatch, capsys, caplog):
    """Return a function that runs a command line in this process and returns (exit status, stdout, stderr)."""
    monkeypatch.setenv("KIEL_BROKERS", cluster.bootstrap[0])
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    # "produce" reports failures itself and silences this logger for the whole process. caplog restores the level.
    caplog.set_level(logging.NOTSET, "kiel.producing.outcomes")

    def run(line):
        status = cli.main(line.split())
        captured = capsys.readouterr()
        return status, captured.out, captured.err

    return run


def start(home, argv, stdin=subprocess.DEVNULL):
    """Start the command, and return a Popen with pipes for stdout and stderr."""
    return subprocess.Popen(
        argv,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        stdin=stdin,
        env=environment(home, PYTHONFAULTHANDLER="1"),
        preexec_fn=restore_default_sigint,
    )


@contextlib.contextmanager
def at_prompt(home, argv):
    """Start the command with a terminal as its stdin, and yield its Popen once it waits for confirmation."""
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb"), open(terminal, "rb") as stdin, start(home, argv, stdin) as command:
        try:
            shown = b""
            while not shown.endswith(b"[y/N] "):
                data = os.read(command.stderr.fileno(), 65536)
                assert data, shown
                shown += data
            # A signal that arrives between Python's last check and the read() system call does not interrupt it.
            if os.path.exists("/proc/self/stat"):
                block_until(lambda: _is_sleeping(command.pid))
            yield command
        except subprocess.TimeoutExpired as error:
            command.send_signal(signal.SIGABRT)
            raise AssertionError("the command hangs:\n" + command.communicate()[1].decode()) from error
        finally:
            command.kill()


def _is_sleeping(pid):
    with open("/proc/%d/stat" % pid) as stat:
        return stat.read().rpartition(") ")[2].startswith("S")


def produce_raw_records(cluster, topic, records):
    """Produce `records` in order. Each is a dict of produce() arguments, with the raw value under "message"."""

    async def main():
        async with Producer(addresses_of(cluster), serializer=bytes) as producer:
            calls = [dict(each) for each in records]
            for call in calls:
                if isinstance(call.get("timestamp"), int):
                    call["timestamp"] = copied_timestamp(call["timestamp"])
            await asyncio.gather(*[producer.produce(topic, **dict({"partition": 0}, **each)) for each in calls])

    asyncio.run(main())


def printed_commands(stderr, purpose="To undo"):
    """Return the arguments of each command that a command printed for this purpose, as bash parses them."""
    lines = [line.partition(" options: ")[2] for line in stderr.splitlines() if line.startswith(purpose)]
    script = "kiel() { printf '%s\\0' \"$@\"; }; "
    return [subprocess.check_output(["bash", "-c", script + line]).decode().split("\0")[:-1] for line in lines]
