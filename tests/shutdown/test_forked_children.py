"""How a child that is forked under run_until_stopped() reacts to signals."""

import os
import sys

import pytest

from tests.support import process
from tests.support.group_trial import ROOT

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork()")

POOL = """
import multiprocessing, os, signal, kiel
from tornado import gen, ioloop

def job():
    os.kill(TARGET, signal.NAME)
    return b"finished"

@gen.coroutine
def work():
    yield gen.sleep(0.01)
    installed = signal.getsignal(signal.SIGINT)
    pool = multiprocessing.get_context("fork").Pool(1)
    os.write(1, pool.apply_async(job).get(60))
    pool.close()
    pool.join()
    pool.terminate()
    for _ in range(3):
        yield gen.sleep(0.01)
    if signal.getsignal(signal.SIGINT) == installed:
        os.write(1, b", still running")

assert os.getpgrp() == os.getpid()
ioloop.IOLoop.current().run_sync(lambda: kiel.run_until_stopped(work()))
"""


def run_pool(target, name):
    return process.run([sys.executable, "-c", POOL.replace("TARGET", target).replace("NAME", name)], cwd=ROOT)


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_signal_to_a_child_does_not_stop_its_parent(name):
    assert run_pool("os.getpid()", name) == b"finished, still running"


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_pool_finishes_its_job_after_a_signal_to_all_processes(name):
    assert run_pool("0", name) == b"finished"


SIGTERM_TO_ALL = """
import multiprocessing, os, signal, kiel
from concurrent.futures import ProcessPoolExecutor
from tornado import gen, ioloop

def job():
    os.killpg(0, signal.SIGTERM)
    return b"finished"

@gen.coroutine
def work():
    yield gen.sleep(0.01)
    with ProcessPoolExecutor(1) as executor:
        os.write(1, executor.submit(job).result())

multiprocessing.set_start_method("fork")
assert os.getpgrp() == os.getpid()
ioloop.IOLoop.current().run_sync(lambda: kiel.run_until_stopped(work()))
"""


def test_executor_finishes_its_job_after_sigterm_to_all_processes():
    assert process.run([sys.executable, "-c", SIGTERM_TO_ALL], cwd=ROOT) == b"finished"


@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT"])
def test_executor_finishes_its_job_although_the_replaced_handler_exits(name):
    program = "import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit())" + SIGTERM_TO_ALL
    assert process.run([sys.executable, "-c", program.replace("SIGTERM", name)], cwd=ROOT) == b"finished"


def run_scenarios(*names):
    assert process.run([sys.executable, "-m", "tests.shutdown.forking_app"] + list(names), cwd=ROOT) == b"finished"


def test_reset_lets_terminate_end_children():
    run_scenarios("reset", "terminate_blocked_child", "fork_in_thread", "plain_fork", "leave_daemon")


def test_reset_gives_children_the_handlers_of_the_application():
    run_scenarios("reset", "earlier_handler", "later_handler", "fork_during_shutdown")


def test_reset_lets_pools_end():
    run_scenarios("reset", "terminate_at_once", "leave_pool", "break_executor")


@pytest.mark.parametrize("mode", ["reset", "default"])
def test_signal_during_a_fork_does_not_stop_the_parent(mode):
    run_scenarios(mode, "signal_during_fork", "keep_signal_mask")
