"""A member keeps its session through an outage of real servers, and starts a new one if they lose their data."""

import pytest
from kazoo.handlers.threading import SequentialThreadingHandler
from tornado import gen

from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer
from tests.support.zookeeper_ensemble import ensemble
from tests.zookeeper.test_allocator import joined, stop, taken_by

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(400)]

RESTART_SECONDS = 120


@gen.coroutine
def check_outage_and_data_loss(servers, logbook, **options):
    member = yield joined([each.address for each in servers], "group", session_timeout_ms=10000, **options)
    link = member.allocator.link
    session_id = link.session_id
    assert (yield taken_by(member, ("t", 0)))
    # An empty server would report the session as expired once it had reached the member's transaction id.
    for _ in range(200):
        yield link.call("set", "/kiel", b"")

    # An ensemble's remaining server has no quorum. It closes connections, just as an empty server does.
    for each in servers[:2]:
        each.kill()
    yield until(lambda: member.state == "silent" and link._probe._bridge, RESTART_SECONDS)
    for each in servers[:2]:
        each.launch()
    yield until(lambda: all(b"Mode" in each.ask(b"srvr") for each in servers), RESTART_SECONDS)
    yield until(lambda: member.state == "connected", RESTART_SECONDS)
    assert link.session_id == session_id
    assert (yield member.allocator.owners.owned("t")) == {0}

    for each in servers:
        each.kill()
        each.delete_data()
    for each in servers:
        each.launch()
    yield until(lambda: link.session_id != session_id and member.numbers == [0, 1, 2, 3], RESTART_SECONDS)
    assert (yield taken_by(member, ("t", 0)))
    assert member.errors == []
    yield stop(member)
    logbook.allow("has not responded for the session timeout")


@on_loop(timeout=300)
def test_single_server_with_the_applications_own_handler(logbook):
    with ZooKeeperServer() as server:
        yield check_outage_and_data_loss([server], logbook, zk_options={"handler": SequentialThreadingHandler()})


@on_loop(timeout=300)
def test_ensemble(logbook):
    first, second, third = ensemble()
    with first, second, third:
        yield check_outage_and_data_loss([first, second, third], logbook)
