"""Every client survives a dropped request and a dead host, which fast_failover leaves soon after the election."""

import asyncio
import random
import types

import pytest

import kiel
from kiel.cluster.silence_monitor import SilenceMonitor
from kiel.runtime import clock
from tests.programs.servers import BROKERS
from tests.simulation import checks
from tests.simulation.checks import failover
from tests.simulation.faults.broker import elect_successors
from tests.simulation.history import FAULT, Condition, History
from tests.support.failover_clients import (
    CLIENTS,
    COORDINATOR,
    LEADER,
    TOPIC,
    assign_roles,
    producing,
)
from tests.support.simulated_application import simulate
from tests.support.waiting import until

WARNING = "requests have waited 5 s"

DEATHS = [(name, LEADER) for name in CLIENTS]
DEATHS += [(name, COORDINATOR) for name in ("transactions", "grouped", "classic", "KIP-848")]


async def die(world, broker_id, election_seconds):
    cluster = world.cluster
    broker = cluster.state.brokers[broker_id - 1]
    cluster.silence_broker(broker, world.now() + 1000)
    await asyncio.sleep(election_seconds)
    cluster.fence_broker(broker)
    elect_successors(cluster, broker, [3], random)


def count_requests(world):
    apis = []
    world.network.on_request.append(lambda connection, api: apis.append(api))
    return apis


@pytest.mark.parametrize("election_seconds", [3.1, 8.3])
@pytest.mark.parametrize("name, victim", DEATHS)
def test_client_recovers_within_two_seconds_of_the_election(name, victim, election_seconds, logbook):
    async def main(world):
        assign_roles(world)
        async with CLIENTS[name](world, fast_failover=True) as call:
            await call()
            await asyncio.sleep(2)
            calling = asyncio.ensure_future(call())
            await die(world, victim, election_seconds)
            assert not calling.done()
            await asyncio.wait_for(calling, 2)
            await call()

    simulate(main, brokers=3)
    logbook.allow("could not acknowledge")  # The share session died with its leader.
    if election_seconds > 5:
        logbook.allow("offset commits have had no response")
        (warning,) = logbook.expect(WARNING)
        assert f"from broker {victim} at 192.0.2.{victim}:9092;" in warning


@pytest.mark.parametrize("name", ["producer", "without idempotence"])
def test_default_producer_asks_no_witness_and_recovers_after_the_request_timeout(name, logbook):
    async def main(world):
        assign_roles(world)
        async with CLIENTS[name](world) as call:
            await call()
            await asyncio.sleep(2)
            apis = count_requests(world)
            calling = asyncio.ensure_future(call())
            await die(world, LEADER, 8.3)
            await asyncio.sleep(20)
            assert not calling.done()
            assert "metadata" not in apis
            await asyncio.wait_for(calling, 5)

    simulate(main, brokers=3)
    assert len(logbook.expect(WARNING)) == 1


@pytest.mark.parametrize("name", ["single", "grouped", "classic"])
def test_default_consumer_abandons_no_request_and_recovers_within_the_request_timeout(name, logbook):
    async def main(world):
        assign_roles(world)
        async with CLIENTS[name](world) as call:
            await call()
            await asyncio.sleep(2)
            apis = count_requests(world)
            calling = asyncio.ensure_future(call())
            await die(world, LEADER, 8.3)
            # That is the check for an isolated broker, which the other brokers' empty fetches cause.
            assert apis.count("metadata") <= 1
            connections = [channel.connection for channel in world.cluster.state.broker(LEADER).channels]
            waiting = [each for each in connections if each.awaited]
            await asyncio.sleep(20)
            assert waiting and all(each.is_open for each in waiting)
            await asyncio.wait_for(calling, 5)

    simulate(main, brokers=3)
    assert len(logbook.expect(WARNING)) == 1


def test_fast_failover_must_be_a_flag():
    with pytest.raises(kiel.ConfigurationError, match="fast_failover must be True or False"):
        kiel.Producer(BROKERS, fast_failover="false")


@pytest.mark.parametrize("is_connected", [True, False])
def test_idle_producer_that_missed_the_election_recovers_within_two_seconds(is_connected):
    async def main(world):
        assign_roles(world)
        async with producing(world, fast_failover=True) as produce:
            await produce()
            await asyncio.sleep(10)
            if not is_connected:
                for connection in list(world.network.connections):
                    connection.reset()
            await die(world, LEADER, 9)
            await asyncio.wait_for(produce(), 2)

    simulate(main, brokers=3)


