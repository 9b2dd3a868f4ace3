"""BlockingProducer in real Gunicorn, uWSGI and Celery workers, through worker restarts and a broker outage.

The producers linger until they are flushed, so each record also depends on its worker's exit.
"""

import concurrent.futures
import contextlib
import http.client
import os
import pathlib
import re
import signal

import pytest

from tests.blocking.support import require
from tests.docs import blocks
from tests.support.application_server import Server
from tests.support.embedded import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

COUNT = 20

PRODUCER = """
import kiel
from kiel.runtime import exit_wait

# A busy machine must not run into this timeout.
exit_wait.TIMEOUT_MS, exit_wait.NOTICE_SECONDS = 60000, 60
producer = kiel.BlockingProducer(%r, linger_ms=100000)
"""

DJANGO = """
import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path


def order(request, number):
    producer.produce("orders", number)
    # Django refuses queries wherever it sees a running event loop.
    producer.health()
    connection.cursor().execute("select 1")
    return HttpResponse("%d\\n" % os.getpid())


def flush(request):
    producer.flush()
    return HttpResponse("%d\\n" % os.getpid())


urlpatterns = [path("flush", flush), path("<int:number>", order)]
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATABASES={"default": database}, DEBUG=True)
application = get_wsgi_application()
"""

CELERY = """
import os, pathlib

os.makedirs("queue", exist_ok=True)
app.conf.update(
    broker_url="filesystem://",
    broker_transport_options={"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.05},
    worker_enable_remote_control=False,
    worker_prefetch_multiplier=100,
)


@signals.task_postrun.connect
def note(args, **_):
    pathlib.Path("done-%s-%d" % (args[0], os.getpid())).touch()


@signals.worker_init.connect
def fill(**_):
    producer.produce("orders", "parent")
    for number in range(*map(int, os.environ["ORDERS"].split())):
        publish.delay(number)
"""

# Keeps the worker busy after it has sent its response
BUSY_UNTIL_RELEASED = """
import time

from django.core.signals import request_finished


def wait_for_release(**_):
    while not os.path.exists("release"):
        time.sleep(0.01)


request_finished.connect(wait_for_release)
"""

UWSGI_MODES = ["", "--threads=4 --lazy-apps"]
UNREACHABLE = "no broker could be reached"


def producer_source(cluster):
    # A host name makes the producer start a DNS thread.
    return PRODUCER % cluster.bootstrap.replace("127.0.0.1", "localhost")


def assert_stored_once(cluster, count, *others):
    assert sorted(cluster.values("orders"), key=str) == sorted([*others, *range(count)], key=str)


def start_serving(server):
    """Start a web server. Return a function that requests a path and returns the worker's process id."""

    def get(path):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", "/%s" % path)
            response = connection.getresponse()
            assert response.status == 200, server.log()
            return int(response.readline())

    server.start()
    port = int(server.wait_for(lambda: re.search(r"127\.0\.0\.1:([1-9]\d*)\s", server.log())).group(1))
    return get


def serve_through_outage_and_restart(cluster, server, restart_signal):
    """Send 3 * COUNT requests to a server with one worker: before, during and after an outage."""

    def order(first):
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            (worker,) = set(pool.map(get, range(first, first + COUNT)))
        assert worker != server.pid
        return worker

    def has_exited(pid):
        try:
            os.kill(pid, 0)
        except ProcessLookupError:
            return True

    get = start_serving(server)
    order(0)
    get("flush")
    cluster.broker_down()
    old_worker = order(COUNT)
    os.kill(old_worker, restart_signal)
    server.wait_for(lambda: UNREACHABLE in server.log())
    cluster.broker_up()
    server.wait_for(lambda: has_exited(old_worker))
    assert order(2 * COUNT) != old_worker
    server.stop()


