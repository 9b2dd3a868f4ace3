"""The rows of the failure table: each listing that runs a service, and how to run it.

A row keeps its listing as printed, except that the handler calls ``probe.work``. It adds only the code that the page
leaves to the reader.
"""

import os
import re
import signal

from tests.docs import blocks
from tests.support import shop_example

# A listing that matches this must belong to a row, or be one of the fragments.
RUNS_A_SERVICE = re.compile(
    r"run_until_stopped|shut_down|consume_until_closed|\.process\(|consumer\.closing"
    r"|signal|loop\.start\(|run_forever|\.listen\(|Plugin"
)
# These show a call or a test, and leave the process's start and end to other code.
FRAGMENTS = [
    ("docs/consuming.rst", "def show_all"),
    ("docs/integration.rst", "# test_service.py"),
    ("docs/processing.rst", "await serve()"),
    ("docs/processing.rst", "batch_size=500"),
    ("docs/processing.rst", "async def deliver"),
    ("docs/testing.rst", "def test_billing"),
    ("docs/tracing.rst", "tracing.extract"),
    ("docs/transactions.rst", "async def convert"),
    ("docs/tutorial.rst", "# test_billing.py"),
]

OWN_LOOP = "consume()"
CONSUME_LOOP = "consume_until_closed()"
PROCESS = "process()"
QUEUE = "queue"

# What a failed consume loop does to its service
FAILS = "the service exits with an error"
STOPS = "the service exits as after SIGTERM, so its page must name a restart policy"
REPLACES_WORKER = "the host starts a new worker"

SHUTDOWN = "docs/shutdown.rst"
INTEGRATION = "docs/integration.rst"


class Listing:
    """A service that is made of one or more listings.

    :param sources: the parts of service.py, or {file name: its parts}. A part is the reader's code, or (page, text)
        for the block with that text
    :param edits: (old, new) replacements, each of which must match once
    :param command: the arguments of Python
    :param forking: the arguments that start two workers instead
    :param loop: the kind of consume loop, or None
    :param source: where orders come from without a consume loop: QUEUE, or an HTTP request such as "POST /orders"
    :param first_request: an HTTP request that the host needs before it runs the listing
    :param signals: those that stop the service gracefully
    :param statuses: the exit statuses of a graceful shutdown
    :param exit_errors: if a graceful shutdown can log tracebacks, the names of kiel's exceptions that they may show
    :param forwards_signals: whether the parent of forked workers passes SIGTERM on
    :param after_failure: FAILS, STOPS or REPLACES_WORKER
    :param starts_without_kafka: whether it must wait for Kafka at its start, instead of exiting with an error
    :param close_seconds: the time limit of a listing that stops with ``close()`` alone
    :param needs_host: whether it needs a package of ``host_requirements.txt``
    """

    def __init__(
        self,
        name,
        sources,
        edits=(),
        command="service.py",
        forking=None,
        loop=None,
        source=None,
        group="billing",
        topic="orders",
        first_request=None,
        signals=(signal.SIGTERM, signal.SIGINT),
        statuses=(0,),
        exit_errors=None,
        forwards_signals=True,
        after_failure=FAILS,
        starts_without_kafka=False,
        close_seconds=None,
        needs_host=False,
    ):
        self.name = name
        self.sources = sources if isinstance(sources, dict) else {"service.py": sources}
        self.edits = edits
        self.command = command
        self.forking = forking
        self.loop = loop
        self.source = source
        self.group = group
        self.topic = topic
        self.first_request = first_request
        self.signals = signals
        self.statuses = statuses
        self.exit_errors = exit_errors
        self.forwards_signals = forwards_signals
        self.after_failure = after_failure
        self.starts_without_kafka = starts_without_kafka
        self.close_seconds = close_seconds
        self.needs_host = needs_host

    def files(self):
        files = {name: "\n".join(map(_code_of, parts)) for name, parts in self.sources.items()}
        for old, new in self.edits:
            assert sum(code.count(old) for code in files.values()) == 1, "%s has changed: %r" % (self.name, old)
            files = {name: code.replace(old, new) for name, code in files.items()}
        return files

    def pages(self):
        return {part[0] for parts in self.sources.values() for part in parts if isinstance(part, tuple)}

    def printed_code(self):
        return [_code_of(part) for parts in self.sources.values() for part in parts]


