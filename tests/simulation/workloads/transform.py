"""A consumer group that transforms its input exactly once, until it has caught up after the faults."""

import asyncio
import functools
import itertools
import re

import kiel
from tests.simulation import situations
from tests.simulation.history import FAULT, format_ids, record_id
from tests.simulation.process import CallCancelled
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads import batch_uses, producers, transactions
from tests.simulation.workloads.groups import (
    GROUP,
    INPUT,
    OUTPUT,
    RETRY_SECONDS,
    connect_consumer,
    feed,
    run_members,
    work,
)

INPUTS = (INPUT, "input2")
TOPICS = (*INPUTS, OUTPUT)
FAVOURED_FAULTS = ("eviction_in_commit",) * 3 + ("held_request", "rejected_offsets", "freeze", "unconfirmed_commit")
FAVOURED_FAULTS += ("lost_requests", "coordinator_error", "rival_producer", "rival_producer", "rival_producer")
# A filter drops runs of this many records, so that some transactions commit offsets without output.
FILTERED_RUN = 4

# The ways in docs/transactions.rst to add input to a transaction
INSIDE = "consumes inside the transaction"
BEFORE = "consumes before the transaction"
SEND_OFFSETS = "calls send_offsets() at the start and at the end"
EXPLICIT = "sends explicit offsets, and restarts after a failure"
TASK_PER_TOPIC = "has a task per topic, which consumes inside the transaction and names its topic"
NAMED_TOPICS = "has a task per topic, which consumes before the transaction and names its topic"
WAYS = (INSIDE, INSIDE, BEFORE, BEFORE, SEND_OFFSETS, EXPLICIT, TASK_PER_TOPIC, NAMED_TOPICS)

PRODUCER_REPLACED = situations.declare("a transforming consumer outlasted its fenced producer")
REVOKED = situations.declare("input was revoked inside a transaction")
STOPPED_EARLY = situations.declare("a transaction's loop stopped in mid-batch")
REMOVED_BEFORE = situations.declare("a topic was removed between its batch and its transaction")
REMOVED_INSIDE = situations.declare("a topic was removed inside a transaction")


async def run(world):
    await run_transformers(world, Transformer)


async def run_transformers(world, transformer_class, **options):
    """The `options` are those of ``run_members``."""
    RequestTrace(world, GROUP).start()
    way = world.random("transform").choice(WAYS)
    topics = INPUTS if way in (TASK_PER_TOPIC, NAMED_TOPICS) else INPUTS[:1]
    world.history.log("workload", way)

    def backlog():
        state = world.cluster.state
        offsets = state.group(GROUP, create=False).offsets
        tps = [(topic, partition) for topic in topics for partition in state.topics[topic]]
        return sum(abs(state.log(*tp).end - offsets.get(tp, (0,))[0]) for tp in tps)

    def idle_seconds():
        """The tasks take turns, and that of an idle topic polls for max_wait_time. A batch may have one record."""
        return backlog() * world.settings.consumer["max_wait_time"] / 1000 if way == TASK_PER_TOPIC else 0

    async def main(name, finished, process):
        await transformer_class(process, way).main(name, topics, finished)

    await run_members(world, feed(world, topics), main, lambda: not backlog(), idle_seconds=idle_seconds, **options)


