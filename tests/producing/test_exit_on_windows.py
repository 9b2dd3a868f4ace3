"""The end of asyncio.run() on Windows' default event loop, where Tornado polls sockets in a thread."""

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, sys
import kiel
from kiel.runtime import exit_wait

_, broker, ending = sys.argv
if ending == "selector loop":
    asyncio.events.new_event_loop = asyncio.SelectorEventLoop
elif sys.platform != "win32":
    # Tornado starts its selector thread for loops of this class.
    asyncio.ProactorEventLoop = asyncio.SelectorEventLoop
# A process that waited for this timeout would fail the test.
exit_wait.TIMEOUT_MS, exit_wait.NOTICE_SECONDS = 600000, 600
producer = kiel.Producer(broker, linger_ms=100000)

async def main():
    await producer.connect()
    if ending != "no metadata":
        producer.produce("orders", "first")
        await producer.flush()
    producer.produce("orders", "last")
    if ending in ("close", "flush"):
        await getattr(producer, ending)()
    if ending == "cancelled close":
        producer.produce("needs-metadata", "last")
        producer.close().cancel()

asyncio.run(main())
"""

pytestmark = pytest.mark.real_time


def stderr_after(cluster, ending):
    cluster.create_topic("orders", 1)
    # No response arrives in the few event-loop iterations before polling stops.
    cluster.set_rtt(None, 100)
    command = [sys.executable, "-c", PROGRAM, cluster.brokers[0], ending]
    return subprocess.run(command, input="", capture_output=True, text=True, timeout=100, check=True).stderr


def test_records_without_metadata_are_sent(kiel_cluster):
    assert stderr_after(kiel_cluster, "no metadata") == ""
    assert kiel_cluster.values("orders") == ["last"]


@pytest.mark.parametrize("ending", ["selector loop", "close", "flush", "unclosed", "cancelled close"])
def test_every_record_is_acknowledged_without_a_warning(kiel_cluster, ending):
    assert stderr_after(kiel_cluster, ending) == ""
    assert kiel_cluster.values("orders") == ["first", "last"]