def _code_of(part):
    return blocks.containing(*part) if isinstance(part, tuple) else part


def without_a_row():
    """Return (page, code) for each listing that runs a service and is not in the table."""
    known = {code for listing in LISTINGS for code in listing.printed_code()}
    known.update(map(_code_of, FRAGMENTS))
    found = []
    for page in blocks.PAGES:
        included = re.findall(r"literalinclude:: (\S+\.py)", blocks.page(page))
        for code in blocks.python(page) + [blocks.page(os.path.join("docs", each)) for each in included]:
            if RUNS_A_SERVICE.search(code) and code not in known:
                found.append((page, code))
    return found


def before(statement, order_id):
    """Return the edit that makes a handler work before one of its statements."""
    return statement, "probe.work(%s); %s" % (order_id, statement)


RECORD_ID = 'record.value["id"]'
VALUE_HANDLER = 'lambda order: probe.work(order["id"])'

# A GroupedConsumer with default settings, in a gen.coroutine loop
TORNADO_APPLICATION = """
import logging, sys
from tornado import gen, process
import kiel

logging.basicConfig()
producer = kiel.Producer("localhost:9092")
consumer = kiel.GroupedConsumer("localhost:9092", "billing", "localhost:2181")
if "--fork" in sys.argv:
    process.fork_processes(2)

def connect():
    return gen.multi([producer.connect(), consumer.connect()])

@gen.coroutine
def bill_orders():
    while not consumer.closing:
        for order in (yield consumer.consume("orders")):
            probe.work(order["id"])
"""
SERVE = """
ioloop.IOLoop.current().run_sync(connect)
serve(consumer, producer, %s)
"""
SERVE_PROCESS = 'consumer.process(lambda record: probe.work(record.value["id"]))'
RUN_MAIN = """
@gen.coroutine
def main():
    yield connect()
    yield kiel.run_until_stopped(consumer, producer, bill_orders())

run(main)
"""
UPGRADED_HANDLER = """
import logging
logging.basicConfig()

@gen.coroutine
def handle(order):
    probe.work(order["id"])
"""
README_SERVERS = """
with EmbeddedCluster() as cluster, EmbeddedZooKeeper() as zookeeper:
    cluster.create_topic("orders", partitions=3)
    ioloop.IOLoop.current().run_sync(lambda: main(cluster.brokers, zookeeper.hosts))
"""
OWN_SERVERS = """
import logging
logging.basicConfig()
ioloop.IOLoop.current().run_sync(lambda: main(["localhost:9092"], ["localhost:2181"]))
"""
MAILER = """
import asyncio
import kiel

async def send_mail(address):
    probe.work(address)

asyncio.run(worker(["localhost:9092"], send_mail))
"""
FLASK_APPLICATION = """
import flask

app = flask.Flask("shop")

def start():
    consume_in_thread(lambda order: probe.work(order["id"]))
"""
FLASK_CONFIGURATION = """
def post_worker_init(worker):
    import service
    service.start()
"""
STREAMLIT_APPLICATION = """
import streamlit as st

@st.cache_resource
def start():
    consume_in_thread(lambda order: probe.work(order["id"]))

start()
"""
GUNICORN_APPLICATION = """
from tornado import web
import kiel

producer = kiel.Producer("localhost:9092", connect_in_background=True)
consumer = kiel.GroupedConsumer("localhost:9092", "billing", "localhost:2181", connect_in_background=True)

def bill_orders():
    return kiel.consume_until_closed(consumer, "orders", lambda order: probe.work(order["id"]))

application = web.Application([], clients=[consumer, producer], consume=bill_orders)
"""
# SIGINT stands for the Interrupt button.
NOTEBOOK = """
import signal, sys
from jupyter_client.manager import start_new_kernel

kernel, client = start_new_kernel()
signal.signal(signal.SIGINT, lambda *_: kernel.interrupt_kernel())
with open("cell.py") as cell:
    reply = client.execute_interactive(cell.read())
kernel.shutdown_kernel()
sys.exit(reply["content"].get("ename") not in ("CancelledError", "KeyboardInterrupt"))
"""
DASK_JOB = """
def task(order_id):
    import probe
    # Dask tears a plugin down without waiting for running tasks.
    probe.work(order_id, produces_last=not order_id.startswith("compute"))

if __name__ == "__main__":
    stopping = threading.Event()
    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, lambda *_: stopping.set())
    options = dict(n_workers=int(sys.argv[1]), threads_per_worker=1, host="127.0.0.1", dashboard_address=None)
    with distributed.Client(**options) as client:
        client.register_plugin(Producing())
        probe.submit_queued(lambda order_id: distributed.fire_and_forget(client.submit(task, order_id)))
        stopping.wait()
"""
CELERY_APPLICATION = """
app.conf.update(
    broker_url="memory://",
    broker_transport_options={"polling_interval": 0.05},
    worker_enable_remote_control=False,
    worker_prefetch_multiplier=100,
)

@signals.worker_ready.connect
def submit(**_):
    probe.submit_queued(publish.delay)
"""

