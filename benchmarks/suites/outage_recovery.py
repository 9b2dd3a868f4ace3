"""How soon a service with a fixed request rate catches up after a leader's crash."""

import asyncio
import contextlib
import itertools
import math
import multiprocessing
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from typing import Any

import aiokafka

import kiel
from benchmarks.figures import RUNS
from benchmarks.suites import Run, published_row
from benchmarks.suites.broker_faults import ERRORS, PARTITIONS, VALUE, confluent_sender
from tests.support import admin
from tests.support.kafka import KafkaServers

TITLE = "Recovery after an outage"
DESCRIPTION = (
    "Requests arrive at a fixed rate, and each writes one record to three partitions in turn. One partition's leader "
    "gets SIGKILL. A figure is the time from the leader election until the backlog of requests is gone."
)

RATES = 100, 500
WARM_UP_SECONDS = 1
# The backlog is gone once no more requests wait than arrive in this time.
BACKLOG_SECONDS = 0.25
# A client that still has a backlog this long after the election is stopped.
LIMIT_SECONDS = 10
CONNECT_SECONDS = 60
POLL_SECONDS = 0.01

# Handles one request, given its partition.
Handler = Callable[[int], Awaitable[None]]


@contextlib.asynccontextmanager
async def kiel_handler(brokers: list[str], topic: str, flushes: bool) -> AsyncIterator[Handler]:
    async def handle(partition: int) -> None:
        sent = producer.produce(topic, VALUE, partition=partition)
        if flushes:
            await producer.flush()
        await sent

    async with kiel.Producer(brokers, serializer=bytes, enable_idempotence=True) as producer:
        yield handle


@contextlib.asynccontextmanager
async def aiokafka_handler(brokers: list[str], topic: str, flushes: bool) -> AsyncIterator[Handler]:
    async def handle(partition: int) -> None:
        sent = await producer.send(topic, VALUE, partition=partition)
        if flushes:
            await producer.flush()
        await sent

    async with aiokafka.AIOKafkaProducer(bootstrap_servers=brokers, enable_idempotence=True) as producer:
        yield handle


HANDLERS: dict[str, Any] = {"kiel": kiel_handler, "aiokafka": aiokafka_handler, "confluent-kafka": confluent_sender}


async def serve(handle: Handler, rate: int, elected_at: Any) -> Run:
    """Start requests on schedule, even if the event loop is behind, until the backlog is gone."""
    waiting: set[Any] = set()
    failures = []

    async def request(number: int) -> None:
        try:
            await handle(number % PARTITIONS)
        except ERRORS as error:
            failures.append(error)

    began = time.monotonic()
    started = 0
    while True:
        now = time.monotonic()
        while started <= (now - began) * rate:
            task = asyncio.ensure_future(request(started))
            waiting.add(task)
            task.add_done_callback(waiting.remove)
            started += 1
        recovery = now - elected_at.value
        has_backlog = len(waiting) > BACKLOG_SECONDS * rate
        if recovery >= (LIMIT_SECONDS if has_backlog else 0):
            break
        await asyncio.sleep(began + started / rate - now)
    await asyncio.gather(*waiting)
    return {"seconds": now - began, "recovery": recovery, "failed": len(failures), "stopped": has_backlog}


# A client process's Barrier and election time. multiprocessing can pass these only when a process starts.
_shared: list[Any] = []


def share(*objects: Any) -> None:
    _shared.extend(objects)


def run_client(client: str, brokers: list[str], topic: str, rate: int, flushes: bool) -> Run:
    connected, elected_at = _shared

    async def run() -> Run:
        async with HANDLERS[client](brokers, topic, flushes) as handle:
            await asyncio.gather(*map(handle, range(PARTITIONS)))
            connected.wait(CONNECT_SECONDS)
            return await serve(handle, rate, elected_at)

    return asyncio.run(run())


def wait_for_election(witness_port: int, topic: str, victim: int) -> float:
    """Return the last time at which a surviving broker was known to name no new leader."""
    began = last_without = time.monotonic()
    while time.monotonic() < began + CONNECT_SECONDS:
        asked_at = time.monotonic()
        partitions = admin.metadata(witness_port, [topic]).topics[0].partitions
        if all(each.leader_id not in (victim, -1) for each in partitions):
            return last_without
        last_without = asked_at
        time.sleep(POLL_SECONDS)
    raise TimeoutError("no leader was elected for topic %s" % topic)


async def active_controller(servers: KafkaServers) -> int:
    async with kiel.Admin(servers.bootstrap) as client:
        controller = (await client.describe_cluster()).controller
    assert controller is not None
    return controller


def crash_leader(servers: KafkaServers, rate: int, flushes: bool) -> dict[str, Run]:
    """Run all clients through one crash, each in its own process."""
    servers.heal()
    topic = "recovery-" + uuid.uuid4().hex
    servers.place_topic(topic, [[1, 2, 3], [2, 3, 1], [3, 1, 2]])
    # Losing the active controller too would add its own election.
    controller = asyncio.run(active_controller(servers))
    victim = controller % 3 + 1
    context = multiprocessing.get_context("spawn")
    connected = context.Barrier(len(HANDLERS) + 1)
    elected_at = context.RawValue("d", math.inf)
    with ProcessPoolExecutor(len(HANDLERS), context, share, (connected, elected_at)) as pool:
        jobs = {name: pool.submit(run_client, name, servers.bootstrap, topic, rate, flushes) for name in HANDLERS}
        try:
            connected.wait(CONNECT_SECONDS)
            time.sleep(WARM_UP_SECONDS)
            servers.kill(victim)
            elected_at.value = wait_for_election(servers.port(controller), topic, victim)
        except BaseException:
            elected_at.value = -math.inf  # This stops the clients.
            raise
    servers.delete_topic(topic)
    return {name: job.result() for name, job in jobs.items()}


def comparison_row(rate: int, flushes: bool, peer: str, rounds: list[dict[str, Run]]) -> dict[str, Any]:
    label = "%s, %d requests/s" % ("Produce and flush" if flushes else "Awaited produce", rate)
    ours = [each["kiel"] for each in rounds]
    row = published_row(label, "s", "recovery", ours, [each[peer] for each in rounds], peer)
    # The election falls anywhere within each client's retry backoff.
    row["is_spread_expected"] = True
    notes = []
    for client in "kiel", peer:
        failed = sum(each[client]["failed"] for each in rounds)
        stopped = sum(each[client]["stopped"] for each in rounds)
        if failed:
            notes.append("%s failed %d requests." % (client, failed))
        if stopped:
            text = "%s still had a backlog after %d s, and was stopped, in %d of %d runs."
            notes.append(text % (client, LIMIT_SECONDS, stopped, len(rounds)))
    if notes:
        row["note"] = " ".join(notes)
    if peer == "aiokafka":
        row["at_most"] = row["baseline"]
    return row


def measure(port: int, smoke: bool) -> list[Any]:
    cases = [(RATES[0], True)] if smoke else list(itertools.product(RATES, (False, True)))
    rounds: dict[tuple[int, bool], list[dict[str, Run]]] = {case: [] for case in cases}
    with KafkaServers(brokers=3, config={"min.insync.replicas": 2}) as servers:
        for case in cases * (1 if smoke else RUNS):
            rounds[case].append(crash_leader(servers, *case))
    return [comparison_row(*case, peer, rounds[case]) for case in cases for peer in ("aiokafka", "confluent-kafka")]
