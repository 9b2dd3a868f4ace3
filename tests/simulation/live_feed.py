"""Live traffic for a consumer group member, with the latency of each record."""

import asyncio
import collections
import contextlib
import itertools

import kiel
from kiel.runtime import clock
from tests.programs.servers import BROKERS, GROUP, PARTITION_COUNTS

TOPIC = "orders"

# Sustained traffic is paced after this long.
WARM_UP_SECONDS = 0.7


class Feed:
    """Writes records whose value is the current time, and measures how late they are delivered."""

    def __init__(self, world):
        self.latencies = []
        self.requests = collections.Counter()
        self._cluster = world.cluster
        self._partitions = itertools.cycle(range(PARTITION_COUNTS[TOPIC]))
        world.network.on_request.append(lambda connection, api: self.requests.update([api]))

    def write(self):
        self._cluster.append(TOPIC, next(self._partitions), [b"%f" % clock.now()])

    async def run(self, rate):
        while True:
            self.write()
            await asyncio.sleep(1 / rate)

    def receive(self, written_at):
        self.latencies.append(clock.now() - written_at)

    async def read(self, consumer):
        await kiel.consume_until_closed(consumer, TOPIC, lambda value: self.receive(value))

    async def measure(self, seconds):
        self.latencies.clear()
        self.requests.clear()
        await asyncio.sleep(seconds)


@contextlib.asynccontextmanager
async def running(*coroutines):
    tasks = [asyncio.ensure_future(each) for each in coroutines]
    yield
    for task in tasks:
        assert task.cancel(), task.result()
    await asyncio.wait(tasks)


def member(**settings):
    return kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], **settings)


@contextlib.asynccontextmanager
async def reading(world, **settings):
    feed = Feed(world)
    async with member(**settings) as consumer, running(feed.read(consumer)):
        await consumer.wait_until_ready()
        await asyncio.sleep(0.2)
        yield feed, consumer
