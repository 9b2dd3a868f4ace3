"""Runs the listings of docs/integration.rst in the real hosts, against real Kafka."""

import asyncio
import contextlib
import json
import os
import pathlib
import signal
import sys
import urllib.request
import uuid

import pytest

import kiel
from tests.docs import blocks, host_packages
from tests.support import process
from tests.support.kafka import free_ports
from tests.support.waiting import block_until

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(600)]

SESSION = """
from bokeh.io import curdoc
from bokeh.models import Div

shared = curdoc().session_context.server_context
shared.producer.produce(%r, len(shared.orders))
curdoc().add_root(Div())
"""
# It wraps the listing's functions, so that only the shutdown can send the last record.
LAST_RECORD = """
follow_until_closed, unload = follow, on_server_unloaded

async def follow(orders):
    await follow_until_closed(orders)
    producer.produce(%r, "last")

def on_server_unloaded(server_context):
    unload(server_context)
    print("handled:", list(server_context.orders))
"""
# The application stops its own server, with a record still unsent.
OWN_STOP = """
import signal
follow_until_closed = follow

async def follow(orders):
    await producer.connect()
    producer.produce(%r, "last")
    %s
    await follow_until_closed(orders)
"""
# It runs each line of its input as a cell, and interrupts the running cell on SIGUSR1.
NOTEBOOK = """
import json, signal, sys
from jupyter_client.manager import start_new_kernel

kernel, client = start_new_kernel()
signal.signal(signal.SIGUSR1, lambda *_: kernel.interrupt_kernel())
for cell in json.loads(sys.argv[1]):
    reply = client.execute_interactive(cell, stop_on_error=False)
    print("cell ended:", reply["content"].get("ename", "ok"), flush=True)
kernel.shutdown_kernel()
"""
DASK_JOB = """
def task(number):
    producer = distributed.get_worker().producer
    producer.produce(%r, number)
    return id(producer)

with distributed.Client(n_workers=1, host="127.0.0.1", dashboard_address=None) as client:
    client.register_plugin(Producing())
    print("producers:", len(set(client.gather(client.map(task, range(20))))))
"""


class Host:
    """One process, with its own topic and group in place of the page's."""

    def __init__(self, kafka, server, packages):
        self.name = "hosts-" + uuid.uuid4().hex[:10]
        self.output = self.name + "-output"
        self.server = server
        self._brokers = kafka.bootstrap
        self._packages = packages
        for topic in self.name, self.output:
            kafka.create_topic(topic)

    def listing(self, text):
        code = blocks.containing("docs/integration.rst", text).replace("localhost:9092", self._brokers[0])
        for name in "orders", "dashboard", "notebook", "billing":
            code = code.replace('"%s"' % name, repr(self.name))
        return code

    def start(self, *arguments):
        variables = ["PYTHONPATH=" + os.pathsep.join([blocks.ROOT, self._packages]), "HOME=" + self.server.directory]
        self.server.start(["env", "--default-signal=INT", *variables, sys.executable, *arguments])

    def wait_for(self, probe):
        return block_until(probe, interval=0.2, describe=self.server.log)

    def _call(self, kind, call):
        async def run():
            async with kind(self._brokers) as client:
                return await call(client)

        return asyncio.run(run())

    def produce(self, values):
        self._call(kiel.Producer, lambda producer: producer.produce_many(self.name, values))

    def committed(self):
        return self._call(kiel.Admin, lambda admin: admin.committed(self.name)).get(self.name, {}).get(0)

    def members(self):
        return self._call(kiel.Admin, lambda admin: admin.describe_groups([self.name]))[self.name].members

    def written(self):
        async def read(consumer):
            records = consumer.records(self.output, start=consumer.BEGINNING, until=consumer.END)
            return [each.value async for each in records]

        return self._call(kiel.SingleConsumer, read)

    def wait_until_consuming(self, values):
        """The group commits its start position first."""
        start = self.wait_for(lambda: self.committed() is not None and [self.committed()])[0]
        self.produce(values)
        self.wait_for(lambda: self.committed() == start + len(values))