@pytest.mark.parametrize("next_leader", [LEADER, 3])
def test_producer_without_idempotence_keeps_its_request_while_there_is_no_leader(next_leader, logbook):
    async def main(world):
        assign_roles(world)
        cluster = world.cluster
        broker = cluster.state.brokers[LEADER - 1]
        async with producing(world, enable_idempotence=False, fast_failover=True) as produce:
            await produce()
            apis = count_requests(world)
            cluster.silence_broker(broker, world.now() + (10.1 if next_leader == LEADER else 1000))
            cluster.fence_broker(broker)
            cluster.set_leader(TOPIC, 0, None)
            calling = asyncio.ensure_future(produce())
            await asyncio.sleep(10)
            if next_leader == LEADER:
                cluster.start_broker(broker)
            cluster.set_leader(TOPIC, 0, next_leader)
            await asyncio.wait_for(calling, 2)
            assert apis.count("produce") == (1 if next_leader == LEADER else 2)

    simulate(main, brokers=3)
    logbook.expect(WARNING)
    logbook.expect("LEADER_NOT_AVAILABLE")


def test_expired_request_for_a_leaderless_partition_delays_no_other(logbook):
    async def main(world):
        assign_roles(world)
        world.cluster.set_leader("orders", 0, LEADER)
        producer = kiel.Producer(BROKERS, bytes, enable_idempotence=False, delivery_timeout_ms=4000, fast_failover=True)
        async with producer:

            def produce_to_both():
                calls = [producer.produce(topic, b"0:", partition=0) for topic in (TOPIC, "orders")]
                return asyncio.gather(*calls, return_exceptions=True)

            await produce_to_both()
            expiring = produce_to_both()
            await die(world, LEADER, 1)
            world.cluster.set_leader("orders", 0, None)
            assert isinstance((await expiring)[1], kiel.ProduceError)
            await asyncio.wait_for(producer.produce(TOPIC, b"1:"), 2)

    simulate(main, brokers=3)
    logbook.expect("delivery_timeout_ms expired")


@pytest.mark.parametrize("name", CLIENTS)
def test_healthy_client_requests_no_metadata(name):
    async def main(world):
        async with CLIENTS[name](world, fast_failover=True) as call:
            await call()
            await asyncio.sleep(2)
            apis = count_requests(world)
            await asyncio.sleep(10)
            assert "metadata" not in apis

    simulate(main, brokers=3)


def test_idle_producer_has_no_frequent_timer():
    async def main(world):
        async with producing(world) as produce:
            await produce()
            await asyncio.sleep(2)
            timers = world.network.connections[0].socket.process.timers
            timers.clear()
            await asyncio.sleep(30)
            assert len(timers) < 5

    simulate(main, brokers=3)


@pytest.mark.parametrize("name", ["single", "grouped"])
def test_silence_monitor_does_not_wake_an_idle_consumer(name, monkeypatch):
    wakeups = []
    fire = clock.Alarm._look

    def count(alarm):
        wakeups.append(getattr(alarm._callback, "__qualname__", ""))
        fire(alarm)

    async def main(world):
        async with CLIENTS[name](world) as call:
            await call()
            await asyncio.sleep(5)
            wakeups.clear()
            apis = count_requests(world)
            await asyncio.sleep(10)
            assert apis.count("fetch") > 10
            assert SilenceMonitor._check.__qualname__ not in wakeups

    monkeypatch.setattr(clock.Alarm, "_look", count)
    simulate(main, brokers=3)


@pytest.mark.parametrize(
    "name, api",
    [
        ("producer", "produce"),
        ("transactions", "end_txn"),
        ("single", "fetch"),
        ("grouped", "fetch"),
        ("grouped", "offset_commit"),
        ("classic", "offset_commit"),
        ("share", "share_fetch"),
        ("admin", "list_groups"),
    ],
)
def test_client_retries_after_a_correlation_id_mismatch(name, api, logbook):
    shifted = []

    def answer_the_next_request(channel, call, response):
        if call.api == api and not shifted:
            shifted.append(call)
            channel.connection.respond(b"\0\0\0\4" + (call.correlation_id + 1).to_bytes(4, "big"))

    async def main(world):
        async with CLIENTS[name](world) as call:
            await call()
            await asyncio.sleep(2)
            world.cluster.on_response.append(answer_the_next_request)
            await call()
            await until(lambda: shifted)
            await call()

    simulate(main)
    logbook.allow("could not acknowledge")  # A share session ends with its connection.
    assert len(logbook.expect("received correlation id")) == 1


@pytest.mark.parametrize(
    "api, closed_at, fault, is_valid",
    [
        ("produce", 11.9, "crash", True),
        ("produce", 12.1, "crash", False),
        ("produce", 12.1, "stale_metadata", True),
        ("join_group", 20, "crash", True),
        ("fetch", 15.9, "crash", True),
        ("fetch", 16.1, "crash", False),
    ],
)
def test_check_rejects_a_long_wait_for_a_dead_host(api, closed_at, fault, is_valid):
    history = History(types.SimpleNamespace(brokers=3, producer={}, consumer={"max_wait_time": 5000}))
    history.settings.client = {"fast_failover": True}
    history.conditions = [
        Condition(FAULT, fault, 1),
        Condition(failover.AWAITS_DEAD_HOST, ("a", api, 9), 10, closed_at),
    ]
    assert bool(checks.check(history, failover.CHECKS)) != is_valid
