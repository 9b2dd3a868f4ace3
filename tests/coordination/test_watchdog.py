"""The watchdog warns once when the event loop is blocked. Tests of its thread run in real time, the rest do not."""
import logging
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time

import pytest
from tornado import gen, ioloop

from kiel.coordination.members.watchdog import Watchdog
from tests.support.clients import member_of
from tests.support.group_scripts import scripted_group
from tests.support.loop import on_loop
from tests.support.process import OWN_GROUP, run
from tests.support.waiting import until

THREAD = "kiel-watchdog"
LIMIT = 0.2



@gen.coroutine
def watching(heartbeat_seconds=LIMIT, session_seconds=6.0):
    """A Watchdog that has been at it for a while."""
    watchdog = Watchdog(ioloop.IOLoop.current(), "group", heartbeat_seconds, session_seconds)
    watchdog.start()
    yield gen.sleep(0.15)
    raise gen.Return(watchdog)


def hold_the_loop(seconds):
    time.sleep(seconds)


def block_until(condition):
    deadline = time.time() + 30
    while not condition():
        assert time.time() < deadline
        time.sleep(0.005)


def watchers():
    return {thread for thread in threading.enumerate() if thread.name == THREAD}


def assert_thread_ends(threads):
    assert len(threads) == 1
    for thread in threads:
        thread.join(30)
        assert not thread.is_alive()


@pytest.mark.real_time
@on_loop()
def test_warning_shows_the_blocking_code_while_it_runs(logbook, caplog):
    watchdog = Watchdog(ioloop.IOLoop.current(), "group", LIMIT, 6.0)
    watchdog.start()
    block_until(lambda: logbook.records)
    (text,) = logbook.expect("the event loop is blocked")
    assert "heartbeats of group group are late; after 6.0 s" in text and "in block_until\n" in text
    yield until(lambda: "the event loop resumed" in caplog.text)
    watchdog.stop()
    warning, resumed = caplog.records[:2]
    assert resumed.levelno == logging.INFO and LIMIT < warning.args[0] < resumed.args[0]
    logbook.allow("are late")


@pytest.mark.parametrize("heartbeat_seconds, session_seconds", [(LIMIT, 6.0), (0.95, 1.0)])
@on_loop()
def test_each_stall_is_logged_once(logbook, heartbeat_seconds, session_seconds):
    watchdog = yield watching(heartbeat_seconds, session_seconds)
    for _ in range(2):
        hold_the_loop(0.6)
        yield gen.sleep(0.15)
        assert len(logbook.expect("heartbeats of group group are late")) == 1
    watchdog.stop()


@on_loop()
def test_a_hold_that_delays_no_heartbeat_is_not_told():
    watchdog = yield watching(heartbeat_seconds=1.0)
    hold_the_loop(0.6)
    yield gen.sleep(0.15)
    watchdog.stop()


@on_loop()
def test_a_loop_with_much_to_do_is_not_held():
    watchdog = yield watching()
    end = time.time() + 0.8
    while time.time() < end:
        hold_the_loop(0.03)
        yield gen.moment
    watchdog.stop()


@on_loop()
def test_stop_ends_warnings_and_the_thread():
    others = watchers()
    watchdog = yield watching()
    threads = watchers() - others
    watchdog.stop()
    watchdog.stop()
    assert_thread_ends(threads)
    hold_the_loop(0.4)
    yield gen.sleep(0.15)


@on_loop()
def test_a_consumer_has_it_from_connect_to_close(logbook):
    others = watchers()
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, session_timeout_ms=2000)
        threads = watchers() - others
        hold_the_loop(1)
        yield gen.sleep(0.2)
        assert len(logbook.expect("heartbeats of group g are late; after 2.0 s")) == 1
        yield consumer.close()
        assert_thread_ends(threads)


def test_its_thread_ends_with_a_loop_that_is_closed():
    others, loop = watchers(), ioloop.IOLoop(make_current=False)
    loop.run_sync(watching)
    threads = watchers() - others
    loop.close(all_fds=True)
    assert_thread_ends(threads)


# What happens to a whole process, in one

SCRIPT = """
import logging, os, signal, sys, time
from tornado import gen, ioloop
from kiel.coordination.members.watchdog import Watchdog

logging.basicConfig(stream=sys.stdout, level=logging.INFO, format="%(process)d %(levelname)s %(message)s")

@gen.coroutine
def watch():
    watchdog = Watchdog(ioloop.IOLoop.current(), "group", 0.2, 6.0)
    watchdog.start()
    yield gen.sleep(0.2)
    raise gen.Return(watchdog)

"""


def script(body):
    """The arguments of a process that does this."""
    return [sys.executable, "-u", "-c", SCRIPT + textwrap.dedent(body)]


@pytest.mark.real_time
def test_a_process_that_was_stopped_is_not_a_loop_that_was_held():
    process = subprocess.Popen(
        script("""
            def work():
                os.kill(os.getpid(), signal.SIGSTOP)

            loop = ioloop.IOLoop.current()
            watchdog = loop.run_sync(watch)
            loop.add_callback(work)
            loop.run_sync(lambda: gen.sleep(0.1))
            watchdog.stop()
        """),
        stdout=subprocess.PIPE, **OWN_GROUP
    )
    try:
        assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
        time.sleep(0.8)
        os.kill(process.pid, signal.SIGCONT)
        lines = process.communicate()[0].decode().splitlines()
    finally:
        if process.poll() is None:
            process.kill()
    cause = "this process was stalled"
    assert any(cause in line and "heartbeats of group group are late" in line for line in lines)


@pytest.mark.real_time
def test_a_fork_leaves_it_to_the_parent():
    lines = run(script("""
        loop = ioloop.IOLoop.current()
        watchdog = loop.run_sync(watch)
        child = os.fork()
        if child:
            os.waitpid(child, 0)
        loop.add_callback(time.sleep, 0.5)
        loop.run_sync(lambda: gen.sleep(0.2))
        watchdog.stop()
        print("%d was the %s" % (os.getpid(), "parent" if child else "child"))
    """), timeout=100).decode().splitlines()
    (parent,) = [line.split()[0] for line in lines if line.endswith("was the parent")]
    (child,) = [line.split()[0] for line in lines if line.endswith("was the child")]
    assert [line for line in lines if line.startswith(child)] == ["%s was the child" % child]
    assert any(line.startswith("%s WARNING" % parent) for line in lines)


@on_loop()
def test_without_its_thread_the_watchdog_reports_a_block_afterwards(logbook, monkeypatch):
    def refuse(thread):
        raise RuntimeError("daemon threads are disabled in this (sub)interpreter")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    watchdog = yield watching()
    hold_the_loop(1)
    yield until(lambda: logbook.records)
    watchdog.stop()
    logbook.expect("the event loop was blocked for")
