"""A healthy service on the simulated servers, and the faults that an on-call engineer must diagnose in it."""

import asyncio
import contextlib
import itertools
import logging

from tornado import gen

import kiel
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP as GROUP_KEY
from kiel.testing.state.errors import InjectedError
from tests.programs.servers import BROKERS, GROUP, ZK_HOSTS
from tests.simulation.broker import PORT
from tests.support.waiting import until

TOPIC = "orders"
LEADER = 1
COORDINATOR = 2
TICK_SECONDS = 0.25
FOREVER = 10000


class Service:
    """Broker 1 leads the partitions, and broker 2 is the coordinator. Faults apply once ``began`` is set."""

    def __init__(self, world):
        self.world = world
        self.cluster = world.cluster
        self.clients = []
        self.began = None
        self.handled = 0
        self.records_per_tick = 1
        self._tasks = []
        self.move(leader=LEADER, coordinator=COORDINATOR)

    def move(self, leader, coordinator):
        for topic, partition in self.cluster.partitions():
            self.cluster.set_leader(topic, partition, leader)
        self.cluster.state.coordinators[GROUP_KEY, GROUP] = coordinator

    def broker(self, broker_id):
        return self.cluster.state.brokers[broker_id - 1]

    @property
    def kazoo(self):
        return self.clients[0].allocator.link._bridge._client

    def spawn(self, work):
        self._tasks.append(asyncio.ensure_future(work))

    async def member(self, managed=False, own_loop=True, handler=None, **settings):
        if managed:
            consumer = kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], **settings)
        else:
            consumer = kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, **settings)
        await consumer.connect()
        self.clients.append(consumer)
        # A scrape starts the sampling of loop_delay.
        consumer.metrics()

        def handle(value):
            self.handled += 1
            return handler(self, consumer) if handler and self.began else None

        self.spawn(_loop(consumer, handle) if own_loop else kiel.consume_until_closed(consumer, TOPIC, handle))
        return consumer

    async def stop(self, consumer):
        self.clients.remove(consumer)
        await consumer.close(acknowledge=True)

    async def producer(self, **settings):
        """It sends like a web application, in which no call waits for another."""
        producer = kiel.Producer(BROKERS, **settings)
        await producer.connect()
        self.clients.append(producer)

        async def request(number):
            with contextlib.suppress(kiel.KielError):
                await producer.produce(TOPIC, "x" * 1000, partition=number % 2)
                self.handled += 1

        async def serve():
            for number in itertools.count():
                for _ in range(self.records_per_tick):
                    self.spawn(request(number))
                await asyncio.sleep(TICK_SECONDS)

        self.spawn(serve())

    async def feed(self, topic):
        for number in itertools.count():
            if self.records_per_tick:
                self.cluster.append(topic, number % 2, [b"1"] * self.records_per_tick)
            await asyncio.sleep(TICK_SECONDS)

    async def begin(self):
        """Wait until the service is healthy."""
        if not isinstance(self.clients[0], kiel.Producer):
            # With "latest", the member would warn of records that precede its start.
            await asyncio.sleep(3)
            self.spawn(self.feed(TOPIC))
        await until(lambda: self.handled >= 6, interval=TICK_SECONDS)
        self.handled = 0
        self.began = self.world.now()

    async def close(self):
        for task in self._tasks:
            task.cancel()
        for client in self.clients:
            with contextlib.suppress(kiel.KielError):
                await client.close(timeout_ms=0)
        await asyncio.gather(*self._tasks, return_exceptions=True)


@gen.coroutine
def _loop(consumer, handle):
    while not consumer.closing:
        try:
            values = yield consumer.consume(TOPIC)
        except kiel.ClosedError:
            return
        except kiel.KielError as error:
            logging.getLogger("kiel.application").error("consume() raised %r", error)
            yield gen.sleep(1)
            continue
        for value in values:
            yield handle(value)


# Faults. Each takes the Service.


def hangs(broker_id):
    return lambda service: service.cluster.silence_broker(service.broker(broker_id), service.world.now() + FOREVER)


