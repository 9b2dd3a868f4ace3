"""kiel says why lag grows, records repeat, the committed offset stays, or produce() is slow.

A fault causes a warning that names it. A state that a correct program can be in causes none, and shows in health() or
metrics(). Neither fails the liveness probe.
"""

import asyncio
import collections
import inspect
import re

import pytest
from tornado import gen

import kiel
from kiel.web import check_health
from tests.programs import incidents
from tests.programs.incidents import (
    COORDINATOR,
    LEADER,
    TOPIC,
    Service,
    adds_members,
    blocking_once,
    delays,
    disconnects,
    hanging,
    hangs,
    is_unreachable,
    refuses,
)
from tests.support.simulated_application import simulate

pytestmark = pytest.mark.slow

SECONDS = 30
PROBLEMS = "refused", "held", "blocked", "unread", "retrying", "throttled_ms", "connection_error"
UNANSWERED = "offset commits have had no response from the coordinator, broker 2"

Case = collections.namedtuple("Case", "expected fault settings is_producer is_ready seconds")
Seen = collections.namedtuple("Seen", "warnings problems is_shown handled")


def case(expected, fault=None, is_producer=False, is_ready=True, seconds=SECONDS, **settings):
    """`is_ready` is the readiness probe's answer at the end, or None for either."""
    return Case(expected, fault, settings, is_producer, is_ready, seconds)


def observe(each, logbook, shows=lambda client: False):
    async def inject(service):
        result = each.fault and each.fault(service)
        if inspect.isawaitable(result):
            await result

    async def main(world):
        service = Service(world)
        injecting = None
        try:
            await (service.producer if each.is_producer else service.member)(**each.settings)
            await service.begin()
            injecting = asyncio.ensure_future(inject(service))
            problems = set()
            is_shown = False
            for _ in range(each.seconds):
                await asyncio.sleep(1)
                if service.clients:
                    problems.update(key for key in PROBLEMS if service.clients[0].health().get(key))
                    is_shown = is_shown or shows(service.clients[0])
            if injecting.done():
                injecting.result()
            assert check_health(service.clients[:1], "alive")["problems"] == []
            assert each.is_ready in (None, not check_health(service.clients[:1], "ready")["problems"])
            return Seen(logbook.lines(), problems, is_shown, service.handled)
        finally:
            if injecting is not None:
                injecting.cancel()
            await service.close()
            await asyncio.gather(*filter(None, [injecting]), return_exceptions=True)

    logbook.keeps_stall_warnings = True
    seen = simulate(main, brokers=2)
    # The callers judge the warnings up to the end of the incident. Closing a broken client logs more.
    logbook.allow("")
    return seen


def forgetful_allocator(members, partitions):
    """It is right for one member, and omits a partition when there are two."""
    return {members[0]: {TOPIC: [0, 1, 2, 3] if len(members) == 1 else [0, 1, 2]}}


FORGETFUL = {"topics": [TOPIC], "allocator_fn": forgetful_allocator}


def unavailable_deserializer(data):
    if data == b"0":
        raise kiel.Retry("the key service is down")
    return data


async def hanging_deserializer(data):
    await asyncio.sleep(incidents.FOREVER if data == b"0" else 0)
    return data


def appends_zero(service):
    service.cluster.append(TOPIC, 0, [b"0"])


FAULTS = {
    "coordinator hangs": case(UNANSWERED, hangs(COORDINATOR)),
    "coordinator hangs, managed": case(UNANSWERED, hangs(COORDINATOR), is_ready=None, managed=True),
    "coordinator unreachable": case(UNANSWERED, is_unreachable(COORDINATOR)),
    "coordinator down": case("FindCoordinator for group billing has been refused", incidents.stops_coordinator),
    "coordinator loading": case("LOAD_IN_PROGRESS", refuses("offset_commit", "COORDINATOR_LOAD_IN_PROGRESS")),
    "commits disconnected": case(UNANSWERED, disconnects("offset_commit")),
    "commits disconnected, managed": case(UNANSWERED, disconnects("offset_commit"), managed=True),
    "commits denied": case("GROUP_AUTHORIZATION", refuses("offset_commit", "GROUP_AUTHORIZATION_FAILED")),
    "offsets topic unwritable": case(
        "__consumer_offsets.*min.insync.replicas", refuses("offset_commit", "COORDINATOR_NOT_AVAILABLE")
    ),
    "offsets topic unwritable, Kafka 0.9": case(
        "__consumer_offsets.*min.insync.replicas", refuses("offset_commit", "NOT_ENOUGH_REPLICAS")
    ),
    "commits unacknowledged": case("acknowledge", autocommit=False, handler=lambda _, each: each.commit_offsets()),
    "handler fails": case("handler failed", own_loop=False, handler=incidents.failing),
    "sessions expire": case("session expired", incidents.expires_sessions, is_ready=None),
    "ZooKeeper hangs": case("ZooKeeper", incidents.cuts_off_zookeeper, is_ready=None),
    "ZooKeeper down": case("ZooKeeper", lambda service: service.kazoo._server.stop(), is_ready=None),
    "allocator omits a partition": case("allocator", adds_members(1, **FORGETFUL), is_ready=None, **FORGETFUL),
    "rebalance waits": case(
        "unacknowledged|released", incidents.delays_rebalance(), is_ready=None, seconds=40, handler=hanging
    ),
    "rebalance waits, managed": case(
        "has waited",
        incidents.delays_rebalance(managed=True),
        is_ready=False,
        seconds=40,
        managed=True,
        handler=hanging,
    ),
    "no leader": case("(?i)leader", incidents.removes_leader),
    "leader hangs": case("response from broker 1", hangs(LEADER), is_ready=None),
    "leader unreachable": case("broker 1", is_unreachable(LEADER), is_ready=None, seconds=40),
    "fetches disconnected": case("broker 1 has closed the connection instead of answering fetch", disconnects("fetch")),
    "deserializer outage": case("is held at", appends_zero, deserializer=unavailable_deserializer),
    "deserializer hangs": case("is held at", appends_zero, deserializer=hanging_deserializer),
    "event loop blocked, managed": case(
        "heartbeats of group billing are late", managed=True, handler=blocking_once(20)
    ),
    "long transaction": case("open transaction has blocked", incidents.runs_transactions(800), seconds=75),
    "fetches throttled": case("throttling", incidents.throttles),
    "producer has no leader": case("(?i)leader", incidents.removes_leader, is_producer=True),
    "producer's leader hangs": case("response from broker 1", hangs(LEADER), is_producer=True, is_ready=None),
    "producer lacks replicas": case("NOT_ENOUGH_REPLICAS", refuses("produce", "NOT_ENOUGH_REPLICAS"), is_producer=True),
    "producer disconnected": case("instead of answering produce", disconnects("produce"), is_producer=True),
    "producer throttled": case("throttling", incidents.throttles, is_producer=True),
}