class Transformer:
    def __init__(self, process, way):
        self._process = process
        self._world = process.world
        self._way = way
        self._max_records = process.random.choice([None, None, 2])
        self._has_filter = self._world.random("filter").random() < 0.5
        self._eviction_share = self._world.random("evictions").choice([0, 0.1, 0.2])
        self._removal_share = self._world.random("removals").choice([0, 0, 0.1, 0.3])
        self._stops_early = self._world.random("early stops").random() < 0.4
        self._lock = asyncio.Lock()
        self._consumer = None
        self._name = None
        self._producer = None
        self._transactor = None
        self._outlasts_producer = way != EXPLICIT and self._world.random("fencing").random() < 0.6

    async def main(self, name, topics, finished):
        self._name = name
        await self._connect_producer()
        refresh_ms = self._world.random("offset refresh").choice([1000, 3600000])
        self._consumer = await self._connect_consumer(topics, autocommit=False, offset_refresh_ms=refresh_ms)
        loops = [asyncio.ensure_future(self._loop(topic, finished)) for topic in topics]
        await asyncio.wait(loops)
        await asyncio.gather(*loops)

    def _connect_consumer(self, topics, **settings):
        return connect_consumer(self._process, topics, **settings)

    async def _connect_producer(self):
        self._producer = await producers.connect_producer(self._process, transactional_id=self._name)
        self._transactor = transactions.Transactor(self._process, self._producer)

    async def _loop(self, topic, finished):
        try:
            while not (finished.is_set() or self._process.stopping.done()):
                await self._add(topic)
                if not await self._transform_batch(topic):
                    if self._way == EXPLICIT:
                        raise kiel.KielError("explicit offsets do not rewind the consumer")
                    await asyncio.sleep(RETRY_SECONDS)
                await self._maybe_remove(topic)
        except (kiel.KielError, CallCancelled) as error:
            self._process.check_error(error)
            self._process.close(10000)
            raise

    async def _add(self, topic):
        if topic not in self._consumer.subscribed:
            self._process.log(f"adds {topic}")
            await self._consumer.subscribe([topic, *self._consumer.subscribed])

    async def _maybe_remove(self, topic, situation=None):
        """Remove the topic. Its partitions may or may not be revoked before the application continues, or adds it."""
        random = self._process.random
        is_enabled = self._removal_share and not (self._world.have_faults_ended or self._consumer.closing)
        if not is_enabled or random.random() >= self._removal_share:
            return
        self._process.log(f"removes {topic}")
        if situation is not None:
            self._world.history.reach(situation)
        others = [each for each in self._consumer.subscribed if each != topic]
        await self._consumer.subscribe(others or re.compile("unmatched"))
        await self._world.sleep(random.choice([0, 0.01, 3]) * random.random())
        if random.random() < 0.5:
            await self._add(topic)

    def _consume(self, topic):
        return self._consumer.consume_records(topic, max_records=self._max_records)

    async def _transform_batch(self, topic):
        """Return whether the transaction committed, or none was needed."""
        records = None
        if self._way in (BEFORE, EXPLICIT, NAMED_TOPICS):
            try:
                records = await self._consume(topic)
            except kiel.KielError as error:
                self._process.log_or_raise(error)
                return False
            if not records:
                return True
            await self._maybe_remove(topic, REMOVED_BEFORE)
        arguments = () if self._way in (SEND_OFFSETS, EXPLICIT) else (self._consumer,)
        options = dict(topics=[topic]) if self._way in (TASK_PER_TOPIC, NAMED_TOPICS) else {}
        async with self._lock:
            try:
                body = functools.partial(self._copy, topic, records)
                return await self._transactor.transact(body, *arguments, **options)
            except kiel.FencedError:
                if not self._outlasts_producer or self._process.stopping.done():
                    raise
            self._world.history.reach(PRODUCER_REPLACED)
            await self._producer.close(timeout_ms=100)
            await self._connect_producer()
            return False

    async def _copy(self, topic, records, transaction, writer):
        process = self._process
        if self._way == SEND_OFFSETS:
            await transaction.send_offsets(self._consumer)
        if records is None:
            records = await self._consume(topic)
        count = len(records)
        if self._stops_early and count > 1 and not self._world.have_faults_ended and process.random.random() < 0.6:
            # The transaction must commit the offsets of these records only.
            count = process.random.randrange(1, count)
            self._world.history.reach(STOPPED_EARLY)
        taken = batch_uses.peek(records)[:count]
        if taken:
            process.log(f"transforms {format_ids(record_id(record.value) for record in taken)}")
        for record in itertools.islice(records, count):
            source = record_id(record.value)
            if self._has_filter and source // FILTERED_RUN % 2:
                self._world.history.filtered.add(source)
            else:
                writer.produce(OUTPUT, is_small=True, source=source)
            await work(process)
        if taken and not self._world.have_faults_ended:
            await self._maybe_remove(topic, REMOVED_INSIDE)
            if process.random.random() < self._eviction_share:
                await self._lose_membership(taken)
            elif process.random.random() < 0.15:
                raise transactions.Rollback()
        if self._way == SEND_OFFSETS:
            await transaction.send_offsets(self._consumer, metadata="sent")
        elif self._way == EXPLICIT:
            await transaction.send_offsets(self._consumer, {topic: {each.partition: each.offset + 1 for each in taken}})
        await self._maybe_remove(topic)

    async def _lose_membership(self, records):
        """Remove the member from its group in mid-transaction. It may notice, and even rejoin, before it commits."""
        world = self._world
        group = world.cluster.state.group(GROUP, create=False)
        member_id = self._consumer.health()["member_id"] if not self._consumer.closing else None
        if member_id in group.members:
            world.history.log("fault", f"{self._process.name} is removed from its group")
            group.remove(member_id)
            with world.history.during(FAULT, "member_removal"):
                await world.sleep(self._process.random.uniform(0, 2))
            if not self._consumer.closing and records[0].partition not in self._consumer.allocation[records[0].topic]:
                world.history.reach(REVOKED)
