"""An unclosed Producer sends its records at exit, without running the application's event loop again."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.embedded, pytest.mark.real_time]

PROGRAM = """
import sys, threading
from tornado import gen, ioloop, netutil
import kiel
from kiel.producing import exit_flush
from kiel.runtime import exit_wait

_, broker, situation = sys.argv
# A busy machine may be slow.
exit_wait.NOTICE_SECONDS = 60
exit_wait.TIMEOUT_MS = 300 if situation == "outage" else 60000
exit_flush.RESPONSE_SECONDS = 0 if situation == "no response" else 30
options = {
    "in flight": dict(enable_idempotence=False),
    "full buffer": dict(buffer_bytes=2048),
    "partly read": dict(buffer_bytes=2048),
    "lingering": dict(linger_ms=600000, compression="gzip", partitioner="consistent_random"),
    "daemon thread": dict(linger_ms=600000),
}
if situation == "host name":
    netutil.Resolver.configure("tornado.netutil.ThreadedResolver")
    broker = broker.replace("127.0.0.1", "localhost")
producer = kiel.Producer(broker, **options.get(situation, {}))
has_stopped = []

def report(_=None):
    if has_stopped:
        print("the application ran again")

@gen.coroutine
def main():
    yield producer.connect()
    if situation not in ("no metadata", "outage"):
        yield [producer.produce("events", "first"), producer.flush()]
    if situation == "partly read":
        producer.produce_many("events", list(range(100)))
    else:
        for number in range(100):
            producer.produce("events", number).add_done_callback(lambda _: situation == "daemon thread" or report())
    if situation in ("in flight", "no response", "lingering"):
        yield gen.moment
    if situation == "unfinished close":
        producer.close()
    if situation != "daemon thread":
        ioloop.PeriodicCallback(report, 1).start()

loop = ioloop.IOLoop(make_current=False)
if situation == "daemon thread":
    produced = threading.Event()
    loop.add_callback(lambda: main().add_done_callback(lambda _: produced.set()))
    thread = threading.Thread(target=loop.start)
    thread.daemon = True
    thread.start()
    produced.wait()
else:
    loop.run_sync(main)
    has_stopped.append(True)
if situation == "closed loop":
    loop.close(all_fds=True)
"""


def output_of(cluster, situation):
    command = [sys.executable, "-W", "ignore", "-c", PROGRAM, cluster.brokers[0], situation]
    return subprocess.check_output(command, stderr=subprocess.STDOUT, universal_newlines=True)


@pytest.mark.parametrize(
    "situation",
    [
        "no metadata",
        "in flight",
        "no response",
        "partly read",
        pytest.param("full buffer", marks=pytest.mark.slow),
        pytest.param("lingering", marks=pytest.mark.slow),
        pytest.param("unfinished close", marks=pytest.mark.slow),
        pytest.param("closed loop", marks=pytest.mark.slow),
        pytest.param("host name", marks=pytest.mark.slow),
        pytest.param("daemon thread", marks=pytest.mark.slow),
    ],
)
def test_every_record_is_stored_once_and_in_order(cluster, situation):
    # No response arrives in the few event-loop iterations before the loop stops.
    cluster.set_rtt(None, 20)
    assert output_of(cluster, situation) == ""
    assert [each for each in cluster.values("events") if each != "first"] == list(range(100))


def test_outage_ends_the_flush_with_a_warning(cluster):
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 1000)
    output = output_of(cluster, "outage")
    assert "100 unacknowledged records may be lost" in output
    assert "Traceback" not in output and "ran again" not in output