@pytest.mark.parametrize("options", ["--preload", "--preload --threads=4", "-k gevent"])
def test_gunicorn_stores_each_record_once(cluster, options):
    require("gunicorn", "gevent", "django")
    source = producer_source(cluster) + DJANGO + 'producer.produce("orders", "loaded")'
    arguments = "--bind=127.0.0.1:0", "--timeout=90", "--graceful-timeout=90", *options.split(), "shop"
    with Server(source, "-m", "gunicorn", *arguments) as server:
        serve_through_outage_and_restart(cluster, server, signal.SIGTERM)
    assert_stored_once(cluster, 3 * COUNT, *["loaded"] * (1 if "--preload" in options else 2))


def uwsgi_server(source, options):
    """Return a Server with the documented setting for a graceful SIGTERM."""
    require("pyuwsgi", "django")
    (hook,) = re.findall("``hook-master-start = (.+?)``", pathlib.Path(ROOT, "docs/blocking.rst").read_text("utf-8"))
    arguments = "--http-socket=127.0.0.1:0", "--master", "--hook-master-start=" + hook, "--wsgi-file=shop.py"
    return Server(source, "-c", "import pyuwsgi; pyuwsgi.run()", *arguments, *options.split())


@pytest.mark.parametrize("options", UWSGI_MODES)
def test_uwsgi_stores_each_record_once(cluster, options):
    with uwsgi_server(producer_source(cluster) + DJANGO, options) as server:
        serve_through_outage_and_restart(cluster, server, signal.SIGHUP)
    assert_stored_once(cluster, 3 * COUNT)


@pytest.mark.parametrize("options", UWSGI_MODES)
def test_uwsgi_worker_that_is_busy_at_sigterm_flushes(cluster, options):
    with uwsgi_server(producer_source(cluster) + DJANGO + BUSY_UNTIL_RELEASED, options) as server:
        get = start_serving(server)
        get(0)
        os.kill(server.pid, signal.SIGTERM)
        server.wait_for(lambda: "Gracefully killing worker" in server.log())
        (server.directory / "release").touch()
        server.stop()
    assert_stored_once(cluster, 1)


def celery_worker(cluster, *options):
    """Return a Server for the documented example."""
    require("celery", "gevent")
    (example,) = [each for each in blocks.python("docs/blocking.rst") if "Celery(" in each]
    source = example.replace('producer = kiel.BlockingProducer(["localhost:9092"])', producer_source(cluster))
    return Server(source + CELERY, "-m", "celery", "-A", "shop", "worker", *options)


def wait_for_tasks(server, count):
    """Wait until `count` tasks have run, and return the ids of the processes that ran them."""
    server.wait_for(lambda: len(list(server.directory.glob("done-*"))) == count)
    return {each.name.split("-")[2] for each in server.directory.glob("done-*")}


@pytest.mark.release
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_celery_stores_each_record_once(cluster, pool):
    with celery_worker(cluster, "--pool=" + pool, "--concurrency=2") as server:
        cluster.broker_down()
        server.start("ORDERS=0 %d" % COUNT)
        wait_for_tasks(server, COUNT)
        server.wait_for(lambda: UNREACHABLE in server.log())
        cluster.broker_up()
        server.stop()
        server.start("ORDERS=%d %d" % (COUNT, 2 * COUNT))
        wait_for_tasks(server, 2 * COUNT)
        server.stop()
    assert_stored_once(cluster, 2 * COUNT, "parent", "parent")


def test_documented_celery_hook_flushes_when_a_child_is_replaced(cluster):
    with celery_worker(cluster, "--pool=prefork", "--concurrency=1", "--max-tasks-per-child=%d" % COUNT) as server:
        server.start("ORDERS=0 %d" % (2 * COUNT))
        assert len(wait_for_tasks(server, 2 * COUNT)) == 2
        server.wait_for(lambda: set(range(2 * COUNT)) <= set(cluster.values("orders")))
        # With this transport, a warm shutdown kills replacement children; see docs/blocking.rst. Celery then hangs
        # if a child held the lock of its task queue, so the test kills the worker instead.
        server.assert_no_errors()
    assert sorted(each for each in cluster.values("orders") if each != "parent") == list(range(2 * COUNT))