UVICORN = "-m uvicorn service:app --port 8888"
GUNICORN = "-m gunicorn --bind 127.0.0.1:8888 --timeout 90 "
DASHBOARD = "-m %s serve dashboard --address 127.0.0.1 --port 8888"
SHOP = "serve.py --brokers localhost:9092 --zookeeper localhost:2181 --port 8888"
CELERY = "-m celery -A service worker --pool prefork --concurrency %d"
STREAMLIT = (
    "-m streamlit run service.py --server.address 127.0.0.1 --server.port 8888 --server.headless true "
    "--server.scriptHealthCheckEnabled true --browser.gatherUsageStats false --global.developmentMode false"
)
# Uvicorn raises the signal again after its shutdown.
UVICORN_STATUSES = 0, -signal.SIGTERM, -signal.SIGINT


def dashboard(host):
    return Listing(
        host,
        {"dashboard/app_hooks.py": [(INTEGRATION, "on_server_loaded")], "dashboard/main.py": []},
        [("orders.append", VALUE_HANDLER)],
        command=DASHBOARD % host,
        forking=DASHBOARD % host + " --num-procs 2",
        forwards_signals=False,
        loop=CONSUME_LOOP,
        group="dashboard",
        starts_without_kafka=True,
        needs_host=True,
    )


