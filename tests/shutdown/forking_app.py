"""Forks under run_until_stopped(). The arguments are "reset" or "default", and the scenarios to run."""

import multiprocessing
import os
import signal
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

RESETS = sys.argv[1] == "reset"
early_signals = []

multiprocessing.set_start_method("fork")
# This hook must run before those of asyncio and kiel.
os.register_at_fork(after_in_child=lambda: [os.kill(os.getpid(), each) for each in early_signals])

from tornado import gen, ioloop  # noqa: E402

import kiel  # noqa: E402


def start(target):
    child = multiprocessing.Process(target=target)
    child.daemon = True
    child.start()
    return child


def start_blocked():
    reader, writer = os.pipe()

    def block():
        os.write(writer, b".")
        os.read(os.pipe()[0], 1)

    child = start(block)
    os.read(reader, 1)
    return child


def exit_code(child):
    child.join()
    return child.exitcode


def terminate(child):
    child.terminate()
    assert exit_code(child) == -signal.SIGTERM


def interrupt_self():
    os.kill(os.getpid(), signal.SIGINT)


def terminate_blocked_child():
    terminate(start_blocked())


def terminate_at_once():
    for _ in range(5):
        terminate(start(signal.pause))


def fork_in_thread():
    with ThreadPoolExecutor(1) as executor:
        executor.submit(terminate_blocked_child).result()


def plain_fork():
    child = os.fork()
    if not child:
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(5)
        os._exit(0)
    assert os.WTERMSIG(os.waitpid(child, 0)[1]) == signal.SIGTERM


def leave_daemon():
    start_blocked()


def leave_pool():
    with multiprocessing.Pool(2) as pool:
        pool.apply_async(signal.pause)
        assert pool.apply(abs, [-1]) == 1


def break_executor():
    with ProcessPoolExecutor(2) as executor:
        executor.submit(signal.pause)
        assert "terminated abruptly" in str(executor.submit(os._exit, 1).exception())


def earlier_handler():
    assert exit_code(start(interrupt_self)) == 7


def later_handler():
    installed = signal.signal(signal.SIGINT, lambda *_: os._exit(8))
    assert exit_code(start(interrupt_self)) == 8
    signal.signal(signal.SIGINT, installed)


def has_begun_shutdown():
    return signal.getsignal(signal.SIGINT) == signal.SIG_DFL


@gen.coroutine
def fork_during_shutdown():
    interrupt_self()
    while not has_begun_shutdown():
        yield gen.moment
    earlier_handler()


@gen.coroutine
def signal_during_fork():
    early_signals.append(signal.SIGTERM)
    assert exit_code(start(int)) == (-signal.SIGTERM if RESETS else 0)
    early_signals.pop()
    for _ in range(3):
        yield gen.sleep(0.01)
    assert not has_begun_shutdown()


def keep_signal_mask():
    def check():
        assert signal.pthread_sigmask(signal.SIG_BLOCK, []) == {signal.SIGINT}

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    assert exit_code(start(check)) == 0
    check()


@gen.coroutine
def work():
    yield gen.sleep(0.01)
    for name in sys.argv[2:]:
        yield globals()[name]()
    os.write(1, b"finished")


signal.signal(signal.SIGINT, lambda *_: os._exit(7))
ioloop.IOLoop.current().run_sync(lambda: kiel.run_until_stopped(work(), delay_ms=50, reset_child_signals=RESETS))
