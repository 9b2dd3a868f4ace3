"""A process that exits without close() leaves its groups. Each program has one member of every kind."""

import os
import sys

import pytest

from kiel.testing import EmbeddedCluster
from tests.support import process
from tests.support.group_trial import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

PROGRAM = """
import atexit, logging, os, sys, threading
last_hooks = []
atexit.register(lambda: [hook() for hook in last_hooks])

from tornado import autoreload, gen, ioloop
import kiel
from kiel.runtime import exit_hooks

logging.basicConfig(level=logging.ERROR)
exit_hooks.LEAVE_SECONDS = 30  # for a busy machine
broker, zk_hosts = sys.argv[1:]
members = [
    kiel.GroupedConsumer(broker, "zookeeper", zk_hosts, zk_session_timeout_ms=600000),
    kiel.ManagedConsumer(broker, "classic", ["t"], group_protocol="classic"),
    kiel.ManagedConsumer(broker, "consumer", ["t"], group_protocol="consumer"),
    kiel.ManagedConsumer(broker, "static", ["t"], group_protocol="classic", group_instance_id="one"),
    kiel.ShareConsumer(broker, "share", ["t"]),
]

@gen.coroutine
def join():
    yield [each.connect() for each in members]
    yield [each.wait_until_ready() for each in members]

loop = ioloop.IOLoop()
loop.run_sync(join)
"""

ENDINGS = {
    "stopped loop": "",
    "closed loop": "loop.close()",
    "daemon thread": """
started = threading.Event()
loop.add_callback(started.set)
thread = threading.Thread(target=loop.start)
thread.daemon = True
thread.start()
started.wait()
last_hooks.append(lambda: os._exit(0))
""",
    "unfinished close": """
for each in members:
    each._shut_down = gen.Future
    loop.add_callback(each.close)
loop.run_sync(lambda: None)
""",
    "later close": "last_hooks.append(lambda: loop.run_sync(lambda: [each.close() for each in members]))",
    "autoreload": "loop.run_sync(lambda: [hook() for hook in autoreload._reload_hooks + [lambda: os._exit(0)]])",
}

# The event loop and the consume loops outlive kiel's exit hook, until each member has ended or joined again.
SLOW_EXIT = """
leaving = {each: each.health()["generation"] for each in members[1:3] + members[4:]}
settled = threading.Event()

@gen.coroutine
def consume(member, generation):
    health = member.health()
    while health["state"] != "left" and health["generation"] <= generation:
        yield member.consume("t", timeout_ms=20)
        health = member.health()

loop.add_callback(lambda: loop.add_future(gen.multi([consume(*each) for each in leaving.items()]), finish))
last_hooks.append(settled.wait)

def finish(loops):
    settled.set()
    loops.result()
"""

# The event loop is busy when kiel's exit hook starts.
BUSY_LOOP = """
import time
busy = threading.Event()
atexit.register(busy.wait)
atexit.register(loop.add_callback, lambda: [%s, busy.set(), time.sleep(0.5)])
"""

OWN_SHUTDOWN = """
@gen.coroutine
def shut_down():
    for each in members[:3]:
        yield each.commit_offsets(offsets={"t": {0: 5}})
        assert (yield each.committed("t")) == {0: 5}
    yield [each.close() for each in members]

atexit.register(loop.run_sync, shut_down)
"""

LATE_COMMIT = """
@gen.coroutine
def shut_down():
    for each in members[:3]:
        each.seek("t", 0, 5)
    for commit in [each.commit_offsets() for each in members[:3]]:
        try:
            yield commit
            print("committed")
        except kiel.CommitFailedError as error:
            assert "import kiel before" in str(error)
    yield [each.close(timeout_ms=15000) for each in members]

last_hooks.append(lambda: loop.run_sync(shut_down))
"""

# A process at its thread limit
NO_THREADS_AT_EXIT = """
def refuse(thread):
    raise RuntimeError("can't start new thread")

atexit.register(setattr, threading.Thread, "start", refuse)
"""

# Python warns about every fork of a process that has threads.
FORK = """
import warnings
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
if os.fork():
    os.wait()
    os._exit(0)
"""

# No request reaches its server.
UNRESPONSIVE = """
import socket
exit_hooks.LEAVE_SECONDS = 0.1
silent = socket.socketpair()
for each in members:
    for connection in each.cluster._connections.values():
        connection._stream.socket = silent[0]
members[0].allocator.link._bridge._client._connection._submit = lambda *_: None
"""

ALL_GROUPS = {"zookeeper", "classic", "consumer", "static", "share"}


def groups_with_members_after(ending, zookeeper):
    with EmbeddedCluster() as cluster:
        cluster.create_topic("t", partitions=1)
        source = "import os; os.dup2(1, 2)" + PROGRAM + ending
        assert process.run([sys.executable, "-c", source, cluster.brokers[0], zookeeper.hosts[0]], cwd=ROOT) == b""
        groups = {name for name, group in cluster._store.state.groups.items() if group.members}
    if zookeeper._listener.state.sessions:
        groups.add("zookeeper")
    return groups


@pytest.mark.parametrize("ending", sorted(ENDINGS))
def test_only_the_static_member_stays(kiel_zookeeper, ending):
    assert groups_with_members_after(ENDINGS[ending], kiel_zookeeper) == {"static"}


@pytest.mark.parametrize("action", ["None", "loop.stop()"])
def test_exit_waits_for_a_busy_event_loop_in_another_thread(kiel_zookeeper, action):
    assert groups_with_members_after(ENDINGS["daemon thread"] + BUSY_LOOP % action, kiel_zookeeper) == {"static"}


@pytest.mark.parametrize("limit", ["", NO_THREADS_AT_EXIT], ids=["threads", "no threads"])
def test_exit_function_commits_and_closes(kiel_zookeeper, limit):
    assert groups_with_members_after(OWN_SHUTDOWN + limit, kiel_zookeeper) == {"static"}


def test_exit_function_that_predates_the_import_is_told_why_it_cannot_commit(kiel_zookeeper):
    assert groups_with_members_after(LATE_COMMIT, kiel_zookeeper) == {"static"}


def test_members_leave_before_earlier_exit_functions(kiel_zookeeper):
    ending = "last_hooks.append(lambda: os._exit(0))"
    assert groups_with_members_after(ending, kiel_zookeeper) == {"static"}


def test_members_do_not_rejoin_during_a_slow_exit(kiel_zookeeper):
    assert groups_with_members_after(SLOW_EXIT + ENDINGS["daemon thread"], kiel_zookeeper) == {"static"}


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork()")
def test_exit_of_a_forked_child_keeps_the_parents_membership(kiel_zookeeper):
    assert groups_with_members_after(FORK, kiel_zookeeper) == ALL_GROUPS


def test_exit_does_not_wait_for_unresponsive_servers(kiel_zookeeper):
    assert groups_with_members_after(UNRESPONSIVE, kiel_zookeeper) == ALL_GROUPS


def test_exit_is_quiet_after_the_event_loop_has_closed_its_sockets(kiel_zookeeper):
    assert "zookeeper" not in groups_with_members_after("loop.close(all_fds=True)", kiel_zookeeper)
