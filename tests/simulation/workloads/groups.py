"""Consumer groups that handle records until they have caught up after the faults."""

import asyncio
import functools

import kiel
from tests.simulation.history import ACKNOWLEDGED, COMMITTED, Delivery, format_ids, record_id, record_value
from tests.simulation.process import CallCancelled, supervise
from tests.simulation.workloads import consumer_subclasses, producers, transactions

GROUP = "readers"
INPUT = "input"
OUTPUT = "output"
FEEDS = 10
# A group must catch up this soon after the last record was written.
CATCH_UP_SECONDS = 45
RETRY_SECONDS = 0.3

_ASSIGNORS = {
    "eager": dict(membership_protocol=kiel.RangeProtocol),
    "cooperative": dict(membership_protocol=kiel.CooperativeStickyProtocol),
    "KIP-848": dict(group_protocol="consumer"),
}
# With KIP-848, the group's configs replace these.
_CLASSIC_SETTINGS = ("session_timeout_ms", "heartbeat_interval_ms")


async def run_group(world):
    """Read records that are appended directly, or that transactional producers commit and abort."""

    def has_caught_up():
        handled = {delivery.record_id for delivery in world.history.deliveries}
        entries = (entry for log in world.cluster.read_logs() for entry in log.entries)
        return all(entry.record_id in handled for entry in entries if entry.state == COMMITTED)

    is_transactional = world.random("input").random() < 0.25
    writing = transactions.run(world) if is_transactional else feed(world, producers.TOPICS)
    await run_members(world, writing, consume, has_caught_up)


async def run_members(world, writing, main, has_caught_up):
    """Run ``main(name, finished, process)`` for each member. The Event `finished` tells the members to exit."""
    random = world.random("members")
    finished = asyncio.Event()

    async def run_member(name, delay):
        await world.sleep(delay)
        await supervise(world, name, functools.partial(main, name, finished))

    async def finish():
        await writing
        deadline = world.now() + CATCH_UP_SECONDS
        while not has_caught_up() and world.now() < deadline:
            await asyncio.sleep(1)
        if not has_caught_up():
            world.history.violate("no recovery", f"the group has not caught up after {CATCH_UP_SECONDS} s")
        finished.set()

    delays = [0] + [random.uniform(0, world.faults_end_at) for _ in range(random.choice([0, 1, 1, 2]))]
    await asyncio.gather(finish(), *(run_member(f"member{number}", each) for number, each in enumerate(delays)))


async def feed(world, topics):
    """Append records without a client. The last ones follow the faults, in every partition."""
    random = world.random("feed")
    partitions = [(topic, partition) for topic in topics for partition in range(world.settings.topics[topic])]

    def append(topic, partition):
        records = [
            world.history.add_record("feed", topic, partition=partition, outcome=ACKNOWLEDGED, finished_at=world.now())
            for _ in range(random.randint(1, 3))
        ]
        offset = world.cluster.append(topic, partition, [record_value(record, bytes(300)) for record in records])
        world.history.log("feed", f"{format_ids(each.id for each in records)} at {topic}[{partition}] offset {offset}")

    while not world.have_faults_ended:
        append(*random.choice(partitions))
        await world.sleep(random.expovariate(FEEDS / world.faults_end_at))
    for topic, partition in partitions:
        append(topic, partition)


async def connect_consumer(process, topics, kind=kiel.ManagedConsumer, **settings):
    chosen = process.world.settings
    defaults = dict(deserializer=bytes, auto_offset_reset="earliest", isolation_level="read_committed")
    settings = {**defaults, **chosen.consumer, **_ASSIGNORS[chosen.assignor], **settings}
    for name in _CLASSIC_SETTINGS if chosen.assignor == "KIP-848" else ():
        del settings[name]
    return await process.connect(kind, GROUP, list(topics), **settings)


async def work(process):
    """Simulate processing time, which occasionally exceeds the time that a rebalance waits."""
    if process.random.random() < 0.3:
        await process.world.sleep(process.random.expovariate(5))


async def consume(name, finished, process):
    consumer = await connect_consumer(process, producers.TOPICS, consumer_subclasses.consumer_class(process))
    max_records = process.random.choice([None, None, 2])
    iterator = consumer.records() if process.random.random() < 0.4 else None

    def next_records():
        if iterator is None:
            return consumer.consume_records(max_records=max_records)
        return _next_record(iterator)

    while not finished.is_set():
        try:
            records = await process.call(next_records())
        except (kiel.KielError, CallCancelled) as error:
            process.log_or_raise(error)
            await asyncio.sleep(RETRY_SECONDS)
            continue
        for record in records:
            await work(process)
            if process.has_crashed:
                return
            delivery = Delivery(process.name, record.topic, record.partition, record.offset, record_id(record.value))
            process.world.history.deliveries.append(delivery)
            process.log(f"handles r{delivery.record_id} from {record.topic}[{record.partition}] offset {record.offset}")


async def _next_record(iterator):
    """Return a list of at most one record. The wait is short, so that the member notices the end of the run."""
    try:
        return [await asyncio.wait_for(iterator.__anext__(), 1)]
    except asyncio.TimeoutError:
        return []
    except StopAsyncIteration:
        raise kiel.ClosedError("the iterator has ended") from None
