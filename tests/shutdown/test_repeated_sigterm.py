"""One stop command is one SIGTERM, however often it is delivered."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.group_trial import ROOT
from tests.support.waiting import block_until

pytestmark = pytest.mark.skipif(os.name == "nt", reason="Windows delivers no SIGTERM")

# The producer's close() blocks the event loop during the shutdown. Only the scenario moves kiel's clock.
APPLICATION = """
import ctypes, functools, multiprocessing, operator, os, signal, time, kiel.runtime.clock
from tornado import ioloop

final_handler = [signal.SIG_DFL]
now = [0.0]
kiel.runtime.clock.now = lambda: now[0]

def sigterm_after(seconds):
    now[0] += seconds
    os.kill(os.getpid(), signal.SIGTERM)

def block_in_c():
    libc = ctypes.CDLL(None)
    mutex = ctypes.create_string_buffer(256)
    libc.pthread_mutex_init(mutex, None)
    libc.pthread_mutex_lock(mutex)
    now[0] += 1
    # No Python code, and so no signal handler, runs between these two calls.
    steps = functools.partial(libc.write, 1, b"blocked\\n", 8), functools.partial(libc.pthread_mutex_lock, mutex)
    list(map(operator.methodcaller("__call__"), steps))

def wait_for_default_action():
    now[0] += 1
    while ctypes.pythonapi.PyOS_getsig(int(signal.SIGTERM)):
        time.sleep(0.01)

def save_and_restore():
    wait_for_default_action()
    signal.signal(signal.SIGTERM, signal.signal(signal.SIGTERM, signal.SIG_IGN))

def sigterm_to_chained_handler():
    previous = signal.signal(signal.SIGTERM, lambda *arguments: callable(previous) and previous(*arguments))
    sigterm_after(1)
    signal.signal(signal.SIGTERM, previous)

def terminate_blocked_child():
    reader, writer = os.pipe()
    os.dup2(writer, 1)
    context = multiprocessing.get_context("fork")
    child = context.Process(target=block_in_c)
    child.start()
    os.read(reader, 8)
    child.terminate()
    child.join(20)
    if child.is_alive():
        os.kill(child.pid, signal.SIGKILL)
    assert child.exitcode == -signal.SIGTERM

class Producer(kiel.Producer):
    def close(self, **options):
        SCENARIO
        return super(Producer, self).close(**options)

loop = ioloop.IOLoop.current()

def main():
    loop.call_later(0.01, lambda: loop.add_callback(sigterm_after, 0))
    return kiel.run_until_stopped(Producer("127.0.0.1:9092"))

loop.run_sync(main)
assert signal.getsignal(signal.SIGTERM) == final_handler[0]
"""


@pytest.fixture
def start():
    started = []

    def start_application(scenario, preamble=""):
        command = [sys.executable, "-c", preamble + APPLICATION.replace("SCENARIO", scenario)]
        started.append(subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE))
        return started[-1]

    yield start_application
    for application in started:
        if application.poll() is None:
            application.kill()
        application.communicate()


def test_each_repeat_counts_from_the_previous_one(start):
    assert start("for seconds in 0, 0.4, 0.4, 0.4: sigterm_after(seconds)").wait() == 0


def test_later_sigterm_ends_the_process(start):
    assert start("sigterm_after(0.6)").wait() == -signal.SIGTERM


def test_later_sigterm_ends_the_process_after_the_handler_was_restored(start):
    assert start("save_and_restore(); sigterm_after(0)").wait() == -signal.SIGTERM


def test_handler_that_calls_the_previous_one_does_not_end_the_process(start):
    assert start("sigterm_to_chained_handler()").wait() == 0


def test_ctrl_c_is_no_repeat(start):
    assert start("os.kill(os.getpid(), signal.SIGINT)").wait() == -signal.SIGINT


def test_sigterm_to_a_new_child_is_no_repeat(start):
    scenario = "os.fork() or sigterm_after(0) or os._exit(0); assert os.wait()[1] == signal.SIGTERM"
    assert start(scenario).wait() == 0


def test_sigterm_ends_a_new_child_that_is_blocked_in_c_code(start):
    assert start("terminate_blocked_child()").wait() == 0


def test_handler_installed_during_the_shutdown_is_kept(start):
    assert start("final_handler[0] = signal.SIG_IGN; signal.signal(signal.SIGTERM, signal.SIG_IGN)").wait() == 0


@pytest.mark.parametrize(
    "scenario, preamble",
    [
        ("block_in_c()", ""),
        ("block_in_c()", "from gevent import monkey; monkey.patch_all()"),
        ("save_and_restore(); block_in_c()", ""),
    ],
    ids=["threads", "gevent", "restored"],
)
def test_later_sigterm_ends_a_process_that_is_blocked_in_c_code(start, scenario, preamble):
    if preamble:
        pytest.importorskip("gevent")
    application = start(scenario, preamble)
    assert application.stdout.readline() == b"blocked\n"

    def is_terminated():
        application.terminate()
        return application.poll() is not None

    block_until(is_terminated)
    assert application.returncode == -signal.SIGTERM


COMMAND = """
import asyncio, signal, kiel.runtime.clock
from kiel.cli.commands.signals import until_stopped

kiel.runtime.clock.now = lambda: 0.0

async def work():
    signal.raise_signal(signal.SIGTERM)
    try:
        await asyncio.Future()
    finally:
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(0.05)
        print("closed")

assert asyncio.run(until_stopped(work())) == 128 + signal.SIGTERM
"""


def test_repeat_does_not_interrupt_the_shutdown_of_a_command():
    assert subprocess.check_output([sys.executable, "-c", COMMAND], cwd=ROOT) == b"closed\n"
