"""The base of the workloads in which an operator changes topics, offsets and permissions under a running service.

The checks of the other workloads cannot follow such changes. Here random faults hit only the start-up, so that a Ledger
can say exactly which records must take effect. A seed chooses a few steps, and the service must settle after each.
"""

import asyncio
import collections
import contextlib
import datetime
import itertools

from kiel.exc import KielError, SchemaError
from kiel.protocol import records
from kiel.testing.state import batch_format
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation import knobs, situations
from tests.simulation.cluster import read_entries
from tests.simulation.faults.scope import registered
from tests.simulation.history import COMMITTED, UNOBSERVED, record_id, record_value
from tests.simulation.ledger import Ledger
from tests.simulation.process import Process, supervise
from tests.simulation.workloads.groups import GROUP, INPUT, OUTPUT

START_UP_FAULTS = ("transient_errors", "reset_before_read", "reset_after_read", "restart")
# With their defaults, a member that a fault has orphaned, or a fetch, would outlast the steps.
FIXED_SETTINGS = ("session_timeout_ms", "min_bytes")
# Clients have noticed the end of the faults by then.
RECOVERY_SECONDS = 2
SETTLE_SECONDS = 40
POLL_SECONDS = 0.05
CLOSE_MS = 10000


class Unsettled(Exception):
    """The service has not reached the state that a step waits for."""


def step(situation):
    """Declare a method as a step, which the quick seeds must reach."""

    def declare(method):
        method.situation = situations.declare(situation)
        return method

    return declare


