"""How long producers wait for a dead host and for a slow broker."""

import asyncio
import contextlib
import functools
import statistics
import struct
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import aiokafka
import confluent_kafka

import kiel
from benchmarks.figures import RUNS
from benchmarks.suites import Run, published_row
from kiel.protocol.produce import ProduceRequest
from tests.support import admin
from tests.support.kafka import KafkaServers

TITLE = "Broker faults"
DESCRIPTION = (
    "Idempotent producers with default timeouts run side by side, and each writes 10 records/s to three partitions in "
    "turn. The dead host is one of three brokers, stopped with SIGSTOP. The slow broker is a relay that takes 3 s for "
    "each Produce request of a connection. A wait ends when the record is acknowledged or fails."
)

RATE = 10
PARTITIONS = 3
TRAFFIC_SECONDS = 30
REQUEST_SECONDS = 3
VALUE = b"x" * 100
ERRORS = kiel.KielError, aiokafka.errors.KafkaError, confluent_kafka.KafkaException

# Produces a record to the `partition` argument, and waits for its acknowledgement.
Send = Callable[..., Awaitable[Any]]
# {client: its run}
Round = dict[str, Run]


@contextlib.asynccontextmanager
async def confluent_sender(brokers: list[str], topic: str, flushes: bool = False) -> AsyncIterator[Send]:
    producer = confluent_kafka.Producer({"bootstrap.servers": ",".join(brokers), "enable.idempotence": True})

    async def poll() -> None:
        while True:
            producer.poll(0)
            await asyncio.sleep(0.005)

    async def send(partition: int) -> None:
        loop = asyncio.get_running_loop()
        delivered = loop.create_future()

        def on_delivery(error: Any, _: Any) -> None:
            loop.call_soon_threadsafe(delivered.set_result, error)

        producer.produce(topic, VALUE, partition=partition, on_delivery=on_delivery)
        if flushes:
            # It blocks, and runs delivery callbacks in its thread.
            await loop.run_in_executor(None, producer.flush)
        if await delivered is not None:
            raise confluent_kafka.KafkaException(delivered.result())

    polling = asyncio.ensure_future(poll())
    try:
        yield send
    finally:
        polling.cancel()
        producer.close()


@contextlib.asynccontextmanager
async def connected_senders(brokers: list[str], topic: str) -> AsyncIterator[dict[str, Send]]:
    """Yield {client: Send}, once each client has written to every partition."""
    ours = kiel.Producer(brokers, serializer=bytes, enable_idempotence=True)
    fast = kiel.Producer(brokers, serializer=bytes, enable_idempotence=True, fast_failover=True)
    theirs = aiokafka.AIOKafkaProducer(bootstrap_servers=brokers, enable_idempotence=True)
    async with ours, fast, theirs, confluent_sender(brokers, topic) as confluent_send:
        senders: dict[str, Send] = {
            "kiel": functools.partial(ours.produce, topic, VALUE),
            "fast_failover": functools.partial(fast.produce, topic, VALUE),
            "aiokafka": functools.partial(theirs.send_and_wait, topic, VALUE),
            "confluent-kafka": confluent_send,
        }
        for send in senders.values():
            await asyncio.gather(*[send(partition=each) for each in range(PARTITIONS)])
        yield senders


async def run_client(send: Send, seconds: int) -> Run:
    failures = []

    async def timed_send(number: int) -> float:
        await asyncio.sleep(number / RATE)
        began = time.monotonic()
        try:
            await send(partition=number % PARTITIONS)
        except ERRORS as error:
            failures.append(error)
        return time.monotonic() - began

    waits = await asyncio.gather(*map(timed_send, range(RATE * seconds)))
    return {"seconds": seconds, "longest": max(waits), "median": statistics.median(waits), "failed": len(failures)}


async def run_clients(senders: dict[str, Send], seconds: int) -> Round:
    return dict(zip(senders, await asyncio.gather(*[run_client(send, seconds) for send in senders.values()])))


