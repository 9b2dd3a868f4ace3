"""Idempotent producers that write bursts of records during the faults, and fresh records after them."""

import asyncio

import kiel
from tests.simulation.process import CallCancelled, supervise
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads.record_writer import RecordWriter

TOPICS = ("orders", "stock")
BURSTS = 14
FAVOURED_FAULTS = ("rejected_retry", "restart_in_pipeline", "expiry_in_pipeline", "replaced_cluster")


async def run(world):
    RequestTrace(world).start()
    count = world.random("producers").choice([1, 1, 1, 2])
    await asyncio.gather(*(supervise(world, f"producer{number}", produce) for number in range(count)))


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
