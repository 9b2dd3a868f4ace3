"""Handlers work through a backlog without waiting needlessly. There are no faults, so nothing excuses a delay."""

import asyncio
import contextlib
import functools
import math

import kiel
from tests.simulation import situations
from tests.simulation.history import record_id
from tests.simulation.process import supervise
from tests.simulation.workloads import handler_loops, loop_transactions
from tests.simulation.workloads.groups import consumer_settings

BULK = "bulk"
LIVE = "live"
TOPICS = (BULK, LIVE)
BACKLOG_RECORDS = 300
RECORDS_PER_BATCH = 5
# The buffer holds far less than half of the backlog.
BUFFER = dict(prefetch_bytes=2**12, max_bytes=2**10)
HOUR_MS = 3600000
PATIENCE_SECONDS = 30

LIMITED = situations.declare("the buffer limited a handler's batch")
HALVED = situations.declare("a failed batch was halved several times")


async def run(world):
    backlog = []
    for number in range(BACKLOG_RECORDS // RECORDS_PER_BATCH):
        partition = number % world.settings.topics[BULK]
        backlog += world.cluster.feed(BULK, partition, RECORDS_PER_BATCH, has_keys=True)
    applications = {"pausing": _pause_one_topic}
    for ordering in "key", "partition", "unordered":
        applications[ordering] = functools.partial(_store_batches, ordering, backlog)
    for name, is_batch in ("record-loop", False), ("batch-loop", True):
        applications[name] = functools.partial(handler_loops.run_beside_bad_records, is_batch, backlog)
    if world.settings.kafka != "2.4":  # It cannot fence the group members of a transaction.
        applications["transaction-loop"] = functools.partial(loop_transactions.run, backlog)
    applications["limited-loop"] = functools.partial(handler_loops.run_with_rate_limit, backlog)
    applications["rejecting-loop"] = functools.partial(handler_loops.run_with_rejections, backlog)
    applications["slow-loop"] = functools.partial(handler_loops.run_with_slow_work, backlog)
    await asyncio.gather(*(supervise(world, name, main) for name, main in applications.items()))


@contextlib.asynccontextmanager
async def _processing(process, topics, handler, buffer, **options):
    """Run process() in a consumer group of its own."""
    settings = consumer_settings(process, deserializer=record_id, max_wait_time=100, **buffer)
    consumer = await process.connect(kiel.ManagedConsumer, process.name, topics, **settings)
    process.log(f"starts with {options}")
    running = consumer.process(handler, on_failure="skip", **options)
    yield consumer
    await consumer.close()
    await running


async def _expect(process, condition, violation):
    deadline = process.world.now() + PATIENCE_SECONDS
    while not condition() and process.world.now() < deadline:
        await asyncio.sleep(0.1)
    if not condition():
        process.world.history.violate(violation, f"{process.name} has waited {PATIENCE_SECONDS} s")


async def _store_batches(ordering, backlog, process):
    """Neither a full buffer nor a rejected record may make the sink wait for its batch timer or a backoff."""
    history = process.world.history
    random = process.random
    bad = random.choice(backlog[:RECORDS_PER_BATCH]).id
    calls = []
    stored = set()

    async def store(records):
        ids = [record.value for record in records]
        calls.append(ids)
        if kiel.current_attempt().number > 1:
            history.violate("halving used an attempt", f"{process.name} at {ids}")
        await asyncio.sleep(random.choice([0, 0.01, 0.1]))
        if bad in ids:
            raise kiel.Reject("invalid")
        stored.update(ids)

    options = dict(ordering=ordering, concurrency=random.choice([1, 2, 100]), batch_size=random.choice([20, 1000]))
    options.update(batch_wait_ms=HOUR_MS, backoff_ms=HOUR_MS, backoff_max_ms=HOUR_MS)
    async with _processing(process, [BULK], store, BUFFER, **options):
        await _expect(process, lambda: len(stored) >= len(backlog) / 2 and [bad] in calls, "backlog waited for a timer")
    if calls and len(calls[0]) < options["batch_size"]:
        history.reach(LIMITED)
    failed = next((set(ids) for ids in calls if bad in ids), {bad})
    retries = sum(not failed.isdisjoint(ids) for ids in calls) - 1
    if retries > 2 * math.ceil(math.log2(len(failed))):
        history.violate("batch not halved", f"{process.name} retried {len(failed)} records in {retries} calls")
    elif retries > 4:
        history.reach(HALVED)


async def _pause_one_topic(process):
    """A record fails its last attempt while another topic is paused with enough records to open the circuit breaker."""

    async def handle(record):
        await asyncio.sleep(1)
        if record.topic == LIVE:
            raise ValueError("poison")

    def status():
        return consumer.health()["processing"]

    options = dict(concurrency=2, max_attempts=process.random.choice([1, 2]), circuit_breaker_threshold=4)
    async with _processing(process, list(TOPICS), handle, {}, **options) as consumer:
        await _expect(process, lambda: status()["waiting"] > 20, "no recovery")
        consumer.pause(BULK)
        process.world.cluster.feed(LIVE, 0, 1)
        await _expect(process, lambda: status()["events"]["skipped"], "paused topic delayed another")
