"""Idempotent producers that write bursts of records during the faults, and fresh records after them."""

import asyncio

import kiel
from tests.simulation.process import CallCancelled, supervise
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads.record_writer import RecordWriter

TOPICS = ("orders", "stock")
BURSTS = 14
PIPELINE_FAULTS = ("restart_in_pipeline", "expiry_in_pipeline")
FAVOURED_FAULTS = ("rejected_retry", "replaced_cluster", *PIPELINE_FAULTS)


async def run(world):
    RequestTrace(world).start()
    random = world.random("producers")
    count = random.choice([1, 1, 1, 2])
    if _needs_pipelining(world):
        # Full batches are pipelined on any link.
        world.settings.producer.update(
            batch_size=random.choice([1, 2]), max_in_flight_requests=random.choice([2, 5, 8])
        )
    await asyncio.gather(*(supervise(world, f"producer{number}", produce) for number in range(count)))


def _needs_pipelining(world):
    return any(each in world.settings.faults for each in PIPELINE_FAULTS)


async def connect_producer(process, **settings):
    return await process.connect(kiel.Producer, serializer=bytes, **process.world.settings.producer, **settings)


def choose_topics(process):
    return TOPICS[: process.random.randint(1, len(TOPICS))]


async def pause(process, count):
    """Sleep for a random time, such that about `count` pauses fill the period of the faults."""
    world = process.world
    mean = world.faults_end_at / count if process.random.random() < 0.75 else world.network.latency
    await world.sleep(process.random.expovariate(1 / mean))


def produce_fresh(process, writer, topics):
    for topic in topics:
        for partition in range(process.world.settings.topics[topic]):
            writer.produce(topic, partition, is_small=True, is_fresh=True)


async def produce(process):
    world = process.world
    producer = await connect_producer(process)
    writer = RecordWriter(process, producer)
    topics = choose_topics(process)
    waits = process.random.choice([0, 0.2, 0.9])
    while not world.have_faults_ended:
        if _needs_pipelining(world) and process.random.random() < 0.5:
            for _ in range(process.random.randint(3, 8)):
                writer.produce(topics[0], 0, is_small=True)
        else:
            writer.produce_some(topics)
        if process.random.random() < waits:
            await _flush(process, producer)
        await pause(process, BURSTS)
    await world.recovery()
    await producer.flush()
    produce_fresh(process, writer, topics)
    await writer.wait()


async def _flush(process, producer):
    try:
        await process.call(producer.flush())
    except CallCancelled as error:
        process.log_or_raise(error)