def is_unreachable(broker_id):
    """The broker stays in the metadata."""

    def fault(service):
        broker = service.broker(broker_id)
        listeners = service.world.network.listeners
        del listeners[broker.host, PORT]
        for address in [address for address in listeners if listeners[address] is broker]:
            listeners[address] = service.broker(3 - broker_id)
        for channel in list(broker.channels):
            channel.connection.reset()

    return fault


def refuses(api, error):
    injected = InjectedError(errors.named(error).code)
    return lambda service: service.cluster.error_sources.append(lambda call: injected if call.api == api else None)


def disconnects(api):
    def on_request(connection, requested):
        if requested == api:
            asyncio.get_running_loop().call_soon(connection.reset)

    return lambda service: service.world.network.on_request.append(on_request)


def delays(broker_id, seconds):
    def fault(service):
        def on_response(channel, call, response):
            if channel.broker.node_id == broker_id:
                channel.connection.responses.hold(service.world.now() + seconds)

        service.cluster.on_response.append(on_response)

    return fault


def throttles(service):
    def on_response(channel, call, response):
        if call.api in ("produce", "fetch"):
            response.throttle_time_ms = 2000

    service.cluster.on_response.append(on_response)


def stops_coordinator(service):
    service.cluster.stop_broker(service.broker(COORDINATOR))


def removes_leader(service):
    service.records_per_tick = int(isinstance(service.clients[0], kiel.Producer))
    service.cluster.set_leader(TOPIC, 0, None)


def overloads_leader(service):
    delays(LEADER, 3)(service)
    service.records_per_tick = 10


async def blocks_event_loop(service):
    """kazoo's threads keep the session alive."""
    process = service.kazoo.process
    network = service.world.network

    def resume():
        process.is_frozen = False
        network.loop.run_postponed(process)

    service.kazoo.survives_freeze = True
    # Its current timer would still wait for the event loop.
    await asyncio.sleep(5)
    process.is_frozen = True
    network.call_at(service.world.now() + 20, resume)


async def cuts_off_zookeeper(service):
    with service.kazoo.cut_off():
        await asyncio.sleep(FOREVER)


async def expires_sessions(service):
    server = service.kazoo._server
    while True:
        for session in list(server.sessions.values()):
            server.expire(session)
        await asyncio.sleep(12)


async def restarts_another_member(service):
    while True:
        other = await service.member()
        await asyncio.sleep(2)
        await service.stop(other)
        await asyncio.sleep(2)


def adds_members(count, **settings):
    """The clients are then ordered by their number of partitions."""

    async def fault(service):
        await asyncio.sleep(1)
        for _ in range(count):
            await service.member(**settings)
        await asyncio.sleep(2)
        service.clients.sort(key=lambda each: len(each.health()["assigned"].get(TOPIC, ())))

    return fault


def delays_rebalance(**settings):
    async def fault(service):
        for partition in range(4):
            service.cluster.append(TOPIC, partition, [b"1"] * 5)
        await adds_members(1, **settings)(service)

    return fault


def runs_transactions(seconds):
    async def fault(service):
        async with kiel.Producer(BROKERS, transactional_id="ledger", transaction_timeout_ms=900000) as producer:
            while True:
                async with producer.transaction():
                    await producer.produce(TOPIC, 0, partition=0)
                    await asyncio.sleep(seconds)

    return fault


def rolls_members(**settings):
    async def fault(service):
        await service.member(**settings)
        for old in list(service.clients):
            await asyncio.sleep(6)
            await service.stop(old)
            await asyncio.sleep(3)
            await service.member(**settings)

    return fault


async def rolls_brokers(service):
    for broker_id, other in (1, 2), (2, 1):
        service.move(leader=other, coordinator=other)
        service.cluster.stop_broker(service.broker(broker_id))
        await asyncio.sleep(8)
        service.cluster.start_broker(service.broker(broker_id))
        await asyncio.sleep(8)


# Handlers. Each takes the Service and the consumer.


def hanging(service, consumer):
    return gen.sleep(FOREVER)


def failing(service, consumer):
    raise KeyError("id")


def giving_back(service, consumer):
    consumer.give_back(TOPIC)
    return gen.sleep(1)


def blocking_once(seconds):
    def handler(service, consumer):
        if service.handled == 1:
            service.world.network.loop.selector.now += seconds

    return handler
