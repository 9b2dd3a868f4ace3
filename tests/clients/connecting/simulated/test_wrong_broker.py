"""Clients with default settings make progress while a broker that responds is the wrong one, and the checks notice."""

import asyncio
import contextlib
import types

import pytest

import kiel
from kiel.handlers.failures.retry_topics import LIST_SECONDS
from kiel.protocol.coordinator import GROUP as GROUP_KEY
from kiel.testing.state.errors import InjectedError, codes
from tests.programs.servers import BROKERS, GROUP, ZK_HOSTS
from tests.simulation import checks
from tests.simulation.broker import PORT
from tests.simulation.checks import wrong_broker
from tests.simulation.faults.scope import registered
from tests.simulation.faults.wrong_broker import isolate, misrouted
from tests.simulation.history import FAULT, Condition, History
from tests.support.failover_clients import CLIENTS, COORDINATOR, LEADER, TOPIC, assign_roles
from tests.support.simulated_application import simulate
from tests.support.waiting import until

ISOLATION_SECONDS = 35
MISROUTE_SECONDS = 15
TRUE_WARNINGS = ("has been refused", "requests have waited", "no response", "could not acknowledge", "failed; retrying")
ROLES = [(name, LEADER) for name in CLIENTS if name != "admin"]
ROLES += [(name, COORDINATOR) for name in ("transactions", "grouped", "classic", "KIP-848")]


@contextlib.asynccontextmanager
async def processing(world):
    handled = []

    def committed_offset():
        offset, _ = world.cluster.state.group(GROUP).offsets.get((TOPIC, 0), (0, ""))
        return offset

    async def handle_one():
        (record,) = world.cluster.feed(TOPIC, 0, 1)
        await until(lambda: committed_offset() > record.offset)

    options = dict(deserializer=bytes, auto_offset_reset="earliest")
    async with kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], **options) as consumer:
        running = consumer.process(lambda record: handled.append(record.offset))
        yield handle_one
    await running
    assert handled == sorted(set(handled))


@contextlib.asynccontextmanager
async def following_a_table(world):
    async def update():
        (record,) = world.cluster.feed(TOPIC, 0, 1, has_keys=True)
        await until(lambda: b"%d:" % record.id in table)

    async with kiel.Table(BROKERS, TOPIC, key_deserializer=bytes, deserializer=bytes) as table:
        yield update


ALL_CLIENTS = dict(CLIENTS, process=processing, table=following_a_table)
ROLES += [("process", LEADER), ("process", COORDINATOR), ("table", LEADER)]


def isolate_broker(world, broker_id):
    """Broker 3 is the successor."""
    isolate(world, world.cluster.state.broker(broker_id), types.SimpleNamespace(choice=max))


@pytest.mark.parametrize("name, victim", ROLES)
def test_client_leaves_an_isolated_broker(name, victim, logbook):
    async def main(world):
        assign_roles(world)
        async with ALL_CLIENTS[name](world) as call:
            await call()
            await asyncio.sleep(2)
            isolate_broker(world, victim)
            await asyncio.wait_for(call(), ISOLATION_SECONDS)
            await asyncio.wait_for(call(), ISOLATION_SECONDS)

    simulate(main, brokers=3)
    for text in TRUE_WARNINGS:
        logbook.allow(text)


@pytest.mark.parametrize("name, victim", ROLES)
def test_client_replaces_a_misrouted_connection(name, victim, logbook):
    async def main(world):
        assign_roles(world)
        state = world.cluster.state
        async with ALL_CLIENTS[name](world) as call:
            await call()
            await asyncio.sleep(2)
            with misrouted(world, state.broker(victim), state.broker(3)):
                calling = asyncio.ensure_future(call())
                await asyncio.sleep(3)
            await asyncio.wait_for(calling, MISROUTE_SECONDS)
            await asyncio.wait_for(call(), MISROUTE_SECONDS)

    simulate(main, brokers=3)
    for text in TRUE_WARNINGS:
        logbook.allow(text)


def test_isolated_leader_does_not_hide_a_waiting_retry(logbook):
    """The next owner reads a retry topic only up to the end offset that it has looked up."""
    retry_topic = f"retry.{GROUP}.{TOPIC}.5s"

    def fail(record):
        raise ValueError("not yet")

    @contextlib.asynccontextmanager
    async def member(brokers, handler):
        options = dict(deserializer=bytes, auto_offset_reset="earliest")
        async with kiel.ManagedConsumer(brokers, GROUP, [TOPIC], **options) as consumer:
            running = consumer.process(handler, max_attempts=1, retry_later_ms=[5000])
            yield
        await running

    async def main(world):
        cluster = world.cluster
        assign_roles(world)
        cluster.create_topic(retry_topic, 1)
        cluster.set_leader(TOPIC, 0, 3)
        cluster.set_leader(retry_topic, 0, LEADER)
        isolate_broker(world, LEADER)
        cluster.feed(TOPIC, 0, 1)
        addresses = [f"{each.host}:{PORT}" for each in cluster.state.brokers]
        async with member(addresses[2], fail):
            await until(lambda: cluster.read_topic(retry_topic))
        handled = []
        async with member(addresses[0], handled.append):
            await until(lambda: handled)

    simulate(main, brokers=3)
    logbook.expect("retry topic")


async def fail_into_retry_topic(world):
    """Leave a record with the key b"key" in the retry topic of a 5 s delay."""

    def fail(record):
        raise ValueError("not yet")

    cluster = world.cluster
    cluster.append(TOPIC, 0, [b"1:"], key=b"key")
    async with kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], deserializer=bytes) as consumer:
        running = consumer.process(fail, max_attempts=1, retry_later_ms=[5000])
        await until(lambda: cluster.read_topic(f"retry.{GROUP}.{TOPIC}.5s"))
    await running


