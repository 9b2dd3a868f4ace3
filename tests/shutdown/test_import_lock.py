"""An application whose IOLoop runs during an import."""

import os
import subprocess
import sys

import pytest

from tests.support.waiting import block_until

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

SERVICE = """
import os, signal, sys, kiel
from tornado import gen, ioloop
from kiel.shutdown import sigterm_repeats

@gen.coroutine
def handle(order):
    os.kill(os.getpid(), signal.SIGTERM)
    yield gen.sleep(sigterm_repeats.REPEAT_SECONDS * 1.5)

@gen.coroutine
def main(broker, zookeeper):
    consumer = kiel.GroupedConsumer(broker, "billing", zookeeper, auto_offset_reset="earliest")
    yield consumer.connect()
    yield kiel.run_until_stopped(consumer, kiel.consume_until_closed(consumer, "orders", handle))

addresses = [each.replace("127.0.0.1", "localhost") for each in sys.argv[1:]]
ioloop.IOLoop.current().run_sync(lambda: main(*addresses))
"""


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGTERM")
def test_application_connects_and_shuts_down_during_import(kiel_cluster, kiel_zookeeper, tmpdir):
    kiel_cluster.create_topic("orders")
    kiel_cluster.produce("orders", "book")
    tmpdir.join("service.py").write(SERVICE)
    launcher = "import sys; sys.path.append(%r); import service" % str(tmpdir)
    process = subprocess.Popen(
        [sys.executable, "-c", launcher, kiel_cluster.bootstrap, ",".join(kiel_zookeeper.hosts)], cwd=ROOT
    )
    try:
        block_until(lambda: process.poll() is not None)
    finally:
        if process.poll() is None:
            process.kill()
    assert process.wait() == 0
    kiel_cluster.wait_until_caught_up("billing", ["orders"])
