"""The examples run on an event loop without signal handlers, as on Windows."""

import contextlib
import pathlib
import subprocess
import sys

import pytest

from tests.support import flights, hosted_service

EXAMPLES = pathlib.Path(__file__).resolve().parents[2] / "examples"
# Windows cannot send Ctrl-C to a single process, so the example raises it when it receives a byte.
LAUNCHER = """
import asyncio, os, runpy, shutil, signal, sys, threading
import kiel.testing
if sys.platform != "win32":
    del asyncio.SelectorEventLoop.add_signal_handler

def interrupt():
    if os.read(0, 1):
        signal.raise_signal(signal.SIGINT)

threading.Thread(target=interrupt, daemon=True).start()
del sys.argv[0]
if sys.argv[0] == "counter.py":
    sys.platform = "win32"
runpy.run_path(sys.argv[0], run_name="__main__")
"""

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def running(*arguments):
    command = [sys.executable, "-u", "-c", LAUNCHER, *arguments]
    streams = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    with subprocess.Popen(command, cwd=EXAMPLES, text=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def run(*arguments):
    with running(*arguments) as process:
        output, _ = process.communicate()
    return process.returncode, output


def interrupt_after(text, *arguments):
    """Return the exit status, and the output after the first line that contains `text`."""
    with running(*arguments) as process:
        assert any(text in line for line in process.stdout)
        output, _ = process.communicate("x")
    return process.returncode, output


@pytest.fixture
def flight_data():
    flights.environment()


def test_demo_verifies_both_stages(flight_data):
    status, output = run("flights.py", "--flights", "3000")
    assert status == 0 and output.count("All 3,000 flights were consumed") == 2, output


def test_demo_stops_on_ctrl_c(flight_data):
    status, output = interrupt_after("member 1 is assigned", "flights.py")
    assert status == 130 and output.endswith("interrupted\n"), output


def test_webhook_sender_stops_on_ctrl_c(kiel_cluster, tmp_path):
    kiel_cluster.create_topic("events", 1)
    kiel_cluster.produce("events", "paid", key="unknown")
    tenants = tmp_path / "tenants.json"
    tenants.write_text("{}")
    arguments = "webhooks.py", str(tenants), "--brokers", kiel_cluster.bootstrap
    assert interrupt_after("sent to the dead-letter topic", *arguments) == (0, "")


def test_worker_revokes_its_partitions_on_ctrl_c(kiel_cluster, kiel_zookeeper):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.produce("orders", ["book"])
    servers = "--brokers", kiel_cluster.bootstrap, "--zookeeper", kiel_zookeeper.hosts[0]
    assert interrupt_after("book", "worker.py", *servers) == (0, "revoked partitions: 0\n")


def test_webapp_shuts_down_gracefully_on_ctrl_c(kiel_cluster):
    kiel_cluster.create_topic("votes", 1)
    status, output = interrupt_after("serving on", "webapp.py", "--brokers", kiel_cluster.bootstrap, "--port", "0")
    assert status == 0 and output.endswith("counted 0 votes\n"), output


@pytest.mark.parametrize("ending, kind", [("handler", "consume"), ("hook", "process"), ("thread", "loop")])
def test_shut_down_after_ctrl_c_commits_every_billed_order(kiel_cluster, kiel_zookeeper, tmp_path, ending, kind):
    hosted_service.create_backlog(kiel_cluster)
    service = tmp_path / "service.py"
    service.write_text(hosted_service.source())
    servers = kiel_cluster.bootstrap, kiel_zookeeper.hosts[0]
    status, output = interrupt_after("handled", str(service), *servers, ending, kind)
    assert status == 0 and "WARNING" not in output and "ERROR" not in output, output
    committed = hosted_service.committed_offset(kiel_cluster)
    assert 0 < committed < hosted_service.BACKLOG
    assert kiel_cluster.values("bills") == list(range(committed))


def test_counter_names_its_alternative_in_one_line():
    status, output = run("counter.py")
    assert status == 1 and output.count("\n") == 1 and "run examples/worker.py" in output, output