class Operation:
    """A subclass has steps, and ``serve(process)``, which runs a member of the service until it is closed.

    ``steps`` are the names of the chosen steps. ``consumers`` is {process: its consumer}.
    """

    STEP_COUNT = 3

    def __init__(self, world):
        self.world = world
        self.history = world.history
        self.state = world.cluster.state
        self.random = world.random("operation")
        self.ledger = Ledger(world.history)
        self.steps = []
        self.consumers = {}
        self.has_started = False
        self.undecodable = set()
        self.unusable_schemas = set()
        self.is_deserializer_down = lambda _: False
        self._deserializer_style = self.random.choice(["plain", "plain", "coroutine", "future"])
        self._key_numbers = itertools.count()
        self._may_run = asyncio.Event()
        self._may_run.set()
        self._is_finished = False
        self._seen = collections.defaultdict(set)

    def choose_steps(self, excluded=()):
        names = [name for name in dir(type(self)) if hasattr(getattr(type(self), name), "situation")]
        self.steps = self.random.sample([name for name in names if name not in excluded], self.STEP_COUNT)

    async def run(self):
        with knobs.lowered(self.history, self.world.random("knobs")):
            await asyncio.gather(supervise(self.world, "member", self._main), self._operate())

    async def _main(self, process):
        await self._may_run.wait()
        if not self._is_finished:
            await self.serve(process)
            # A member that has been closed gets a successor.
            process.close(CLOSE_MS)

    async def _operate(self):
        await asyncio.sleep(self.world.faults_end_at + RECOVERY_SECONDS * bool(self.world.settings.faults))
        try:
            await self.until(self.is_ready, "the first member")
            self.write_to_each_partition()
            await self.settle()
            self.has_started = True
            for method in (getattr(self, name) for name in self.steps):
                self.history.log("operator", method.situation)
                await method()
                await self.settle()
                self.history.reach(method.situation)
            # A successor shows whether the group has stored the right position.
            await self.restart_alone()
        except Unsettled as error:
            self.history.stop_early("no recovery", str(error))
        self._is_finished = True
        self._may_run.set()
        await self._close_members()
        self.observe()

    # Members

    @property
    def consumer(self):
        return list(self.consumers.values())[-1]

    @property
    def process(self):
        return list(self.consumers)[-1]

    def offset_reset(self):
        """Once the group has offsets, "latest" turns a missing commit into lost records."""
        return self.random.choice(["latest", "earliest"]) if self.has_started else "earliest"

    async def _close_members(self):
        running = list(self.consumers)
        for process in running:
            process.close(CLOSE_MS)
        await asyncio.gather(*(process.task for process in running))

    @contextlib.asynccontextmanager
    async def stopped(self):
        """The group has no member during the block, and a new one afterwards."""
        self._may_run.clear()
        await self._close_members()
        count = len(self.consumers)
        yield
        self._may_run.set()
        await self.until(lambda: len(self.consumers) > count, "a new member")

    @contextlib.asynccontextmanager
    async def guest(self):
        """The group has a second member during the block."""
        process = Process(self.world, f"guest.{len(self.world.processes)}")
        process.start(self.serve)
        yield
        process.close(CLOSE_MS)
        await process.task
        self.consumers.pop(process, None)

    @step("a second member came and went during an operation")
    async def scale_out(self):
        async with self.guest():
            for _ in range(self.random.choice([2, 8])):
                self.write_to_each_partition(2)
                await asyncio.sleep(0.5)

    async def restart(self):
        async with self.stopped():
            pass

    def deserialize(self, value):
        def decode():
            if record_id(value) in self.unusable_schemas:
                self.unusable_schemas.remove(record_id(value))
                raise SchemaError("the schema is not supported")
            if self.is_deserializer_down(record_id(value)):
                raise ConnectionError("the schema registry is unavailable")
            if record_id(value) in self.undecodable:
                raise ValueError("undecodable")
            return record_id(value)

        async def later():
            await asyncio.sleep(self.random.choice([0, 0.01]))
            return decode()

        def resolve():
            try:
                future.set_result(decode())
            except (ConnectionError, ValueError, KielError) as error:
                future.set_exception(error)

        if self._deserializer_style == "future":
            future = asyncio.get_running_loop().create_future()
            asyncio.get_running_loop().call_soon(resolve)
            return future
        return later() if self._deserializer_style == "coroutine" else decode()

    async def expect_error(self, kind, call):
        async def attempt():
            with contextlib.suppress(kind):
                await call()
                self.history.violate("mistake accepted", f"no {kind.__name__}")

        await self.process.run(asyncio.ensure_future, attempt())

    # Records

    def new_key(self):
        return b"key %d" % next(self._key_numbers)

    def partitions(self, topic=INPUT):
        return list(self.state.topics[topic])

    def headers(self, number):
        return None

    def append(self, partition, keys, topic=INPUT, size=0, producer=()):
        """Write a batch with a record for each key, and return their ids."""
        builder = records.BatchBuilder()
        added = [self.history.add_record("operator", topic, outcome=UNOBSERVED) for _ in keys]
        for record, key in zip(added, keys):
            value = record_value(record, self.random.getrandbits(8 * size + 1).to_bytes(size + 1, "big"))
            builder.append(self.state.timers.timestamp(), key, value, self.headers(record.id))
        offset = self.state.write(topic, partition, builder.build(*producer))
        self.history.log("operator", f"writes {[each.id for each in added]} at {topic}[{partition}] offset {offset}")
        return [record.id for record in added]

    def stream(self, topic, partition, key):
        return topic, partition

    def write(self, partition, keys, topic=INPUT, size=0):
        """Like ``append``, for records that must take effect."""
        ids = self.append(partition, keys, topic, size)
        for each, key in zip(ids, keys):
            self.ledger.expect(each, self.stream(topic, partition, key))
        return ids

    def write_to_each_partition(self, count=1, topic=INPUT):
        keys = [self.new_key(), self.new_key()]
        partitions = self.partitions(topic)
        return [each for number in partitions for each in self.write(number, self.random.choices(keys, k=count), topic)]

    def newly_committed(self, topic):
        """Yield the ids of the records that have become visible in a topic since the last call."""
        for partition in self.state.topics.get(topic, ()):
            log = self.state.log(topic, partition)
            seen = self._seen[log]
            if log.last_stable_offset > max(seen, default=-1) + 1:
                entries = read_entries(log)
                stable = [each for each in entries if each.offset < log.last_stable_offset and each.offset not in seen]
                seen.update(range(log.last_stable_offset))
                yield from (each.record_id for each in stable if each.state == COMMITTED)

    # Seeks

    async def prepare_replay(self, partition, key):
        """Let some records take effect. Return a coroutine function that rewinds to them, given the later ids."""
        # Earlier records must have earlier timestamps.
        await asyncio.sleep(0.01)
        when = datetime.datetime.fromtimestamp((self.state.timers.timestamp() - 2) / 1000, datetime.UTC)
        offset = self.state.log(INPUT, partition).end
        finished = self.write(partition, [key] * 3)
        await self.settle()

        async def rewind(unfinished):
            way = self.random.choice(["offset", "time", "beginning"])
            self.history.log("operator", f"rewinds {INPUT}[{partition}] to {offset}")
            if way == "offset":
                self.process.run(self.consumer.seek, INPUT, partition, offset)
            elif way == "time" or self.state.config(INPUT, "cleanup.policy") == "compact":
                await self.process.run(self.consumer.seek_to_time, INPUT, when, [partition])
            else:
                self.state.delete_records(INPUT, partition, offset)
                await self.process.run(self.consumer.seek_to_beginning, INPUT, [partition])
            for each in finished + unfinished:
                self.ledger.replay(each, self.stream(INPUT, partition, key))

        return rewind

    async def skip_while_paused(self, partition):
        self.process.run(self.consumer.pause, INPUT)
        skipped = self.append(partition, [self.new_key()] * 3)
        await self.process.run(self.consumer.seek_to_end, INPUT, [partition])
        for each in skipped:
            self.ledger.skip(each)

    async def hand_over(self):
        """Restart the member, perhaps after a rebalance."""
        await asyncio.sleep(self.random.choice([0, 0, 0.3, 2]))
        if self.random.random() < 0.5:
            async with self.guest():
                await asyncio.sleep(3)
        await self.restart_alone()

    async def restart_alone(self):
        """Wait for a new member that owns every partition, so that no rebalance is pending."""
        await self.restart()
        self.write_to_each_partition()
        await self.settle()

    # Brokers

    def failing(self, apis, name, about=None):
        """Return a context manager in which these requests fail."""
        error = InjectedError(getattr(codes, name), about)
        if apis:
            self.history.log("operator", f"{', '.join(apis)} fail with {name}")
        return registered(self.world.cluster.error_sources, lambda call: error if call.api in apis else None)

    def write_transaction(self, partition, is_committed):
        producer_id = self.state.new_producer_id()
        keys = [self.new_key(), self.new_key()]
        for each, key in zip(self.append(partition, keys, producer=(producer_id, 0, 0, True)), keys):
            if is_committed:
                self.ledger.expect(each, self.stream(INPUT, partition, key))
        marker = batch_format.marker(producer_id, 0, is_committed, self.state.timers.timestamp())
        self.state.write(INPUT, partition, marker)

    @contextlib.asynccontextmanager
    async def unconfirmed_commit(self):
        """Write records, and enter the block once their EndTxn has failed. The coordinator may have acted on it."""
        ends = []

        def on_response(channel, call, response):
            if call.api == "end_txn":
                ends.append(call)
                response.error_code = codes.COORDINATOR_LOAD_IN_PROGRESS

        rejected = ["end_txn"] * self.random.randrange(2)
        with registered(self.world.cluster.on_response, on_response), self.failing(rejected, "CONCURRENT_TRANSACTIONS"):
            self.write_to_each_partition(3)
            await self.until(lambda: ends, "EndTxn")
            yield

    @contextlib.contextmanager
    def aborted_commit(self):
        """Reject the offsets of the next transaction with output. Yields an Event that is then set."""
        rejected = asyncio.Event()
        error = InjectedError(codes.TRANSACTION_ABORTABLE)
        end = self.state.log(OUTPUT, 0).end

        def inject(call):
            if call.api != "txn_offset_commit" or rejected.is_set() or self.state.log(OUTPUT, 0).end == end:
                return None
            rejected.set()
            return error

        with registered(self.world.cluster.error_sources, inject):
            yield rejected

    async def recreate_input(self):
        self.history.log("operator", f"recreates {INPUT}")
        count = len(self.partitions())
        self.world.cluster.delete_topic(INPUT)
        await asyncio.sleep(self.random.choice([0, 0, 0.5, 3]))
        self.world.cluster.create_topic(INPUT, self.random.choice([count, count, 1, 3]))
        self.write_to_each_partition(self.random.choice([1, 12]))
        if self.world.settings.assignor in ("KIP-848", "auto"):
            # Until its next heartbeat, the member reads the new topic, which the coordinator may give to another.
            await asyncio.sleep(1.5)

    # Waiting

    def observe(self):
        """Post the effects that only the brokers can see."""

    def is_ready(self):
        """Whether the service will get the records that are written from now on."""
        return True

    def is_committed(self):
        offsets = self.state.group(GROUP, create=False).offsets
        ends = {(INPUT, each): self.state.log(INPUT, each).end for each in self.partitions()}
        return all(offsets.get(tp, (0,))[0] == end for tp, end in ends.items())

    async def until(self, condition, what):
        deadline = self.world.now() + SETTLE_SECONDS
        self.observe()
        while not condition():
            if self.world.now() > deadline:
                raise Unsettled(f"waited {SETTLE_SECONDS} s for {what}; {list(self.ledger.due)[:10]} are due")
            await asyncio.sleep(POLL_SECONDS)
            self.observe()

    async def until_done(self, *items):
        await self.until(lambda: self.ledger.due.keys().isdisjoint(items), f"{items}")

    async def settle(self):
        await self.until(lambda: not self.ledger.due and self.is_committed(), "the group to catch up")
