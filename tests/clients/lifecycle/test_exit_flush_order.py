"""The exit flush runs in every kind of process, and after the application's exit functions."""

import os
import subprocess
import sys

import pytest

from tests.support.group_trial import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.embedded]

WORKERS = """
import atexit, concurrent.futures, multiprocessing, sys
from tornado import ioloop
import kiel

def work(brokers, name):
    atexit.register(lambda: blocking.produce("events", name + " exit function"))
    blocking = kiel.BlockingProducer(brokers, linger_ms=60000)
    blocking.produce("events", name + " blocking")
    lingering = kiel.Producer(brokers, linger_ms=60000)
    ioloop.IOLoop.current().run_sync(lingering.connect)
    lingering.produce("events", name + " unclosed")

if __name__ == "__main__":
    brokers, method = sys.argv[1:]
    context = multiprocessing.get_context(method)
    worker = context.Process(target=work, args=(brokers, "process"))
    worker.start()
    worker.join()
    with context.Pool(1) as pool:
        pool.apply(work, (brokers, "pool"))
        pool.close()
        pool.join()
    with concurrent.futures.ProcessPoolExecutor(1, context) as executor:
        executor.submit(work, brokers, "executor").result()
"""

EXIT_FUNCTION = """
import atexit, sys
%s

atexit.register(lambda: producer.produce("events", "last"))
producer = kiel.BlockingProducer(sys.argv[1], linger_ms=60000)
producer.produce("events", "first")
"""


def run(tmp_path, source, *arguments, options=()):
    program = tmp_path / "program.py"
    program.write_text(source)
    command = [sys.executable, *options, program, *arguments]
    ended = subprocess.run(command, env=dict(os.environ, PYTHONPATH=ROOT), capture_output=True, text=True, timeout=240)
    assert ended.returncode == 0 and "Traceback" not in ended.stderr, ended.stderr


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_multiprocessing_workers_flush_at_exit(cluster, tmp_path, method):
    run(tmp_path, WORKERS, cluster.brokers[0], method)
    workers, sources = ["process", "pool", "executor"], ["blocking", "exit function", "unclosed"]
    assert sorted(cluster.values("events")) == sorted(f"{worker} {each}" for worker in workers for each in sources)


@pytest.mark.parametrize(
    "statement, options", [("import kiel", []), ("lazy import kiel", []), ("import kiel", ["-X", "lazy_imports=all"])]
)
def test_exit_function_registered_after_the_import_can_produce(cluster, tmp_path, statement, options):
    run(tmp_path, EXIT_FUNCTION % statement, cluster.brokers[0], options=options)
    assert sorted(cluster.values("events")) == ["first", "last"]


def test_exit_flush_precedes_the_shutdown_of_logging(tmp_path, refusing_address):
    source = """
import logging, sys
import kiel
from kiel.runtime import exit_wait

exit_wait.TIMEOUT_MS = 10
logging.basicConfig(filename=sys.argv[2], filemode="w")
producer = kiel.BlockingProducer(sys.argv[1])
producer.produce("events", 1)
"""
    run(tmp_path, source, refusing_address, tmp_path / "log")
    assert "exiting: 1 records were not acknowledged" in (tmp_path / "log").read_text()
