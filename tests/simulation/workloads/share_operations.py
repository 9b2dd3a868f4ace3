"""What unusual logs, deserializers and broker configs do to a share group: docs/share_groups.rst."""

import asyncio
import contextlib

import kiel
from kiel.testing.apis.share_groups import share_group
from tests.simulation import situations
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import record_id
from tests.simulation.workloads.groups import GROUP, INPUT, without_defaults
from tests.simulation.workloads.operation import Operation, step

SECOND_INPUT = "input2"
WINDOW = 100

SWITCHED = situations.declare("a share consumer called process() with an unacknowledged batch")


async def run(world):
    await ShareOperation(world).run()


class ShareOperation(Operation):
    """A record takes effect when a call returns it, or its handler does. An undecodable one goes to a callback."""

    STEP_COUNT = 5

    def __init__(self, world):
        super().__init__(world)
        pick = self.random.choice
        self._runs_process = pick([False, True])
        self._topics = pick([[INPUT], [INPUT, SECOND_INPUT]])
        self._on_error = pick(["hold", "hold", "skip", "raise", self._note_undecodable, self._note_undecodable_later])
        self._key_deserializer = pick([None, bytes])
        self._limit_source = pick(["group", "group", "broker", "nobody", "nobody"])
        self._max_records = pick([2, 500])
        self._concurrency = pick([2, 100])
        self._blocked = {}
        self._started = set()
        self._drops_batch = False
        self._starts_at_end = pick([False, True])
        self._was_ready = False
        self.choose_steps(["write_unusable_schema"] if self._runs_process else ["fill_window", "lose_lock"])
        self.state.features["share.version"] = 1
        self.state.group_configs[GROUP] = {
            "share.auto.offset.reset": "latest" if self._starts_at_end else "earliest",
            "share.isolation.level": "read_committed",
            "share.partition.max.record.locks": str(WINDOW),
        }
        self.state.ensure_topic(SECOND_INPUT, 1)

    async def run(self):
        # The repr of a method has an address, which would differ between runs.
        on_error = getattr(self._on_error, "__name__", self._on_error)
        self.history.log("workload", f"process() {self._runs_process}, on_error {on_error}")
        with registered(self.world.cluster.on_response, self._hide_limit):
            await super().run()

    def _hide_limit(self, channel, call, response):
        for result in response.results if call.api == "describe_configs" else ():
            if self._limit_source == "nobody" or (self._limit_source == "broker" and result.resource_name == GROUP):
                result.configs = [each for each in result.configs if "delivery.count" not in each.name]

    def stream(self, topic, partition, key):
        return None

    def is_ready(self):
        return self._was_ready or not self._starts_at_end

    def is_committed(self):
        group = share_group(self.state, GROUP, create=True)
        return not any(window.lag for window in group.partitions.values())

    # The member

    async def serve(self, process):
        settings = dict(deserializer=self.deserialize, key_deserializer=self._key_deserializer, max_wait_time=1000)
        if not self._runs_process:
            settings.update(without_defaults(dict(on_error=self._on_error, max_records=self._max_records)))
        consumer = await process.connect(kiel.ShareConsumer, GROUP, self._topics, **settings)
        self.consumers[process] = consumer
        if self._starts_at_end:
            await consumer.wait_until_ready()
            self._was_ready = True
        if self._runs_process:
            if self.has_started and self.random.random() < 0.7:
                await self._take_batch(consumer)
            consumer.on_error = self._note_undecodable_later
            await consumer.process(self._handle, concurrency=self._concurrency, on_failure=self._note_undecodable_later)
        while not process.stopping.done():
            try:
                batch = await consumer.consume_records(*consumer.subscribed[: len(consumer.subscribed) == 1])
            except kiel.KielError as error:
                process.log_or_raise(error)
                continue
            except ConnectionError:
                # A callback has passed on an outage.
                await asyncio.sleep(0.1)
                continue
            if batch and self._drops_batch and not consumer.closing:
                self._drops_batch = False
                consumer.subscribe([SECOND_INPUT])
            elif not consumer.closing:
                for record in batch:
                    self.ledger.done(record.value)
                consumer.acknowledge()

    async def _take_batch(self, consumer):
        """Call consume() before process(), which must redeliver the unacknowledged batch."""
        if await consumer.consume_records(max_records=2):
            self.history.reach(SWITCHED)

    async def _handle(self, record):
        self._started.add(record.value)
        if record.value in self._blocked:
            await self._blocked[record.value].wait()
        self.ledger.done(record.value)

    def _note_undecodable(self, record, error):
        self.ledger.done(f"undecodable {record_id(record.value)}")

    async def _note_undecodable_later(self, record, error):
        await asyncio.sleep(0.01)
        self._note_undecodable(record, error)

    # Steps

    @step("a share group met undecodable records")
    async def write_undecodable(self):
        partition = self.random.choice(self.partitions())
        held = set()
        for number, each in enumerate(self.append(partition, [None] * 6)):
            if number % 3 != 1:
                self.ledger.expect(each)
                continue
            self.undecodable.add(each)
            if self._runs_process or callable(self._on_error):
                self.ledger.expect(f"undecodable {each}")
            elif self._on_error == "hold":
                self.ledger.expect(each)
                held.add(each)
        if held:
            # A deploy fixes the deserializer.
            await asyncio.sleep(2)
            self.undecodable -= held

    @step("a share consumer met a schema that it could not use")
    async def write_unusable_schema(self):
        """The record is valid, so it must be delivered once the schema is usable."""
        self.unusable_schemas.add(self.write(self.random.choice(self.partitions()), [None] * 3)[1])

    @step("a share group held records during a deserializer outage")
    async def hold_records(self):
        first = len(self.history.records) + self.random.randrange(3)
        with overridden(self, "is_deserializer_down", lambda each: each >= first):
            self.write_to_each_partition(4, self.random.choice(self._topics))
            await asyncio.sleep(1)
            if self.random.random() < 0.5:
                await self.restart()

    @step("a share group read a compacted log with transactions")
    async def write_gaps(self):
        partition = self.random.choice(self.partitions())
        async with self.stopped():
            keys = self.random.choices([self.new_key() for _ in range(10)], k=12)
            ids = self.append(partition, keys[:8]) + self.append(partition, keys[8:])
            self.state.topic_configs[INPUT] = {"cleanup.policy": "compact"}
            self.state.compact(INPUT)
            self.state.topic_configs[INPUT] = {}
            for each in sorted(dict(zip(keys, ids)).values()):
                self.ledger.expect(each)
            for is_committed in self.random.sample([False, True], 2):
                self.write_transaction(partition, is_committed)
            self.write(partition, [None])

    @step("a share fetch returned damaged records")
    async def damage_fetch(self):
        is_cut = self.random.random() < 0.5
        damaged = []

        def on_response(channel, call, response):
            for topic in response.responses if call.api == "share_fetch" else ():
                for each in topic.partitions:
                    if each.records and not damaged:
                        damaged.append(each)
                        each.records = each.records[:-1] + (b"" if is_cut else bytes([each.records[-1] ^ 1]))

        with registered(self.world.cluster.on_response, on_response):
            await self.until_done(*self.write_to_each_partition(3), *self.write_to_each_partition(2))

    @step("one running handler blocked a share partition")
    async def fill_window(self):
        partition = self.random.choice(self.partitions())
        first, *others = self.write(partition, [None] * 10)
        self._blocked[first] = asyncio.Event()
        for _ in range(self.random.choice([0, 2])):
            self.write(partition, [None] * (WINDOW // 2))
        await asyncio.sleep(16)
        self._blocked[first].set()

    @step("a share consumer unsubscribed from a topic while it held records")
    async def unsubscribe(self):
        """Running handlers finish, and all other records are redelivered."""
        ids = self.write(self.random.choice(self.partitions()), [None] * 6)
        if self._runs_process:
            async with self._blocking(ids[:2]):
                self.process.run(self.consumer.subscribe, [SECOND_INPUT])
                await asyncio.sleep(self.random.choice([0, 0.3, 2]))
        else:
            self._drops_batch = True
            await self.until(lambda: not self._drops_batch, "a batch")
        await asyncio.sleep(self.random.choice([0, 0.3, 2]))
        self.process.run(self.consumer.subscribe, self._topics)

    @step("a running share handler got its record again after a lost lock")
    async def lose_lock(self):
        """It continues under the new lock."""
        partition = self.random.choice(self.partitions())
        async with self._blocking(self.write(partition, [None])):
            if self.random.random() < 0.5:
                self.history.log("operator", f"elects a leader of {INPUT}[{partition}]")
                self.world.cluster.set_leader(INPUT, partition, self.random.choice(self.state.brokers).node_id)
            else:
                self.history.log("operator", "resets all connections")
                for connection in list(self.world.network.connections):
                    connection.reset()
            await asyncio.sleep(5)

    @contextlib.asynccontextmanager
    async def _blocking(self, ids):
        """Enter the block once a handler runs for each of these records, and keep them running until it ends."""
        may_finish = asyncio.Event()
        self._blocked.update(dict.fromkeys(ids, may_finish))
        await self.until(lambda: self._started.issuperset(ids), f"calls with {ids}")
        yield
        may_finish.set()

    @step("an application misused its share consumer")
    async def misuse_consumer(self):
        consumer = self.consumer
        await asyncio.sleep(0.3)
        await self.expect_error(kiel.UsageError, consumer.consume)
        await self.expect_error(kiel.UsageError, lambda: consumer.process(print))
        record = kiel.ShareRecord(**{**dict.fromkeys(kiel.ShareRecord._fields, 0), "topic": INPUT})
        await self.expect_error(kiel.UsageError, lambda: consumer.release(record))
        self.write_to_each_partition(2)
