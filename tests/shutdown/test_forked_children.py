"""How a child that is forked under run_until_stopped() reacts to signals."""

import os
import sys

import pytest

from tests.support import process
from tests.support.group_trial import ROOT

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork()")

PROGRAM = """
import os, signal, kiel
from tornado import gen, ioloop

def handle(number):
    signal.signal(number, lambda *_: os._exit(7))

def signal_child(number):
    # The child blocks in a system call, and gets the signal as early as possible.
    child = os.fork()
    if child == 0:
        signal.alarm(30)
        while True:
            WAIT
    os.kill(child, number)
    return os.waitpid(child, 0)[1]

@gen.coroutine
def work():
    yield gen.sleep(0.01)
    DURING
    installed = signal.getsignal(signal.SIGINT)
    statuses = {signal_child(signal.NAME) for _ in range(10)}
    yield gen.sleep(0.01)
    assert signal.getsignal(signal.SIGINT) == installed, "a child's signal has started the shutdown"
    os.write(1, str(sorted(statuses)).encode())
    os.kill(os.getpid(), signal.SIGTERM)
    yield gen.Future()

BEFORE
ioloop.IOLoop.current().run_sync(lambda: kiel.run_until_stopped(work()))
"""

# A Python handler does not interrupt a system call that starts just after the signal.
POLL = "__import__('time').sleep(0.01)"
HANDLED = b"[%d]" % (7 << 8)


def wait_statuses(name, before="", during="", wait=POLL):
    source = PROGRAM.replace("NAME", name).replace("BEFORE", before).replace("DURING", during).replace("WAIT", wait)
    return process.run([sys.executable, "-c", source], cwd=ROOT)


def test_sigterm_ends_only_the_child():
    assert wait_statuses("SIGTERM", wait="os.read(os.pipe()[0], 1)") == b"[15]"


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_child_gets_the_handler_that_kiel_replaced(name):
    assert wait_statuses(name, before="handle(signal.%s)" % name) == HANDLED


def test_child_keeps_a_handler_that_replaced_kiels():
    assert wait_statuses("SIGINT", during="handle(signal.SIGINT)") == HANDLED


CTRL_C = """
import multiprocessing, os, signal, kiel
from tornado import gen, ioloop

def job():
    os.killpg(0, signal.SIGINT)
    os.write(1, b"finished")

@gen.coroutine
def work():
    yield gen.sleep(0.01)
    context = multiprocessing.get_context("fork") if hasattr(multiprocessing, "get_context") else multiprocessing
    worker = context.Process(target=job)
    worker.start()
    worker.join()

if os.getpgrp() != os.getpid():
    os.setpgid(0, 0)
signal.signal(signal.SIGINT, signal.default_int_handler)
ioloop.IOLoop.current().run_sync(lambda: kiel.run_until_stopped(work()))
"""


def test_worker_finishes_its_job_after_ctrl_c():
    assert process.run([sys.executable, "-c", CTRL_C], cwd=ROOT) == b"finished"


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

if hasattr(multiprocessing, "set_start_method"):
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