def omitting_retry_topics(world, broker_ids):
    """These brokers have metadata from before the retry topics were created, as isolated ones do."""

    def omit(channel, call, response):
        if call.api == "metadata" and channel.broker.node_id in broker_ids:
            response.topics = [each for each in response.topics if not each.name.startswith("retry.")]

    return registered(world.cluster.on_response, omit)


@pytest.mark.parametrize("outdated", [1, 2, 3])
def test_outdated_broker_does_not_hide_the_retry_topic_of_a_removed_delay(outdated, logbook):
    """The new owner must find the topic before it handles a later record of the same key."""

    async def main(world):
        await fail_into_retry_topic(world)
        world.cluster.append(TOPIC, 0, [b"2:"], key=b"key")
        handled = []
        with omitting_retry_topics(world, [outdated]):
            async with kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], deserializer=bytes) as consumer:
                running = consumer.process(lambda record: handled.append(record.value), retry_later_ms=[])
                await asyncio.wait_for(until(lambda: len(handled) == 2), ISOLATION_SECONDS)
        await running
        assert handled == [b"1:", b"2:"]

    simulate(main, brokers=3)
    logbook.expect("retry topic")


def test_retry_topic_that_every_broker_omitted_is_found_later(logbook):
    async def main(world):
        await fail_into_retry_topic(world)
        handled = []
        async with kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], deserializer=bytes) as consumer:
            with omitting_retry_topics(world, [1, 2, 3]):
                running = consumer.process(lambda record: handled.append(record.value), retry_later_ms=[])
                await asyncio.sleep(ISOLATION_SECONDS)
            assert handled == []
            await asyncio.sleep(LIST_SECONDS)
        await running
        assert handled == [b"1:"]

    simulate(main, brokers=3)
    logbook.expect("retry topic")


def test_close_does_not_wait_for_the_witness_of_a_retry_topic():
    retry_topic = f"retry.{GROUP}.orders.5s"

    async def main(world):
        cluster = world.cluster
        cluster.create_topic(retry_topic, 4)
        for partition in range(4):
            cluster.set_leader("orders", partition, LEADER)
            cluster.set_leader(retry_topic, partition, LEADER)
        cluster.state.coordinators[GROUP_KEY, GROUP] = LEADER
        leader = cluster.state.broker(LEADER)
        is_blocked = asyncio.Event()

        def block_witnesses(channel, call):
            """The retry topic's offset fetch is the last request before the confirmation."""
            if call.api == "offset_fetch" and retry_topic in repr(call.body):
                is_blocked.set()
            elif is_blocked.is_set() and channel.broker is not leader:
                channel.connection.loses_responses = True

        def member():
            return kiel.GroupedConsumer(f"{leader.host}:{PORT}", GROUP, ZK_HOSTS, topics=["orders"])

        consumer = member()
        running = consumer.process(lambda record: None, retry_later_ms=[5000])
        await asyncio.sleep(5)
        async with member() as other:
            await other.consume("orders", timeout_ms=10000)
            # close() waits for the rebalance in which the consumer takes over the other's partitions.
            cluster.on_request.append(block_witnesses)
        await is_blocked.wait()
        await asyncio.sleep(0.5)
        await consumer.close(timeout_ms=2000)
        await running

    simulate(main, brokers=3)


def test_share_consumer_keeps_its_locks_while_another_topic_is_refused(logbook):
    """A broker releases the records of a share session when its connection closes."""

    async def main(world):
        refusal = InjectedError(codes.NOT_LEADER_OR_FOLLOWER, {"refunds"})
        world.cluster.error_sources.append(lambda call: refusal if call.api == "share_fetch" else None)
        async with kiel.ShareConsumer(BROKERS, GROUP, [TOPIC, "refunds"], deserializer=bytes) as consumer:
            await consumer.consume(timeout_ms=8000)
            delivered = []
            while len(delivered) < 60:
                world.cluster.feed(TOPIC, 0, 1)
                delivered += await consumer.consume_records()
                await asyncio.sleep(0.5)
            consumer.acknowledge()
        assert [(each.offset, each.delivery_count) for each in delivered] == [(each, 1) for each in range(60)]

    simulate(main)
    logbook.expect("has been refused")


@pytest.mark.parametrize(
    "cause, api, seconds, other_fault, is_violation",
    [
        ("isolated", "fetch", 34, None, False),
        ("isolated", "fetch", 36, None, True),
        ("isolated", "fetch", 36, "leader_move", True),
        ("isolated", "fetch", 36, "stale_metadata", False),
        ("isolated", "produce", 14, None, False),
        ("isolated", "end_txn", 16, None, True),
        ("misrouted", "fetch", 14, None, False),
        ("misrouted", "fetch", 16, None, True),
        ("misrouted", "fetch", 16, "restart", False),
    ],
)
def test_checks_reject_a_long_stall(cause, api, seconds, other_fault, is_violation):
    history = History(types.SimpleNamespace(consumer={"max_wait_time": 500}))
    history.conditions = [
        Condition(FAULT, "isolated_broker" if cause == "isolated" else "misrouted_name", 1, 70),
        Condition(wrong_broker.STALLED_AT, (cause, "member0.1#1", api), 10, 10 + seconds),
    ]
    if other_fault:
        history.conditions.append(Condition(FAULT, other_fault, 12, 13))
    assert bool(checks.check(history, wrong_broker.CHECKS)) == is_violation
