"""One client of each kind on the simulated cluster, for tests that fail its leader or coordinator."""

import contextlib
import functools

import kiel
from kiel.protocol.coordinator import GROUP as GROUP_KEY
from kiel.protocol.coordinator import TRANSACTION
from tests.programs.servers import BROKERS, GROUP, ZK_HOSTS

TOPIC = "invoices"

# Each of these context managers yields a coroutine function that needs the client's leader and coordinator.


@contextlib.asynccontextmanager
async def producing(world, **settings):
    sent = []

    async def produce():
        sent.append(len(sent))
        async with producer.transaction() if "transactional_id" in settings else contextlib.AsyncExitStack():
            await producer.produce(TOPIC, b"%d:" % sent[-1])

    async with kiel.Producer(BROKERS, bytes, **settings) as producer:
        yield produce
    stored = [(each.record_id, each.state) for each in world.cluster.read_topic(TOPIC)]
    assert stored == [(each, "committed") for each in sent]


@contextlib.asynccontextmanager
async def consuming(create, world, **settings):
    async def consume():
        world.cluster.feed(TOPIC, 0, 1)
        values = []
        while not values:
            values = await consumer.consume(TOPIC)
        assert len(values) == 1
        if isinstance(consumer, (kiel.GroupedConsumer, kiel.ManagedConsumer)):
            consumer.acknowledge()
            await consumer.commit_offsets()

    async with create(deserializer=bytes, **settings) as consumer:
        # Keep a long poll in flight at every broker.
        for topic in (TOPIC, "orders"):
            await consumer.consume(topic, timeout_ms=8000)
        yield consume


@contextlib.asynccontextmanager
async def sharing(world, **settings):
    async def consume():
        world.cluster.feed(TOPIC, 0, 1)
        while not await consumer.consume():
            pass
        consumer.acknowledge()
        await consumer.commit()

    async with kiel.ShareConsumer(BROKERS, GROUP, [TOPIC], deserializer=bytes, **settings) as consumer:
        await consumer.consume(timeout_ms=8000)
        yield consume


@contextlib.asynccontextmanager
async def administering(world, **settings):
    async with kiel.Admin(BROKERS, **settings) as admin:
        yield admin.list_groups


def managed(**settings):
    return kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC, "orders"], **settings)


CLIENTS = {
    "producer": producing,
    "without idempotence": functools.partial(producing, enable_idempotence=False),
    "transactions": functools.partial(producing, transactional_id="billing"),
    "single": functools.partial(consuming, functools.partial(kiel.SingleConsumer, BROKERS)),
    "grouped": functools.partial(consuming, functools.partial(kiel.GroupedConsumer, BROKERS, GROUP, ZK_HOSTS)),
    "classic": functools.partial(consuming, managed),
    "KIP-848": functools.partial(consuming, managed, group_protocol="consumer"),
    "share": sharing,
    "admin": administering,
}
LEADER = 1
COORDINATOR = 2


def assign_roles(world):
    world.cluster.set_leader(TOPIC, 0, LEADER)
    world.cluster.state.coordinators.update({(GROUP_KEY, GROUP): COORDINATOR, (TRANSACTION, "billing"): COORDINATOR})
    # An election moves only the coordinators that are listed.
    world.cluster.state.coordinators[GROUP_KEY, GROUP + ".kiel-pause"] = COORDINATOR
