"""The compacted topic of the Table workload, and the things that happen to it.

It writes to the brokers' state directly, so each write's position and time are exact, and cost no requests.
"""

import asyncio
import itertools

from kiel.protocol import records
from kiel.testing.state import batch_format
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import ABORTED, COMMITTED, FAULT, OPEN
from tests.simulation.table_history import INCARNATION, NEVER, Write

TOPIC = "prices"
KEYS = ("tea", "coffee", "milk", "sugar", "honey")
MAX_PARTITIONS = 5

# Some runs keep tombstones only for this long. A table honours that if its max_wait_time is short enough.
TOMBSTONE_SECONDS = 6
SHORT_WAIT_MS = 1000
LOAD_SECONDS = 4
# An idle table has freed its old tombstones by then.
FORGET_SECONDS = 9


class TableTopic:
    """Each of ``events`` is (method, weight). To test another situation, add a method that records it in the TableRun.

    Timestamps increase. Retention spares the partition that has the INCARNATION key.
    """

    def __init__(self, world, run):
        self._world = world
        self._state = world.cluster.state
        self._run = run
        self._random = world.random("table topic")
        self._values = itertools.count(100)
        self._transaction = []
        self._producer_id = None
        # {topic id: incarnation}
        self.incarnations = {}
        self._changing = asyncio.Lock()
        # These are called when a record that a table may hold or wait for is removed.
        self.on_removal = []
        self.has_grown = False
        self._timestamp = 0
        self._has_hidden_tombstone = False
        pick = self._random.choice
        self.expires_tombstones = self._random.random() < 0.25
        self._has_retention = self._random.random() < 0.6
        if self.expires_tombstones:
            run.may_reload_at = 0
        # A transaction can deliver a record after its key's tombstone has been forgotten.
        self.forgets_tombstones = self._random.random() < 0.4
        self.is_deserializer_down = False
        self.events = [
            (self.write_burst, 10),
            (self.write_invalid, pick([0, 1])),
            (self.write_invalid_key, pick([0, 1])),
            (self.interrupt_deserializer, pick([0, 0, 1])),
            (self.write_in_transaction, pick([0, 4]) * (not self.forgets_tombstones)),
            (self.end_transaction, 4),
            (self.compact, pick([0, 2])),
            (self.recreate, pick([0, 1, 2])),
            (self.add_partition, pick([0, 2])),
            (self.delete_records, pick([0, 2]) * self._has_retention),
            (self.expire_backlog, pick([0, 2]) * self._has_retention),
            (self.hide_tombstone, 2 * self.expires_tombstones),
        ]
        self._fill({})

    async def change(self, is_aimed=False):
        """Events that take time do not overlap. An aimed one replaces or removes records, if this run has such."""
        rare = [each for each in self.events if each[0] in (self.recreate, self.delete_records) and each[1]]
        (event,) = self._random.choices(*zip(*(rare if is_aimed and rare else self.events)))
        if not (is_aimed and self._changing.locked()):
            async with self._changing:
                await event()

    async def finish(self):
        await self.end_transaction()
        if self._has_retention:
            # The tables read the records first, and no later write hides that their keys have expired.
            await asyncio.sleep(FORGET_SECONDS if self.forgets_tombstones else 0.5)
            for _ in range(2):
                await self._random.choice([self.delete_records, self.expire_backlog])()

    def _fill(self, kept):
        """Give a new topic its first records. `kept` are values that it shares with its predecessor."""
        self.incarnations[self._state.topic_id(TOPIC)] = len(self._run.created_at)
        self._run.created_at.append(self._world.now())
        self._state.topic_configs[TOPIC] = {"cleanup.policy": "compact,delete"}
        if self.expires_tombstones:
            self._state.topic_configs[TOPIC]["delete.retention.ms"] = str(1000 * TOMBSTONE_SECONDS)
        self._append([(INCARNATION, len(self._run.created_at) - 1), *kept.items()])
        for _ in range(self._random.choice([0, 1, 4])):
            self._append(self._random_updates())

    def _random_updates(self):
        keys = self._random.choices(KEYS, k=self._random.choice([1, 2, 6]))
        return [(key, None if self._random.random() < 0.25 else next(self._values)) for key in keys]

    def _partition(self, key):
        return (*KEYS, INCARNATION).index(key) % len(self._state.topics[TOPIC])

    def _append(self, updates, is_valid=True, is_transactional=False):
        """Write one batch per partition, and return the Writes."""
        now = self._world.now()
        incarnation = len(self._run.created_at) - 1
        writes = [Write(key, value, incarnation, self._partition(key), 0, now, is_valid) for key, value in updates]
        self._timestamp = max(self._timestamp + 1, self._state.timers.timestamp())
        for partition in sorted({each.partition for each in writes}):
            builder = records.BatchBuilder()
            end = self._state.log(TOPIC, partition).end
            for offset, write in enumerate((each for each in writes if each.partition == partition), end):
                self._run.add(write)
                write.offset = offset
                write.decided_at = now
                value = None if write.value is None else b"%d" % write.value
                builder.append(self._timestamp, write.key.encode(), value if is_valid else b"{" + value, None)
            sequence = sum(each.partition == partition for each in self._transaction)
            producer = (self._producer_id, 0, sequence, True) if is_transactional else ()
            self._state.write(TOPIC, partition, builder.build(*producer))
        if writes:
            kind = "invalid " * (not is_valid) + "transactional " * is_transactional
            self._world.history.log("topic", f"gets {kind}{', '.join(map(str, writes))}")
        return writes

    async def write_burst(self):
        self._append(self._random_updates())

    async def write_invalid(self):
        self._append([(self._random.choice(KEYS), next(self._values))], is_valid=False)

    async def write_invalid_key(self):
        partition = self._random.choice(list(self._state.topics[TOPIC]))
        key = self._random.choice([None, b"\xff"])
        self._world.history.log("topic", f"partition {partition} gets the key {key}")
        self._world.cluster.append(TOPIC, partition, [b"1"], key=key)

    async def interrupt_deserializer(self):
        """A table must wait for the records, and not skip them."""
        with overridden(self, "is_deserializer_down", True), self._world.history.during(FAULT, "deserializer outage"):
            self._world.history.log("fault", "the deserializer is down")
            await self.write_burst()
            await self._world.sleep(self._random.uniform(0.1, 1.5))

    async def write_in_transaction(self):
        if not self._transaction:
            self._producer_id = self._state.new_producer_id()
        for write in self._append(self._random_updates(), is_transactional=True):
            write.state = OPEN
            write.decided_at = NEVER
            self._transaction.append(write)

    async def end_transaction(self):
        is_commit = self._random.random() < 0.5
        marker = batch_format.marker(self._producer_id or 0, 0, is_commit, self._state.timers.timestamp())
        for partition in sorted({each.partition for each in self._transaction}):
            self._state.write(TOPIC, partition, marker)
        self._decide(COMMITTED if is_commit else ABORTED)

    def _decide(self, state):
        if self._transaction:
            self._world.history.log("topic", f"the transaction is {state}")
        for write in self._transaction:
            write.state = state
            write.decided_at = self._world.now()
        self._transaction = []

    async def compact(self):
        self._world.history.log("topic", "is compacted")
        self._state.compact(TOPIC)
        logs = {partition: self._state.log(TOPIC, partition) for partition in self._state.topics[TOPIC]}
        remaining = {(partition, each) for partition, log in logs.items() for each in log.offsets(0, log.end)}
        for write in self._current_writes():
            if (write.partition, write.offset) not in remaining:
                write.removed_at = min(write.removed_at, self._world.now())

    async def add_partition(self):
        """Most keys move to another partition."""
        if len(self._state.topics[TOPIC]) < MAX_PARTITIONS:
            self._world.history.log("topic", "gets another partition")
            self._state.add_partitions(TOPIC, self._state.place_replicas(1))
            self.has_grown = True
            # A table's metadata request for the new partition waits behind its fetch.
            self._world.history.mark(FAULT, "added_partition")

    def _current_writes(self):
        return [each for each in self._run.writes if each.incarnation == len(self._run.created_at) - 1]

    async def delete_records(self):
        """Advance a log start offset, as retention does."""
        now = self._world.now()
        (spared,) = self._run.by_key[len(self._run.created_at) - 1, INCARNATION]
        partitions = [each for each in self._state.topics[TOPIC] if each != spared.partition]
        if not partitions:
            return
        partition = self._random.choice(partitions)
        log = self._state.log(TOPIC, partition)
        start = max(log.start, log.last_stable_offset - self._random.choice([0, 0, 1, 3]))
        self._world.history.log("topic", f"partition {partition} starts at offset {start}")
        self._state.delete_records(TOPIC, partition, start)
        # A table that has not read those records reloads, and its offset lookup waits behind its fetch.
        self._world.history.mark(FAULT, "retention")
        self._run.may_reload_at = min(self._run.may_reload_at, now)
        for write in self._current_writes():
            if write.partition == partition and write.offset < start:
                write.removed_at = min(write.removed_at, now)
                write.expired_at = min(write.expired_at, now)
        self._announce_removal()

    async def expire_backlog(self):
        """Delete records that a table has fetched, but perhaps not yet applied."""
        for _ in range(3):
            await self.write_burst()
        await asyncio.sleep(self._random.uniform(1, 5) * self._world.network.latency)
        await self.delete_records()

    def _announce_removal(self):
        for callback in list(self.on_removal):
            callback()

    async def hide_tombstone(self):
        """Once per run, fail all fetches until compaction has removed a new tombstone of every other key."""
        if self._has_hidden_tombstone:
            return
        self._has_hidden_tombstone = True
        await self.end_transaction()
        # A table can miss a tombstone only if it has loaded the key.
        self._append([(key, next(self._values)) for key in KEYS[::2]])
        await asyncio.sleep(LOAD_SECONDS)
        world = self._world
        error = InjectedError(codes.KAFKA_STORAGE_ERROR)
        # Without offset lookups, a table does not know that it is behind.
        apis = self._random.choice([("fetch",), ("fetch", "offset"), ("fetch", "offset")])
        with registered(world.cluster.error_sources, lambda call: error if call.api in apis else None):
            with world.history.during(FAULT, "failing_fetches"):
                world.history.log("fault", "fetches fail")
                # A fetch that is already waiting would still return the tombstone.
                await asyncio.sleep(SHORT_WAIT_MS / 1000)
                self._append([(key, None) for key in KEYS[::2]])
                await self.compact()
                await asyncio.sleep(TOMBSTONE_SECONDS + 0.01)
                await self.compact()
                world.history.log("fault", "over: fetches fail")
                self._announce_removal()

    async def recreate(self):
        world = self._world
        random = self._random
        self._decide(ABORTED)
        latest = {each.key: each.value for each in self._run.writes if each.key in KEYS}
        with world.history.during(FAULT, "recreated_topic"):
            world.history.log("fault", f"{TOPIC} is deleted")
            world.cluster.delete_topic(TOPIC)
            if random.random() < 0.3:
                await world.sleep(random.uniform(0, 1))
            world.history.log("fault", f"{TOPIC} is recreated")
            world.cluster.create_topic(TOPIC)
            self._fill({key: value for key, value in latest.items() if value and random.random() < 0.3})
        self._announce_removal()