LISTINGS = [
    Listing(
        "readme",
        [("README.md", "def bill(")],
        [('print("billed: " + order["item"])', 'probe.work(order["id"])'), (README_SERVERS, OWN_SERVERS)],
        loop=CONSUME_LOOP,
    ),
    Listing(
        "upgrading",
        [
            ("docs/upgrading.rst", "kiel.GroupedConsumer("),
            UPGRADED_HANDLER,
            ("docs/upgrading.rst", "def consume_orders"),
            ("docs/upgrading.rst", "run_sync"),
        ],
        loop=OWN_LOOP,
    ),
    Listing(
        "shop",
        {name: [code] for name, code in shop_example.FILES.items()},
        [before('invoice = {"id"', 'order["id"]')],
        command=SHOP,
        forking=SHOP + " --processes 2",
        forwards_signals=False,
        loop=CONSUME_LOOP,
    ),
    Listing(
        "own_signal_handler",
        [(SHUTDOWN, "def serve("), TORNADO_APPLICATION, SERVE % "bill_orders()"],
        forking="service.py --fork",
        forwards_signals=False,
        loop=OWN_LOOP,
    ),
    Listing(
        "own_signal_handler_with_process",
        [(SHUTDOWN, "def serve("), TORNADO_APPLICATION, SERVE % SERVE_PROCESS],
        [('"localhost:2181"', '"localhost:2181", topics=["orders"]')],
        loop=PROCESS,
    ),
    Listing(
        "ioloop_start",
        [(SHUTDOWN, "def run(main)"), TORNADO_APPLICATION, RUN_MAIN],
        forking="service.py --fork",
        forwards_signals=False,
        loop=OWN_LOOP,
    ),
    Listing(
        "typed_service",
        [(INTEGRATION, "# service.py")],
        [before("await charge(", "record.value.id")],
        command=UVICORN,
        forking=UVICORN + " --workers 2",
        statuses=UVICORN_STATUSES,
        after_failure=STOPS,
        starts_without_kafka=True,
        loop=PROCESS,
    ),
    dashboard("bokeh"),
    dashboard("panel"),
    Listing(
        "jupyter",
        {"service.py": [NOTEBOOK], "cell.py": ["import kiel", (INTEGRATION, "seen = []")]},
        [("seen.append", VALUE_HANDLER)],
        signals=[signal.SIGINT],
        exit_errors=[],
        close_seconds=30,
        loop=CONSUME_LOOP,
        group="notebook",
        needs_host=True,
    ),
    Listing(
        "flask",
        {
            "service.py": [(INTEGRATION, "def consume_in_thread"), FLASK_APPLICATION],
            "gunicorn.conf.py": [FLASK_CONFIGURATION],
        },
        command=GUNICORN + "service:app",
        forking=GUNICORN + "--workers 2 --preload service:app",
        after_failure=REPLACES_WORKER,
        starts_without_kafka=True,
        loop=CONSUME_LOOP,
        needs_host=True,
    ),
    Listing(
        "streamlit",
        [(INTEGRATION, "def consume_in_thread"), STREAMLIT_APPLICATION],
        command=STREAMLIT,
        first_request="GET /_stcore/script-health-check",
        after_failure=STOPS,
        starts_without_kafka=True,
        loop=CONSUME_LOOP,
        needs_host=True,
    ),
    Listing(
        "dask",
        ["import signal, sys, threading, distributed, kiel", (INTEGRATION, "WorkerPlugin"), DASK_JOB],
        command="service.py 1",
        forking="service.py 2",
        exit_errors=[],  # Ctrl-C raises KeyboardInterrupt in Dask's workers.
        source=QUEUE,
        needs_host=True,
    ),
    Listing(
        "gunicorn",
        {"service.py": [GUNICORN_APPLICATION], "gunicorn.conf.py": [("docs/deployment.rst", "worker_exit")]},
        command=GUNICORN + "-k tornado service",
        forking=GUNICORN + "-k tornado --workers 2 --preload service",
        after_failure=REPLACES_WORKER,
        starts_without_kafka=True,
        loop=CONSUME_LOOP,
    ),
    Listing(
        "celery",
        [("docs/blocking.rst", "Celery("), CELERY_APPLICATION],
        [before('producer.produce("orders", order)', "order")],
        command=CELERY % 1,
        forking=CELERY % 2,
        statuses=(0, 1),  # Celery exits with 1 after Ctrl-C.
        close_seconds=20,
        source=QUEUE,
    ),
    Listing(
        "django",
        {
            "sales/management/commands/consume_orders.py": [("docs/blocking.rst", "BaseCommand")],
            "sales/__init__.py": [],
            "sales/models.py": ["from unittest import mock; Order = mock.Mock()"],
            "settings.py": ['INSTALLED_APPS = ["sales"]'],
        },
        [before("order = record.value", RECORD_ID)],
        command="-m django consume_orders --settings settings",
        loop=PROCESS,
        group="sales",
    ),
    Listing(
        "tutorial",
        {"service.py": [("docs/tutorial.rst", "# app.py")], "billing.py": [("docs/tutorial.rst", "# billing.py")]},
        [before('logging.info("charged', 'order["id"]')],
        command="service.py localhost:2181",
        loop=CONSUME_LOOP,
    ),
    Listing(
        "responder",
        [("docs/recipes.rst", "# responder.py")],
        [before('return {"total"', 'request["id"]')],
        loop=PROCESS,
        group="quotes",
        topic="quotes.requests",
    ),
    Listing(
        "scheduled_job",
        [("docs/recipes.rst", "# job.py")],
        [before("print(record.value", RECORD_ID)],
        statuses=(0, 1),
        exit_errors=["ClosedError"],
        loop=PROCESS,
        group="export",
    ),
    Listing(
        "offsets_in_a_database",
        [("docs/recipes.rst", "# sales.py")],
        [before("row = record.partition", RECORD_ID)],
        loop=CONSUME_LOOP,
        group="sales",
    ),
    Listing(
        "share_group",
        [("docs/share_groups.rst", "async def worker"), MAILER],
        loop=PROCESS,
        group="mailers",
        topic="mails",
    ),
    Listing(
        "metrics",
        [("docs/metrics.rst", "set_meter_provider")],
        [before('print("billed:"', 'order.value["id"]')],
        loop=PROCESS,
    ),
    Listing(
        "tracing",
        [("docs/tracing.rst", "async def bill")],
        [before("await asyncio.sleep(0.1)", RECORD_ID)],
        loop=PROCESS,
    ),
    Listing(
        "browser_stream",
        [("docs/streams.rst", "PAGE")],
        [before("self.write(PAGE)", 'self.get_argument("id")')],
        source="GET /",
        topic="flights",
    ),
]
