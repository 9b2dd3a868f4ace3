"""The fallbacks for Windows, tested in processes from which the POSIX facilities are removed."""

import signal
import subprocess
import sys

import pytest

from tests.support import commands

WITHOUT_POSIX = """
import asyncio, os, select, sys
for name in "add_signal_handler", "remove_signal_handler":
    delattr(asyncio.SelectorEventLoop, name)
for module, name in (select, "poll"), (os, "memfd_create"), (os, "fork"), (os, "register_at_fork"):
    if hasattr(module, name):
        delattr(module, name)
"""
COMMAND = "from kiel import cli; sys.exit(cli.main())"
SERVICE = """
import kiel

async def main():
    async with kiel.Producer(sys.argv[1], linger_ms=100000) as producer:
        producer.produce("orders", "last")
        asyncio.get_running_loop().call_soon(lambda: print("ready", flush=True))
        await kiel.run_until_stopped(producer)
        print(producer.unsent_count, flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""

pytestmark = [pytest.mark.slow, pytest.mark.embedded]
stop_signals = pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])


@pytest.fixture
def start(kiel_cluster, tmp_path):
    """Return a function that starts a program without the facilities."""
    kiel_cluster.create_topic("orders", 1)
    started = []

    def start(program, *arguments):
        started.append(
            subprocess.Popen(
                [sys.executable, "-c", WITHOUT_POSIX + program, *arguments],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                preexec_fn=commands.restore_default_sigint,
                env=commands.environment(tmp_path, KIEL_BROKERS=kiel_cluster.brokers[0]),
            )
        )
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


@stop_signals
def test_run_until_stopped_flushes_and_restores_the_default_handlers(start, kiel_cluster, number):
    process = start(SERVICE, kiel_cluster.brokers[0])
    assert process.stdout.readline() == b"ready\n"
    process.send_signal(number)
    assert process.stdout.readline() == b"0\n"
    process.send_signal(signal.SIGTERM)
    assert process.wait(60) == -signal.SIGTERM and process.stderr.read() == b""


@stop_signals
def test_cli_produce_and_consume_stop_gracefully_on_signal(start, number):
    producing = start(COMMAND, "produce", "orders")
    consuming = start(COMMAND, "consume", "orders", "--from", "beginning")
    producing.stdin.write(b"first\n")
    assert consuming.stdout.readline() == b"first\n"
    for process in producing, consuming:
        process.send_signal(number)
        assert process.wait(60) == 128 + number and process.stderr.read() == b""
    assert producing.stdout.read().startswith(b"1 record sent")


def test_cli_consume_with_no_output_works_without_select_poll(start, kiel_cluster):
    commands.produce_raw_records(kiel_cluster, "orders", [{"message": b"first"}])
    process = start(COMMAND, "consume", "orders", "--from", "beginning", "--until", "end", "--filter", "other")
    assert process.communicate(timeout=60) == (b"", b"") and process.returncode == 0