def comparison_rows(fault: str, metric: str, rounds: list[Round]) -> list[Any]:
    peers = "aiokafka", "confluent-kafka"
    label = "%s, %s wait" % (fault, metric)
    runs = {client: [each[client] for each in rounds] for client in ("kiel", *peers)}
    rows = [published_row(label, "s", metric, runs["kiel"], runs[peer], peer) for peer in peers]
    failed = {client: sum(run["failed"] for run in runs[client]) for client in runs}
    failures = ["%s failed %d records." % (client, count) for client, count in failed.items() if count]
    if failures:
        return [dict(row, note=" ".join(failures)) for row in rows]
    return rows


def election_seconds(witness_port: int, victim: int) -> float:
    """Block until a surviving broker names another leader for the victim's partition."""
    began = time.monotonic()
    admin.wait_for_metadata([witness_port], lambda _, partition: partition.leader_id not in (victim, -1))
    return time.monotonic() - began


async def dead_host(servers: KafkaServers, seconds: int) -> Round:
    servers.heal()
    # A new topic gives the victim a partition to lead again.
    topic = "faults-" + uuid.uuid4().hex
    servers.place_topic(topic, [[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    # Losing the active controller too would add its own election.
    async with kiel.Admin(servers.bootstrap) as client:
        controller = (await client.describe_cluster()).controller
    assert controller is not None
    victim = controller % 3 + 1
    async with connected_senders(servers.bootstrap, topic) as senders:
        servers.pause(victim)
        election = asyncio.get_running_loop().run_in_executor(None, election_seconds, servers.port(controller), victim)
        runs = await run_clients(senders, seconds)
        runs["leader election"] = {"seconds": seconds, "longest": await election}
        servers.resume(victim)
    assert not runs["fast_failover"]["failed"]
    return runs


def dead_host_rows(rounds: list[Round]) -> list[Any]:
    label = "Dead host with fast_failover, longest wait"
    elections = [each["leader election"] for each in rounds]
    row = published_row(label, "s", "longest", [each["fast_failover"] for each in rounds], elections, "leader election")
    row["at_most"] = [each["longest"] + 2 for each in elections]
    return [*comparison_rows("Dead host", "longest", rounds), row]


async def read_frame(reader: asyncio.StreamReader) -> bytes:
    size = await reader.readexactly(4)
    return size + await reader.readexactly(int.from_bytes(size, "big"))


class SlowRelay:
    """Handles a connection's requests one at a time, as Kafka does, and advertises itself in place of the broker."""

    def __init__(self, broker_port: int) -> None:
        self.produce_seconds = 0.0
        self._broker_port = broker_port

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ports = self._broker_port, writer.get_extra_info("sockname")[1]
        broker_address, own_address = [b"127.0.0.1" + struct.pack(">i", port) for port in ports]
        from_broker, to_broker = await asyncio.open_connection("127.0.0.1", self._broker_port)
        disconnect = contextlib.suppress(ConnectionError, asyncio.IncompleteReadError)
        with contextlib.closing(writer), contextlib.closing(to_broker), disconnect:
            while True:
                request = await read_frame(reader)
                if int.from_bytes(request[4:6], "big") == ProduceRequest.key:
                    await asyncio.sleep(self.produce_seconds)
                to_broker.write(request)
                writer.write((await read_frame(from_broker)).replace(broker_address, own_address))


async def slow_broker(port: int, topic: str, seconds: int) -> Round:
    relay = SlowRelay(port)
    async with await asyncio.start_server(relay.serve, "127.0.0.1", 0) as server:
        async with connected_senders(["127.0.0.1:%d" % server.sockets[0].getsockname()[1]], topic) as senders:
            relay.produce_seconds = REQUEST_SECONDS
            return await run_clients(senders, seconds)


def measure(port: int, smoke: bool) -> list[Any]:
    count, seconds = (1, 1) if smoke else (RUNS, TRAFFIC_SECONDS)
    with KafkaServers(brokers=3, config={"min.insync.replicas": 2}) as servers:
        rows = dead_host_rows([asyncio.run(dead_host(servers, seconds)) for _ in range(count)])
    topic = "faults-" + uuid.uuid4().hex
    admin.create_topic(port, topic, PARTITIONS, 1, {})
    admin.wait_for_partitions([port], topic, PARTITIONS)
    rounds = [asyncio.run(slow_broker(port, topic, seconds)) for _ in range(count)]
    admin.delete_topic(port, topic)
    return rows + comparison_rows("Slow broker", "longest", rounds) + comparison_rows("Slow broker", "median", rounds)
