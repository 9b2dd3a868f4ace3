"""A BlockingProducer resolves names at exit, also behind several hung lookups."""

import sys

import pytest

from tests.support import process

PROGRAM = """
import socket, sys, threading
import kiel

def getaddrinfo(host, *arguments, resolve=socket.getaddrinfo):
    if host.startswith("hung"):
        threading.Event().wait()
    return resolve("127.0.0.1", *arguments)

socket.getaddrinfo = getaddrinfo
names = ["hung-%d.test" % number for number in range(4)] + [sys.argv[1].replace("127.0.0.1", "healthy.test")]
producer = kiel.BlockingProducer(names)
producer.produce("events", 1)
"""


@pytest.mark.slow
@pytest.mark.embedded
@pytest.mark.real_time
def test_flush_at_exit_reaches_the_only_resolvable_name(cluster):
    process.run([sys.executable, "-c", PROGRAM, cluster.brokers[0]])
    assert cluster.values("events") == [1]
