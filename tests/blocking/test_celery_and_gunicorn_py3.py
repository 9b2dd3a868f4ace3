"""BlockingProducer in real Celery and Gunicorn workers, forked from a parent that has a pending record."""

import concurrent.futures
import contextlib
import os
import pathlib
import re
import signal
import sys
import time
import urllib.request

import pytest

from tests.docs import blocks
from tests.support import process
from tests.support.embedded import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

COUNT = 40

# With these arguments, the producer sends its records only when it is flushed at shutdown.
LINGERING_ARGUMENTS = "%r, linger_ms=100000"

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
    for number in range(COUNT):
        publish.delay(number)
"""

WSGI = """
import os, kiel

producer = kiel.BlockingProducer(%s)
producer.produce("orders", "parent")


def app(environ, start_response):
    producer.produce("orders", int(environ["QUERY_STRING"]))
    start_response("200 OK", [])
    return [b"%%d" %% os.getpid()]
"""


@contextlib.contextmanager
def running_server(source, *arguments):
    """Run ``python -m`` with `arguments` in a directory that contains `source` as shop.py, then stop it gracefully."""
    server = process.Server("kiel-workers-")
    try:
        pathlib.Path(server.directory, "shop.py").write_text(source)
        # Gunicorn creates its control socket in one of these directories.
        homes = ["%s=%s" % (name, server.directory) for name in ("HOME", "XDG_RUNTIME_DIR")]
        server.start(["env", "PYTHONPATH=" + ROOT, "C_FORCE_ROOT=1", *homes, sys.executable, "-m", *arguments])
        group = server.pid
        try:
            yield server
            assert server.stop() == 0, server.log()
            assert "not acknowledged" not in server.log()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(group, signal.SIGKILL)
    finally:
        server.close()


def wait_for(server, find):
    deadline = time.monotonic() + 60
    while not find():
        assert server.running and time.monotonic() < deadline, server.log()
        time.sleep(0.05)
    return find()


def assert_stored_once(cluster):
    assert sorted(cluster.values("orders"), key=str) == sorted(["parent", *range(COUNT)], key=str)


def running_celery(cluster, *options):
    """Run a prefork worker for the documented example, with COUNT tasks in its queue."""
    pytest.importorskip("celery")
    (example,) = [each for each in blocks.python("docs/blocking.rst") if "Celery(" in each]
    source = (
        example.replace('["localhost:9092"]', LINGERING_ARGUMENTS % cluster.brokers) + "COUNT = %d" % COUNT + CELERY
    )
    return running_server(source, "celery", "-A", "shop", "worker", "--pool=prefork", *options)


def wait_for_tasks(server):
    """Wait until all tasks have run, and return the ids of the processes that ran them."""
    directory = pathlib.Path(server.directory)
    wait_for(server, lambda: len(list(directory.glob("done-*"))) == COUNT)
    return {each.name.split("-")[2] for each in directory.glob("done-*")}


def test_documented_celery_hook_flushes_at_worker_shutdown(cluster):
    with running_celery(cluster, "--concurrency=2") as server:
        assert str(server.pid) not in wait_for_tasks(server)
    assert_stored_once(cluster)


def test_documented_celery_hook_flushes_when_a_child_is_replaced(cluster):
    with running_celery(cluster, "--concurrency=1", "--max-tasks-per-child=%d" % (COUNT // 2)) as server:
        assert len(wait_for_tasks(server)) == 2
        # With this transport, a shutdown kills replacement children; see docs/blocking.rst.
        wait_for(server, lambda: set(range(COUNT)) <= set(cluster.values("orders")))
    assert_stored_once(cluster)


@pytest.mark.parametrize("threads", [1, 4])
def test_gunicorn_with_preload_writes_each_record_once(cluster, threads):
    pytest.importorskip("gunicorn")
    options = "--preload", "--workers=2", "--threads=%d" % threads, "--bind=127.0.0.1:0"
    with running_server(WSGI % (LINGERING_ARGUMENTS % cluster.brokers), "gunicorn", *options, "shop:app") as server:
        url = wait_for(server, lambda: re.search(r"http://127\.0\.0\.1:\d+", server.log())).group()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def request(number):
            with opener.open("%s/?%d" % (url, number), timeout=60) as response:
                return int(response.read())

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            assert server.pid not in set(pool.map(request, range(COUNT)))
    assert_stored_once(cluster)
