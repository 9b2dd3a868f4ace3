"""How long rebalances and server failures stall a consumer group."""

import asyncio
import contextlib
import tempfile
import time
from typing import Any

from tornado import ioloop

from tests.support import admin, group_log
from tests.support.clients import grouped_member_of
from tests.support.group_trial import PARTITIONS, SHORT, Flow, MemberProcess, Trial
from tests.support.kafka import KafkaServers
from tests.support.managing import App
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer

TITLE = "Rebalances and failover"
DESCRIPTION = (
    "Three members consume 500 records/s from 6 partitions on three brokers, with a 2 s session timeout. One member "
    "joins, one leaves and one is killed. A stall is the longest time that a partition with records goes unconsumed. "
    "The last rows pause ZooKeeper and kill the group coordinator, with a 3 s broker session timeout."
)

SEED = 40404
SESSION_MS = 2000
TIMEOUTS = {"session_timeout_ms": SESSION_MS, "heartbeat_interval_ms": 1000}
CONFIG = {"group.min.session.timeout.ms": 1000, "broker.session.timeout.ms": 3000, "broker.heartbeat.interval.ms": 500}

Row = dict[str, Any]


def row(label: str, seconds: float, **goal: Any) -> Row:
    return dict(goal, label=label, value=1000 * seconds, unit="ms")


def longest_gap(times: list[float]) -> float:
    return max(later - earlier for earlier, later in zip(times, times[1:]))


async def membership_changes(servers: KafkaServers, name: str, options: Any) -> list[Row]:
    with tempfile.TemporaryDirectory() as directory:
        with contextlib.closing(Trial.on_new_topic(servers, directory, SEED, **options)) as trial:
            await trial.run(**SHORT)
    events = trial.events
    stalls = trial.standstills()

    def longest(round_: Any, partitions: Any = None) -> float:
        return group_log.seconds(group_log.longest(group_log.of_round(stalls, round_), partitions))

    by_kind = {each.kind: longest(each) for each in trial.rounds}
    ages = [group_log.age(events, each) for found in group_log.repeats_by_kill(events).values() for each in found]
    rows = [
        row(name + ": stall on join or leave", max(by_kind["come"], by_kind["go"]), at_most=500),
        row(name + ": stall on kill", by_kind["kill"], at_most=SESSION_MS + 1000),
        row(name + ": work repeated after the kill", max(ages, default=0), at_most=500),
    ]
    if name == "cooperative":
        retained = max(longest(each, group_log.unmoved(events, each)) for each in trial.rounds)
        rows.append(row(name + ": stall of retained partitions", retained, at_most=500))
    return rows


async def zookeeper_outage(servers: KafkaServers, zookeeper: ZooKeeperServer) -> list[Row]:
    servers.create_topic("outage")
    app = App(await grouped_member_of(servers, zookeeper, "outage", ["outage"], zk_session_timeout_ms=1000), "outage")
    ticks = []
    ticker = ioloop.PeriodicCallback(lambda: ticks.append(time.monotonic()), 1)
    ticker.start()
    await until(lambda: app.share)
    zookeeper.pause()
    await until(lambda: app.consumer.allocator.link.session.state == "silent")
    zookeeper.resume()
    await until(lambda: app.consumer.allocator.link.session.state == "connected" and app.share)
    began = time.monotonic()
    await app.stop()
    ticker.stop()
    return [
        row("ZooKeeper outage: max event-loop lag", longest_gap(ticks), at_most=50),
        row("ZooKeeper outage: shutdown afterwards", time.monotonic() - began, at_most=800),
    ]


async def coordinator_failure(servers: KafkaServers, directory: str) -> list[Row]:
    """Kill the broker that coordinates both a kiel group and a librdkafka group."""
    servers.create_topic("failover", PARTITIONS, 3, {"message.timestamp.type": "LogAppendTime"})
    victim = admin.coordinator_of(servers.port(1), "kiel")
    names = ("librdkafka-%d" % number for number in range(100))
    other = next(name for name in names if admin.coordinator_of(servers.port(1), name) == victim)
    common = {"brokers": servers.bootstrap, "topic": "failover"}
    ours = dict(common, group="kiel", protocol=None, options={"auto_offset_reset": "earliest"})
    theirs = dict(common, group=other, options={"auto.offset.reset": "earliest"})
    flow = Flow(servers.bootstrap, "failover")
    logs: dict[MemberProcess, list[Any]] = {
        MemberProcess(directory, "kiel", ours): [],
        MemberProcess(directory, "librdkafka", theirs, "tests.support.librdkafka_member"): [],
    }

    async def catch_up() -> None:
        """Wait until both groups have handled a record that was appended from now on, in every partition."""
        now = time.time()
        await until(lambda: sum(flow.appended[end] > now for end in flow.ends.items()) == PARTITIONS)
        produced = dict(flow.appended)
        for member, events in logs.items():
            while group_log.lost(events, produced):
                await asyncio.sleep(0.1)
                events += member.news()

    try:
        producing = flow.run()
        await asyncio.wait_for(catch_up(), 60)
        killed = time.time()
        servers.kill(victim)
        await asyncio.wait_for(catch_up(), 60)
        flow.running = False
        await producing
    finally:
        for member in logs:
            member.close()

    def stall(events: list[Any]) -> float:
        times = [[killed] for _ in range(PARTITIONS)]
        for each in group_log.handlings(events):
            times[each.partition].append(max(killed, each.time))
        return max(map(longest_gap, times))

    kiel, librdkafka = map(stall, logs.values())
    return [
        row("broker kill: stall of kiel", kiel, at_most=round(1000 * librdkafka) + 1000),
        row("broker kill: stall of librdkafka", librdkafka),
    ]


def measure(port: int, smoke: bool) -> list[Row]:
    """Return the result rows. The suite kills a broker, so it starts its own cluster and ignores `port`."""
    with ZooKeeperServer() as zookeeper, KafkaServers(brokers=1 if smoke else 3, config=CONFIG) as servers:
        groups = {
            "cooperative": dict(TIMEOUTS, protocol="CooperativeStickyProtocol"),
            "eager": dict(TIMEOUTS, protocol="RangeProtocol"),
            "ZooKeeper": {"zk_hosts": zookeeper.address, "zk_session_timeout_ms": SESSION_MS},
        }
        rows = []
        for name in ["cooperative"] if smoke else groups:
            rows += asyncio.run(membership_changes(servers, name, groups[name]))
        if not smoke:
            rows += asyncio.run(zookeeper_outage(servers, zookeeper))
            with tempfile.TemporaryDirectory() as directory:
                rows += asyncio.run(coordinator_failure(servers, directory))
    return rows
