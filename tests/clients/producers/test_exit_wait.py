"""An unclosed producer waits as long as close() does, logs that, and stops waiting at a signal."""

import asyncio
import inspect
import signal
import subprocess
import sys

import pytest

import kiel
from kiel.runtime import clock, exit_wait
from kiel.testing import EmbeddedCluster

pytestmark = pytest.mark.embedded

PROGRAM = """
import asyncio, signal, sys
from tornado.ioloop import IOLoop
import kiel
from kiel.runtime import exit_wait

_, broker, style, handler = sys.argv
# Only the test can end this wait in time.
exit_wait.TIMEOUT_MS = 600000
exit_wait.NOTICE_SECONDS = 0.05
signal.signal(signal.SIGINT, signal.default_int_handler)
if handler == "own handler":
    signal.signal(signal.SIGTERM, lambda *_: print("handled", flush=True))
if broker == "embedded":
    from kiel.testing import EmbeddedCluster
    cluster = EmbeddedCluster()
    broker = cluster.bootstrap
    exit_wait.NOTICE_SECONDS = 0

def produce():
    if "embedded" in sys.argv:
        cluster.close()
    for number in range(10):
        producer.produce("late", number, partition=0)

async def main():
    await producer.connect()
    produce()

if style == "blocking":
    producer = kiel.BlockingProducer(broker, allow_auto_create_topics=False)
    produce()
else:
    producer = kiel.Producer(broker, allow_auto_create_topics=False)
    asyncio.run(main()) if style == "asyncio" else IOLoop(make_current=False).run_sync(main)
"""

STYLES = ["asyncio", "tornado", "blocking"]


def start(broker, style, handler="default"):
    command = [sys.executable, "-W", "ignore", "-c", PROGRAM, broker, style, handler]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def output_after(cluster, style, event, handler="default"):
    """Call ``event(process)`` once the program has logged its wait, and return the remaining output."""
    with start(cluster.bootstrap, style, handler) as process:
        try:
            assert any("for 10 unacknowledged records" in line for line in process.stdout)
            event(process)
            process.wait(60)
            return process.stdout.read()
        finally:
            process.kill()


def test_wait_lasts_as_long_as_that_of_close():
    for producer_class in kiel.Producer, kiel.BlockingProducer:
        assert inspect.signature(producer_class.close).parameters["timeout_ms"].default == exit_wait.TIMEOUT_MS


@pytest.mark.parametrize("has_unawaited_close", [False, True])
def test_end_of_asyncio_run_outlasts_an_outage(cluster, logbook, has_unawaited_close):
    async def main():
        await producer.connect()
        asyncio.get_running_loop().call_later(20, cluster.create_topic, "late")
        producer.produce("late", 1)
        if has_unawaited_close:
            producer.close()

    producer = kiel.Producer(cluster.brokers, allow_auto_create_topics=False)
    asyncio.run(main())
    assert cluster.values("late") == [1]
    logbook.expect("for 1 unacknowledged records")
    logbook.allow("not exist")
    asyncio.run(closed(producer))


def test_end_of_asyncio_run_restores_signal_handlers_after_the_timeout(cluster, logbook):
    def handler(*_):
        pass

    async def main():
        for producer in producers:
            await producer.connect()
            producer.produce("late", 1)

    producers = [kiel.Producer(cluster.brokers, allow_auto_create_topics=False) for _ in range(2)]
    previous = signal.signal(signal.SIGTERM, handler)
    began = clock.now()
    try:
        asyncio.run(main())
    finally:
        assert signal.signal(signal.SIGTERM, previous) is handler
    assert 30 <= clock.now() - began < 32
    for producer in producers:
        with pytest.raises(kiel.RecordsLostError):
            asyncio.run(closed(producer))
    logbook.expect("for 1 unacknowledged records")
    logbook.expect("may be lost")
    logbook.allow("not exist")


async def closed(producer):
    await producer.close()


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("style", ["tornado", "blocking"])
def test_exit_sends_the_records_once_the_topic_exists(cluster, style):
    assert "may be lost" not in output_after(cluster, style, lambda _: cluster.create_topic("late"))
    assert cluster.values("late") == list(range(10))


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("style", STYLES)
def test_ctrl_c_ends_the_wait(cluster, style):
    output = output_after(cluster, style, lambda process: process.send_signal(signal.SIGINT))
    assert "may be lost" in output
    # asyncio.run() raises KeyboardInterrupt, as it does at any other time.
    assert ("Traceback" in output) == (style == "asyncio")


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("style", STYLES)
def test_signal_with_the_applications_handler_ends_the_wait(cluster, style):
    output = output_after(cluster, style, subprocess.Popen.terminate, "own handler")
    assert "handled" in output and "may be lost" in output and "Traceback" not in output


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("style", STYLES)
def test_closed_embedded_cluster_is_not_waited_for(style):
    with start("embedded", style) as process:
        try:
            output, _ = process.communicate(timeout=60)
        finally:
            process.kill()
    assert "may be lost" in output and "is waiting" not in output and "Traceback" not in output


@pytest.mark.real_time
def test_new_cluster_on_the_port_of_a_closed_one_is_waited_for():
    with EmbeddedCluster() as cluster:
        port = int(cluster.bootstrap.rpartition(":")[2])
    assert not exit_wait.ExitWait([("localhost", port)]).remaining_seconds
    assert exit_wait.ExitWait([("kafka", port)]).remaining_seconds
    with EmbeddedCluster(port=port):
        assert exit_wait.ExitWait([("localhost", port)]).remaining_seconds
