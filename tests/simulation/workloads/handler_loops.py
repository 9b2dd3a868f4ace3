"""consume_until_closed() works through a backlog in which some records always fail, or whose sink has a rate limit."""

import asyncio
import contextlib
import math

import kiel
from tests.simulation.checks.handler_loops import BAD_RECORDS, RATE_LIMIT, REJECTIONS, LoopRun, RejectingRun
from tests.simulation.history import record_id
from tests.simulation.process import InjectedFailure
from tests.simulation.workloads.groups import consumer_settings

# This is enough to narrow every batch, but not for one backoff per healthy record.
RUN_SECONDS = 20
BUFFERS = ({}, dict(prefetch_bytes=2**12, max_bytes=2**10))


class Throttled(kiel.Retry, InjectedFailure):
    """A Retry whose traceback is expected in the log."""


async def run_beside_bad_records(is_batch, backlog, process):
    random = process.random
    topic = backlog[0].topic
    bad = {each.id for each in random.sample(backlog[: len(backlog) // 4], random.choice([1, 1, 2]))}
    flaky = {each.id for each in random.sample(backlog, 3)}
    run = LoopRun(process.name, backlog, bad, [])
    process.world.history.mark(BAD_RECORDS, run)

    async def handle(argument):
        ids = argument if is_batch else [argument]
        await asyncio.sleep(random.choice([0, 0, 0.01]))
        is_failing = not (bad | flaky).isdisjoint(ids)
        flaky.difference_update(ids)
        if is_failing:
            raise InjectedFailure("invalid")
        run.finished.extend(ids)

    await _run_loop(process, topic, handle, is_batch, **random.choice(BUFFERS))


async def run_with_rate_limit(backlog, process):
    """The sink accepts one call a second, so full batches need a quarter of the run."""
    history = process.world.history
    run = LoopRun(process.name, backlog, set(), [])
    history.mark(RATE_LIMIT, run)
    raises_retry = process.random.choice([False, True])
    accepts_at = 0

    def handle(ids):
        nonlocal accepts_at
        wait = accepts_at - history.now()
        if wait > 0:
            raise Throttled(after_ms=math.ceil(wait * 1000)) if raises_retry else InjectedFailure("too many requests")
        accepts_at = history.now() + 1
        run.finished.extend(ids)

    sizes = dict(max_poll_records=4 * len(backlog) // RUN_SECONDS, max_bytes=2**20, prefetch_bytes=2**23)
    await _run_loop(process, backlog[0].topic, handle, True, **sizes)


async def run_with_rejections(backlog, process):
    """Members replace each other, by close() or by a rebalance, while they write dead letters."""
    random = process.random
    world = process.world
    topic = backlog[0].topic
    is_batch = random.choice([False, True])
    rejected = {each.id for each in random.sample(backlog, random.choice([3, 30]))}
    finished = []
    rejections = asyncio.Event()

    async def handle(argument):
        ids = argument if is_batch else [argument]
        await asyncio.sleep(random.choice([0, 0, 0.01]))
        if not rejected.isdisjoint(ids):
            if len(ids) == 1:
                rejections.set()
            raise kiel.Reject("invalid")
        finished.extend(ids)

    async def start():
        settings = consumer_settings(process, deserializer=record_id, max_wait_time=500, **random.choice(BUFFERS))
        consumer = await process.connect(kiel.ManagedConsumer, process.name, [topic], **settings)
        return consumer, kiel.consume_until_closed(consumer, topic, handle, batch=is_batch)

    consumer, loop = await start()
    for _ in range(2):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(rejections.wait(), RUN_SECONDS)
        successor = await start() if random.random() < 0.5 else None
        await asyncio.sleep(random.choice([0, 0.001, 0.02]))
        await consumer.close()
        await loop
        rejections.clear()
        consumer, loop = successor or await start()
    await asyncio.sleep(2 * RUN_SECONDS)
    offsets = await consumer.committed(topic)
    await consumer.close()
    await loop
    name = f"dlq.{process.name}.{topic}"
    dead_letters = world.cluster.read_topic(name) if name in world.cluster.state.topics else []
    committed = {each.id for each in backlog if each.offset < (offsets[each.partition] or 0)}
    run = RejectingRun(process.name, backlog, rejected, finished, [each.record_id for each in dead_letters], committed)
    world.history.mark(REJECTIONS, run)


async def _run_loop(process, topic, handle, is_batch, **options):
    settings = consumer_settings(process, deserializer=record_id, max_wait_time=500, **options)
    consumer = await process.connect(kiel.ManagedConsumer, process.name, [topic], **settings)
    await consumer.wait_until_ready()
    # The simulation's shorter backoff would hide a loop that waits as a whole.
    consumer.retry_backoff_ms = 100
    consumer.retry_backoff_max_ms = 1000
    loop = kiel.consume_until_closed(consumer, topic, handle, batch=is_batch)
    await asyncio.sleep(RUN_SECONDS)
    await consumer.close()
    await loop
