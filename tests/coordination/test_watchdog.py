"""A loop that is held: told in time, once, and only when it was. The holds here are real ones, of tenths of seconds."""
import logging
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time

import pytest
import six
from tornado import gen, ioloop

from kiel.coordination.watchdog import Watchdog
from tests.support.clients import member_of
from tests.support.embedded import embedded_cluster
from tests.support.loop import on_loop
from tests.support.process import OWN_GROUP, run
from tests.support.waiting import until

THREAD = "kiel-watchdog"
LIMIT = 0.2

python3 = pytest.mark.skipif(six.PY2, reason="the watchdog has its thread on Python 3")


@gen.coroutine
def watching(heartbeat_seconds=LIMIT, session_seconds=6.0):
    """A Watchdog that has been at it for a while."""
    watchdog = Watchdog(ioloop.IOLoop.current(), "group", heartbeat_seconds, session_seconds)
    watchdog.start()
    yield gen.sleep(0.15)
    raise gen.Return(watchdog)


def hold_the_loop(seconds):
    time.sleep(seconds)


def hold_until(happened, seconds=2.0):
    """How long it held the loop until that had happened."""
    began = time.time()
    while not happened() and time.time() - began < seconds:
        time.sleep(0.005)
    return time.time() - began


def watchers():
    return [thread for thread in threading.enumerate() if thread.name == THREAD]


@python3
@on_loop()
def test_it_tells_while_the_loop_is_held_and_where(logbook):
    watchdog = yield watching()
    assert hold_until(lambda: logbook.records) < 1
    (text,) = logbook.expect("the event loop is blocked")
    assert "heartbeats of group group are late; after 6.0 s" in text
    assert "in hold_until\n" in text and "time.sleep(0.005)" in text
    watchdog.stop()


@on_loop()
def test_it_tells_once_a_hold_and_then_how_long_it_was_in_all(logbook, caplog):
    caplog.set_level(logging.INFO, "kiel.coordination.watchdog")
    watchdog = yield watching()
    for _ in range(2):
        del caplog.records[:]
        hold_the_loop(0.6)
        yield gen.sleep(0.15)
        levels = [(record.levelname, record.args[0] if six.PY3 else record.args[1]) for record in caplog.records]
        assert len(logbook.expect("the event loop")) == 1
        if six.PY3:
            (_, so_far), (level, in_all) = levels
            assert level == "INFO" and LIMIT < so_far < in_all
        else:
            ((_, in_all),) = levels
        assert 0.5 < in_all < 1
    watchdog.stop()


@on_loop()
def test_it_tells_well_before_the_session_is_over(logbook):
    watchdog = yield watching(heartbeat_seconds=0.95, session_seconds=1.0)
    hold_the_loop(0.6)
    yield gen.sleep(0.15)
    assert len(logbook.expect("the event loop")) == 1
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
def test_nothing_is_told_and_no_thread_is_there_once_it_is_stopped():
    watchdog = yield watching()
    assert len(watchers()) == (1 if six.PY3 else 0)
    watchdog.stop()
    watchdog.stop()
    yield until(lambda: not watchers(), 0.5)
    hold_the_loop(0.4)
    yield gen.sleep(0.15)


@pytest.mark.embedded
@on_loop()
def test_a_consumer_has_it_from_connect_to_close(logbook):
    with embedded_cluster() as cluster:
        cluster.create_topic("events")
        consumer = yield member_of(cluster, "group", ["events"], session_timeout_ms=2000)
        yield gen.sleep(0.2)
        hold_the_loop(0.5)
        yield gen.sleep(0.2)
        (text,) = logbook.expect("the event loop")
        assert "heartbeats of group group are late; after 2.0 s" in text
        yield consumer.close()
        yield until(lambda: not watchers(), 0.5)


@python3
def test_its_thread_ends_with_a_loop_that_is_closed():
    loop = ioloop.IOLoop(make_current=False)
    loop.run_sync(watching)
    assert len(watchers()) == 1
    loop.close(all_fds=True)
    hold_until(lambda: not watchers())
    assert not watchers()


# What happens to a whole process, in one

SCRIPT = """
import logging, os, sys, time
from tornado import gen, ioloop
from kiel.coordination.watchdog import Watchdog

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


def test_a_process_that_was_stopped_is_not_a_loop_that_was_held():
    process = subprocess.Popen(
        script("""
            def work():
                print("ready")
                for _ in range(10):
                    time.sleep(0.01)

            loop = ioloop.IOLoop.current()
            watchdog = loop.run_sync(watch)
            loop.add_callback(work)
            loop.run_sync(lambda: gen.sleep(1))
            watchdog.stop()
        """),
        stdout=subprocess.PIPE, **OWN_GROUP
    )
    try:
        assert process.stdout.readline() == b"ready\n"
        os.kill(process.pid, signal.SIGSTOP)
        time.sleep(0.8)
        os.kill(process.pid, signal.SIGCONT)
        lines = process.communicate()[0].decode().splitlines()
    finally:
        if process.poll() is None:
            process.kill()
    (line,) = [line for line in lines if "WARNING" in line]
    if six.PY3:
        assert "this process was stalled" in line and "heartbeats of group group are late" in line
    assert not any("is blocked" in line for line in lines)


@python3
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
    """), timeout=20).decode().splitlines()
    (parent,) = [line.split()[0] for line in lines if line.endswith("was the parent")]
    (child,) = [line.split()[0] for line in lines if line.endswith("was the child")]
    assert [line for line in lines if line.startswith(child)] == ["%s was the child" % child]
    assert len([line for line in lines if line.startswith("%s WARNING" % parent)]) == 1