@pytest.fixture
def host(kafka):
    with contextlib.closing(process.Server("kiel-host-")) as server:
        yield Host(kafka, server, host_packages.directory())


def serve_dashboard(host, command, more_hooks):
    """Return the server's port."""
    application = pathlib.Path(host.server.directory, "dashboard")
    application.mkdir()
    (application / "app_hooks.py").write_text(host.listing("on_server_loaded") + more_hooks)
    (application / "main.py").write_text(SESSION % host.output)
    (port,) = free_ports(1)
    host.start("-m", command, "serve", str(application), "--address=127.0.0.1", "--port=%d" % port)
    return port


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
@pytest.mark.parametrize("command", ["bokeh", "panel"])
def test_server_flushes_commits_and_leaves(host, command, number):
    port = serve_dashboard(host, command, LAST_RECORD % host.output)
    host.wait_until_consuming(range(10))
    for _ in range(2):
        urllib.request.urlopen("http://127.0.0.1:%d/dashboard" % port).close()
    assert len(host.members()) == 1
    host.produce(range(10, 50))
    assert host.server.stop(number) == 0, host.server.log()
    assert host.written() == [10, 10, "last"]
    assert "handled: %s" % list(range(host.committed())) in host.server.log()
    assert not host.members()
    assert "Traceback" not in host.server.log() and "may " not in host.server.log(), host.server.log()


@pytest.mark.parametrize(
    "stop, status", [("signal.raise_signal(signal.SIGTERM)", 0), ("ioloop.IOLoop.current().stop()", 1)]
)
def test_server_that_stops_itself_fails_only_without_a_shutdown(host, stop, status):
    serve_dashboard(host, "bokeh", OWN_STOP % (host.output, stop))
    host.wait_for(lambda: not host.server.running)
    assert host.server.stop() == status, host.server.log()
    assert ("stopped before kiel shut down" in host.server.log()) == bool(status)
    assert host.written() == ["last"]


def test_interrupted_notebook_cell_leaves_its_group_and_runs_again(host):
    follow = host.listing("seen = []")
    last = host.listing("pandas.DataFrame")
    show = "print('frame:', list(_.columns[:3]), list(_.value))"
    cells = ["import kiel, pandas"] + [follow, "print('seen:', seen)"] * 2 + [last, show] * 2
    host.start("-c", NOTEBOOK, json.dumps(cells))
    for run, values in enumerate([range(15), range(15, 30)], 1):
        host.wait_until_consuming(values)
        (member,) = host.members()
        os.kill(host.server.pid, signal.SIGUSR1)
        host.wait_for(lambda run=run: host.server.log().count("seen:") == run)
        assert "seen: %s" % list(values) in host.server.log()
        assert member not in host.members()
    host.wait_for(lambda: not host.server.running)
    assert host.server.log().count("frame: ['topic', 'partition', 'offset'] %s" % list(range(10, 30))) == 2
    assert not host.members()


def test_background_thread_finishes_its_record_at_exit(host):
    program = """
async def handle(order):
    if order == "last":
        is_running.set()
        await asyncio.sleep(0.5)

is_running = threading.Event()
consume_in_thread(handle)
is_running.wait()
"""
    host.start("-c", host.listing("def consume_in_thread") + program)
    host.wait_until_consuming(["first"])
    host.produce(["last"])
    host.wait_for(lambda: not host.server.running)
    assert (host.server.log(), host.committed(), list(host.members())) == ("", 2, [])


def test_dask_worker_has_one_producer_and_flushes_it(host):
    host.start("-c", "import distributed, kiel\n" + host.listing("WorkerPlugin") + DASK_JOB % host.output)
    host.wait_for(lambda: not host.server.running)
    assert "producers: 1" in host.server.log()
    assert sorted(host.written()) == list(range(20))