@pytest.mark.parametrize("name", FAULTS)
def test_warning_names_the_fault(name, logbook):
    warnings = observe(FAULTS[name], logbook).warnings
    assert any(re.search(FAULTS[name].expected, line) for line in warnings), warnings


def partition(client, topic=TOPIC):
    return client.health()["partitions"][topic][0]


def is_stalled(client, topic=TOPIC):
    report = partition(client, topic)
    return (report["lag"] or 0) > 10 and (report["moved_ms"] is None or report["moved_ms"] > 10000)


def falls_behind(client):
    report = partition(client)
    return (report["lag"] or 0) > 5 and report["moved_ms"] < 15000


def commit_trails(client):
    report = partition(client)
    return report["position"] - (report["committed"] or 0) > 20


def owns_nothing(client):
    health = client.health()
    return health["is_member"] and not health["assigned"].get(TOPIC)


def has_loop_delay(client):
    times = client.metrics()["loop_delay"]
    return times["count"] > times["buckets"][10.0]


def has_slow_requests(client):
    times = client.metrics()["requests"][LEADER]["produce"]["duration"]
    return times["count"] - times["buckets"][2.5] >= 3


def has_full_buffer(client):
    return any("buffer full" in each for each in check_health([client])["problems"])


STATES = {
    "never commits": case(commit_trails, autocommit=False),
    "batch never acknowledged": case(is_stalled, handler=incidents.giving_back),
    "member keeps restarting": case(
        lambda client: client.metrics()["group"]["rebalances"] >= 6, incidents.restarts_another_member, is_ready=None
    ),
    "handler hangs": case(is_stalled, handler=hanging),
    "handler hangs, kiel's loop": case(is_stalled, own_loop=False, handler=hanging),
    "handler hangs, managed": case(is_stalled, managed=True, handler=hanging),
    "handler slow": case(falls_behind, own_loop=False, handler=lambda *_: gen.sleep(0.5)),
    "loop ended": case(is_stalled, handler=incidents.failing),
    "topic never consumed": case(
        lambda client: is_stalled(client, "refunds"), lambda service: service.feed("refunds"), topics=[TOPIC, "refunds"]
    ),
    "partition paused": case(
        lambda client: partition(client)["is_paused"], lambda service: service.clients[0].pause(TOPIC, [0])
    ),
    "more members than partitions": case(owns_nothing, adds_members(4)),
    "open transaction": case(lambda client: partition(client)["unstable"] > 10, incidents.runs_transactions(800)),
    "event loop blocked": case(has_loop_delay, incidents.blocks_event_loop),
    "producer's broker is slow": case(has_slow_requests, incidents.overloads_leader, is_producer=True),
    "producer's buffer is full": case(
        has_full_buffer, incidents.overloads_leader, is_producer=True, is_ready=False, buffer_bytes=50000
    ),
}


@pytest.mark.parametrize("name", STATES)
def test_state_shows_without_a_warning(name, logbook):
    seen = observe(STATES[name], logbook, STATES[name].expected)
    assert seen.is_shown and seen.warnings == []


def sets_rate(records_per_tick):
    return lambda service: setattr(service, "records_per_tick", records_per_tick)


HEALTHY = {
    "idle": case(None, sets_rate(0)),
    "busy": case(None, sets_rate(20), own_loop=False),
    "slow commits": case(None, delays(COORDINATOR, 2)),
    "slow commits, managed": case(None, delays(COORDINATOR, 2), managed=True),
    "blocking handler": case(None, handler=blocking_once(6)),
    "short transactions": case(None, incidents.runs_transactions(1)),
    "rolling members": case(None, incidents.rolls_members()),
    "rolling members, managed": case(None, incidents.rolls_members(managed=True), managed=True),
    "rolling brokers": case(None, incidents.rolls_brokers),
    "rolling brokers, managed": case(None, incidents.rolls_brokers, managed=True),
}


def shows_a_cause(client):
    reports = client.health()["partitions"].get(TOPIC, {}).values()
    return any(each["is_paused"] or each["unstable"] > 10 for each in reports)


@pytest.mark.parametrize("name", HEALTHY)
def test_healthy_service_is_quiet(name, logbook):
    seen = observe(HEALTHY[name], logbook, shows_a_cause)
    assert (seen.warnings, seen.problems, seen.is_shown) == ([], set(), False)
    assert seen.handled or name == "idle"
