"""The virtual clock hides real delays in the work that it waits for, and refuses other threads and processes."""

import socket
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from time import sleep as real_sleep

import pytest
from tornado import gen
from tornado.ioloop import IOLoop
from tornado.iostream import IOStream
from tornado.testing import bind_unused_port

from kiel.runtime import clock
from kiel.testing.cluster_loop import LoopThread
from tests.support import background_work, virtual_time
from tests.support.loop import on_loop
from tests.support.waiting import until


@pytest.fixture
def virtual():
    with virtual_time.installed() as installed:
        yield installed


@pytest.fixture
def background(virtual):
    thread = LoopThread()
    yield thread
    thread.stop()


@on_loop()
def test_blocked_background_loop_does_not_advance_virtual_clock(background):
    started = clock.now()
    yield until(background.submit(real_sleep, 0.2).done)
    assert clock.now() - started < 0.1


@on_loop()
def test_timers_of_test_loop_and_background_loop_fire_in_order(background):
    timer = background.submit(gen.sleep, 1)
    yield gen.sleep(0.9)
    assert not timer.done()
    yield gen.sleep(0.2)
    assert timer.done()


@on_loop()
def test_timers_fire_while_an_executor_job_blocks(background):
    release = threading.Event()
    IOLoop.current().call_later(0.01, release.set)
    assert (yield IOLoop.current().run_in_executor(None, release.wait, 60))


@on_loop()
def test_executor_jobs_finish_before_the_next_iteration(virtual):
    with ThreadPoolExecutor(1) as pool:
        jobs = [pool.submit(real_sleep, 0.02) for _ in range(2)]
        started = clock.now()
        yield gen.moment
        assert all(job.done() for job in jobs) and clock.now() - started < 0.001


@on_loop()
def test_timers_fire_while_a_job_is_queued_behind_a_blocked_one(virtual):
    release = Future()
    IOLoop.current().call_later(10, release.set_result, 1)
    with ThreadPoolExecutor(1) as pool:
        blocked = pool.submit(release.result, 60)
        assert (yield pool.submit(int, "2")) == 2
        assert blocked.result() == 1


def test_computing_takes_no_time(virtual):
    started = virtual.read()
    sum(range(100000))
    assert virtual.read() - started == pytest.approx(virtual_time.READING_SECONDS)


@pytest.mark.skipif(not background_work.IS_LOOPBACK_SYNCHRONOUS, reason="requires Linux 6.5")
def test_idle_hour_takes_no_real_wait(virtual):
    waits = []
    virtual.poll(waits.append, 3600)
    assert waits == [0, 0] and virtual.read() == pytest.approx(3600)


@on_loop()
def test_clock_waits_while_the_kernel_holds_unsent_data(virtual):
    listener, port = bind_unused_port()
    with closing(listener), closing(IOStream(socket.create_connection(("127.0.0.1", port)))) as stream:
        with pytest.raises(socket.error):
            while True:
                stream.write_to_fd(b"x" * 65536)
        waits = []
        virtual.poll(waits.append, 1)
        assert sum(waits) > 0.02


def run_thread():
    thread = threading.Thread()
    thread.start()
    thread.join()


def run_process():
    subprocess.check_call([sys.executable, "-S", "-c", ""])


@pytest.mark.parametrize("run", [run_thread, run_process])
def test_thread_or_process_fails_the_test_even_if_the_error_is_caught(run):
    with pytest.raises(AssertionError, match="pytest.mark.real_time"):
        with virtual_time.installed():
            with pytest.raises(AssertionError):
                run()


@pytest.mark.parametrize("choice", ["use_real_time", "allow_threads_and_processes"])
def test_explicit_choice_permits_threads_and_processes(virtual, choice):
    getattr(virtual, choice)()
    started = clock.now()
    run_thread()
    run_process()
    real_sleep(0.05)
    assert (clock.now() - started > 0.01) == (choice == "use_real_time")
