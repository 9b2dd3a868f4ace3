"""consume_until_closed() works through a backlog in which some records always fail, or whose sink has a rate limit."""

import asyncio
import contextlib
import math

from tornado import gen

import kiel
from kiel.protocol import errors
from kiel.testing.state.errors import InjectedError
from tests.simulation.checks.handler_loops import BAD_RECORDS, RATE_LIMIT, REJECTIONS, SLOW_WORK, LoopRun, RejectingRun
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
    rejected = _choose_rejected(random, backlog)
    name = f"dlq.{process.name}.{topic}"
    if random.random() < 0.5:
        _delay_dead_letters(process, name)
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
    dead_letters = world.cluster.read_topic(name) if name in world.cluster.state.topics else []
    committed = {each.id for each in backlog if each.offset < (offsets[each.partition] or 0)}
    run = RejectingRun(process.name, backlog, rejected, finished, [each.record_id for each in dead_letters], committed)
    world.history.mark(REJECTIONS, run)


async def run_with_slow_work(backlog, process):
    """Dead letters are slow, and one call outlasts its time limit and cannot be cancelled. Nothing may be repeated."""
    random = process.random
    world = process.world
    topic = backlog[0].topic
    is_batch = random.choice([False, True])
    rejected = _choose_rejected(random, backlog)
    slow = random.choice(backlog).id
    run = LoopRun(process.name, backlog, set(), [])
    world.history.mark(SLOW_WORK, run)
    _delay_dead_letters(process, f"dlq.{process.name}.{topic}")

    def handle(argument):
        ids = argument if is_batch else [argument]
        is_rejected = not rejected.isdisjoint(ids)
        if len(ids) == 1 or not is_rejected:
            run.finished.extend(ids)
        if is_rejected:
            raise kiel.Reject("invalid")
        return gen.sleep(2) if slow in ids else None

    await _run_loop(process, topic, handle, is_batch, 3 * RUN_SECONDS, 1000, **random.choice(BUFFERS))


def _choose_rejected(random, backlog):
    """Return the ids of some scattered records, and of consecutive ones in one partition."""
    partition = random.choice(backlog).partition
    ids = [each.id for each in backlog if each.partition == partition]
    first = random.randrange(len(ids))
    scattered = {each.id for each in random.sample(backlog, random.choice([3, 30]))}
    return scattered.union(ids[first : first + random.choice([0, 5, 40, 40])])


def _delay_dead_letters(process, name):
    """For half of RUN_SECONDS, the dead-letter topic keeps losing and regaining its in-sync replicas."""
    world = process.world
    outages = []
    end = world.now()
    while end < world.now() + RUN_SECONDS / 2:
        start = end + process.random.choice([0.02, 0.05, 0.2])
        end = start + process.random.choice([0.3, 1, 1, 2])
        outages.append((start, end))
    error = InjectedError(errors.named("NOT_ENOUGH_REPLICAS").code, {name})

    def inject(call):
        # The first source that returns an error wins, so this one must leave other topics' requests alone.
        if call.api != "produce" or all(each.name != name for each in call.body.topic_data):
            return None
        return error if any(start <= world.now() < end for start, end in outages) else None

    world.cluster.error_sources.append(inject)


async def _run_loop(process, topic, handle, is_batch, seconds=RUN_SECONDS, timeout_ms=290000, **options):
    settings = consumer_settings(process, deserializer=record_id, max_wait_time=500, **options)
    consumer = await process.connect(kiel.ManagedConsumer, process.name, [topic], **settings)
    await consumer.wait_until_ready()
    # The simulation's shorter backoff would hide a loop that waits as a whole.
    consumer.retry_backoff_ms = 100
    consumer.retry_backoff_max_ms = 1000
    loop = kiel.consume_until_closed(consumer, topic, handle, batch=is_batch, handler_timeout_ms=timeout_ms)
    await asyncio.sleep(seconds)
    await consumer.close()
    await loop
