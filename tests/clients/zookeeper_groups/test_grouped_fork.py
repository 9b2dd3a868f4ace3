"""A GroupedConsumer that is created before a fork is a member of its own in each process."""

import json
import os
import sys
import uuid

import pytest

from tests.support import process
from tests.support.group_trial import ROOT

pytestmark = pytest.mark.slow

PROGRAM = """
import json, os, sys
from tornado import gen, ioloop
import kiel

broker, zk_hosts, topic = sys.argv[1:]
consumer = kiel.GroupedConsumer(broker, topic, zk_hosts, topics=[topic], zk_session_timeout_ms=60000)
original = consumer.name
child = os.fork()
reported = "/reported-" + topic

@gen.coroutine
def main():
    yield consumer.connect()
    while len(consumer.allocator.members) != 2 or len(consumer.allocation[topic]) != 1:
        yield consumer.consume(topic)
    report = [bool(child), os.getpid(), original, consumer.name, sorted(consumer.allocator.members)]
    os.write(1, json.dumps(report).encode() + b"\\n")
    # Stay a member until the other process has reported too.
    call = consumer.allocator.link.call
    yield call("ensure_path", "%s/%d" % (reported, child))
    while len((yield call("get_children", reported))) < 2:
        yield gen.sleep(0.05)
    yield consumer.close()

ioloop.IOLoop.current().run_sync(main, timeout=50)
if child:
    os.wait()
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork()")
def test_forked_consumers_are_separate_members(kafka, zookeeper):
    topic = uuid.uuid4().hex
    kafka.create_topic(topic, partitions=2)
    command = [sys.executable, "-c", PROGRAM, kafka.bootstrap[0], zookeeper.address, topic]
    child, parent = sorted(map(json.loads, process.run(command, cwd=ROOT).decode().splitlines()))
    _, child_pid, original, child_name, members = child
    assert parent[3] == original
    assert ":%d-" % child_pid in child_name
    assert members == sorted([original, child_name])
