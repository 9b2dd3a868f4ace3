"""Reloads Gunicorn's Tornado worker with the deployment page's hooks."""

import os
import signal

import pytest

from tests.blocking.support import require
from tests.docs import blocks
from tests.support.application_server import Server

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

APPLICATION = """
import contextlib
from tornado import gen, web
import kiel

# Only close() commits, and the session outlasts the test.
consumer = kiel.GroupedConsumer(
    %r, "billing", %r, auto_offset_reset="earliest", auto_commit_interval_ms=600000, zk_session_timeout_ms=600000
)

@gen.coroutine
def consume():
    with contextlib.suppress(kiel.ClosedError):
        while True:
            for order in (yield consumer.consume("orders")):
                print("handled " + order, flush=True)

application = web.Application([], clients=[consumer], consume=consume)
"""


def test_reload_handles_and_commits_each_record_once(kiel_cluster, kiel_zookeeper):
    require("gunicorn")
    kiel_cluster.create_topic("orders", partitions=1)
    source = APPLICATION % (kiel_cluster.brokers, kiel_zookeeper.hosts)
    with Server(source, "-m", "gunicorn", "-k", "tornado", "--bind=127.0.0.1:0", "--timeout=90", "shop") as server:

        def handle(order):
            kiel_cluster.produce("orders", order)
            server.wait_for(lambda: "handled " + order in server.log())

        (hook,) = blocks.python("docs/deployment.rst")
        (server.directory / "gunicorn.conf.py").write_text(hook)
        server.start()
        handle("first")
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for(lambda: "Worker exiting" in server.log())
        handle("second")
        handle("third")
        server.stop()
        assert server.log().count("handled") == 3
    assert kiel_cluster._store.state.groups["billing"].offsets["orders", 0][0] == 3
