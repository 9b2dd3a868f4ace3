"""run_until_stopped() in a gen.coroutine application."""

import os
import signal
import subprocess
import sys

import pytest
from tornado import gen

import kiel
from tests.support.loop import on_loop

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork and process groups")
@pytest.mark.parametrize("processes", [1, 2])
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_signal_commits_flushes_and_exits(kiel_cluster, name, processes):
    for topic in "orders", "bills":
        kiel_cluster.create_topic(topic)
    kiel_cluster.produce("orders", "book")

    def start_like_a_shell():
        os.setsid()
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    command = [sys.executable, "-m", "tests.shutdown.tornado_app", kiel_cluster.brokers[0], str(processes)]
    application = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, preexec_fn=start_like_a_shell)
    try:
        for _ in range(processes):
            assert application.stdout.readline() == b"billing\n"
        # Ctrl-C reaches the whole process group; a supervisor signals only the parent.
        send = os.killpg if name == "SIGINT" else os.kill
        send(application.pid, getattr(signal, name))
        # The pipe closes when the last process has exited.
        assert application.stdout.read() == b"stopped\n" * processes
    except BaseException:
        os.killpg(application.pid, signal.SIGKILL)
        raise
    finally:
        application.stdout.close()
        application.wait()
    if processes == 1:
        assert application.returncode == 0
    assert kiel_cluster.values("bills") == ["book"] * processes
    for number in range(processes):
        kiel_cluster.wait_until_caught_up("billing-%d" % number, ["orders"])


@on_loop()
def test_failed_coroutine_closes_clients_and_is_raised(kiel_cluster):
    @gen.coroutine
    def fail():
        yield gen.moment
        raise ValueError("the database is gone")

    producer = kiel.Producer(kiel_cluster.brokers)
    yield producer.connect()
    with pytest.raises(kiel.ConfigurationError, match="got Producer, function"):
        yield kiel.run_until_stopped(producer, fail)
    with pytest.raises(ValueError, match="the database is gone"):
        yield kiel.run_until_stopped(producer, fail(), timeout_ms=60000)
    assert producer.closing
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
