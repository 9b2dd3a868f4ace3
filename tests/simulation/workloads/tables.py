"""Applications that keep a Table of a changing topic, wait for its writes, and restart."""

import asyncio
import contextlib
import functools
import json
import logging

import kiel
from kiel import table as table_module
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation import knobs
from tests.simulation.checks.tables import FAULT_EFFECT_SECONDS, is_caught_up
from tests.simulation.faults import moments
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.process import CallCancelled, InjectedFailure, supervise
from tests.simulation.table_history import (
    CATCH_UP,
    CONNECT,
    INCARNATION,
    TABLE_RUN,
    WAIT_FOR,
    Change,
    Reader,
    Snapshot,
    TableRun,
    Wait,
)
from tests.simulation.virtual_loop import current_process
from tests.simulation.workloads.table_topic import SHORT_WAIT_MS, TOPIC, TableTopic

TOPICS = (TOPIC,)
# A topic without ids, as before Kafka 2.8, can be recreated unnoticed.
RELEASES = ("4", "3.9")
# TableTopic recreates the topic itself, and no client produces.
EXCLUDED_FAULTS = (
    "recreated_topic",
    "replaced_cluster",
    "coordinator_move",
    "message_size_limit",
    "request_size_limit",
    "slow_replication",
    "write_denied",
)

EVENTS = 30
WAITS = 15
# A table has followed the last write this soon after the faults, without being asked to.
FOLLOW_SECONDS = 20
# In some runs, a table frees a deleted key after this long instead of 15 minutes.
SHORT_TOMBSTONE_SECONDS = 0.5


async def run(world):
    random = world.random("tables")
    # An idle table still costs CPU time, so most runs use only the end of the fault period.
    await world.sleep(max(0, world.faults_end_at - random.choice([3, 5, 5, 15])))
    table_run = TableRun()
    world.history.mark(TABLE_RUN, table_run)
    topic = TableTopic(world, table_run)
    seconds = world.faults_end_at - world.now()

    async def change_topic():
        while not world.have_faults_ended:
            await world.sleep(random.expovariate(EVENTS / seconds))
            await topic.change()
        await aiming
        await topic.finish()

    async def change_topic_in_lookups():
        """A table compares the results of several requests, and the topic may change between any two."""
        while not world.have_faults_ended:
            if await moments.aim(world, random, random.choice([("offset",), ("offset", "metadata")])):
                await topic.change(is_aimed=True)
            await world.sleep(random.expovariate(WAITS / seconds) * random.randrange(2))

    async def serve(process):
        await Application(process, table_run, topic).run(seconds / WAITS, changing)

    async def serve_late(process):
        await Application(process, table_run, topic).load(table_run.readers[-2].reads_committed)

    def note_slow_reload(record):
        for reader in table_run.readers if "loads too slowly" in record.getMessage() else ():
            if reader.name == current_process.get().name:
                reader.warned_at = world.now()
        return True

    aiming = asyncio.ensure_future(change_topic_in_lookups() if random.random() < 0.6 else asyncio.sleep(0))
    changing = asyncio.ensure_future(change_topic())
    names = [f"table{number}" for number in range(random.choice([1, 1, 1, 2]))]
    is_denied = not topic.expires_tombstones and random.random() < 0.3
    denial = InjectedError(codes.TOPIC_AUTHORIZATION_FAILED) if is_denied else None
    with contextlib.ExitStack() as stack:
        stack.enter_context(
            registered(world.cluster.error_sources, lambda call: denial if call.api == "describe_configs" else None)
        )
        stack.enter_context(registered(logging.getLogger(table_module.__name__).filters, note_slow_reload))
        stack.enter_context(knobs.lowered(world.history, world.random("knobs")))
        if topic.forgets_tombstones:
            stack.enter_context(overridden(table_module, "TOMBSTONE_SECONDS", SHORT_TOMBSTONE_SECONDS))
        await asyncio.gather(changing, *(supervise(world, name, serve) for name in names))
        await supervise(world, "latecomer", serve_late)
        if random.random() < 0.15:
            await supervise(world, "unhashable", refuse_unhashable_keys)


async def refuse_unhashable_keys(process):
    """A table must not pass for loaded while it skips every record."""
    with contextlib.suppress(kiel.ConfigurationError):
        await process.connect(kiel.Table, TOPIC, key_deserializer=list)
        process.world.history.violate("incomplete load served", f"{process.name} has skipped its keys")


class Application:
    """One process with a Table. It looks at the table in its callbacks, and before and after each wait."""

    def __init__(self, process, table_run, topic):
        self._process = process
        self._world = process.world
        self._random = process.random
        self._run = table_run
        self._topic = topic
        self._reader = Reader(process.name, self._random.random() < 0.8, self._random.random() < 0.75)
        self._callback_seconds = self._random.choice([0, 0, 0.02, 0.1])
        self._running_callbacks = 0
        self._table = None
        table_run.readers.append(self._reader)

    async def run(self, mean_pause, changing):
        start = self._world.now()
        await self._process.connect(self._create_table)
        self._reader.waits.append(Wait(CONNECT, start, self._world.now(), self._look()))
        while not (changing.done() or self._process.stopping.done()):
            seconds = self._random.expovariate(1 / mean_pause)
            is_aimed = await moments.first(self._world, self._topic.on_removal, lambda: True, seconds)
            if self._random.random() < 0.3:
                # The table may have just noticed a change, or be reloading.
                await moments.aim(self._world, self._random, ("metadata", "offset"), self._process, seconds=mean_pause)
            try:
                await self._process.call(
                    self._wait(CATCH_UP if self._random.random() < (0.7 if is_aimed else 0.3) else WAIT_FOR)
                )
            except (kiel.KielError, CallCancelled) as error:
                self._process.log_or_raise(error)
        await asyncio.shield(changing)
        await self._wait_for_foreign_records()
        await self._follow_to_the_end()
        if self._random.random() < 0.25 and not self._process.stopping.done():
            # On an idle topic, no write ends a long poll that a wait might be queued behind.
            await asyncio.sleep(FAULT_EFFECT_SECONDS)
            for _ in range(2):
                await self._wait(CATCH_UP, timeout_ms=10000)

    async def load(self, reads_committed):
        """Only load the topic, for comparison with the tables that have followed it."""
        self._reader.reads_committed = reads_committed
        self._reader.has_callback = False
        await self._process.connect(self._create_table)
        self._reader.final = Snapshot(self._world.now(), self._look())

    def _create_table(self, brokers, **settings):
        reader = self._reader
        callback = self._on_slow_change if self._callback_seconds else self._on_change
        max_wait_time = SHORT_WAIT_MS if self._topic.expires_tombstones else 4000
        self._table = kiel.Table(
            brokers,
            TOPIC,
            deserializer=self._deserialize,
            on_change=callback if reader.has_callback else None,
            isolation_level="read_committed" if reader.reads_committed else "read_uncommitted",
            max_wait_time=max_wait_time,
            fetch_interval_ms=self._world.settings.consumer["fetch_interval_ms"],
            max_bytes=self._random.choice([100, 2**20]),
            **settings,
        )
        return self._table

    def _look(self):
        """Record and return the table's contents."""
        contents = {key: self._read(key) for key in self._table if isinstance(key, str)}
        if len(contents) < len(self._table):
            with contextlib.suppress(kiel.DeserializationError):
                self._table.get("absent")
                self._world.history.violate("incomplete load served", f"{self._process.name} has an undecodable key")
        snapshots = self._reader.snapshots
        if not snapshots or snapshots[-1].contents != contents:
            self._process.log(f"sees {contents}")
            snapshots.append(Snapshot(self._world.now(), contents))
        return contents

    def _read(self, key):
        """An invalid write shows as its value, so that the checks can tell which one the table raises for."""
        try:
            return self._table[key]
        except kiel.DeserializationError as error:
            return int(error.record.value.removeprefix(b"{"))

    def _deserialize(self, value):
        """This also runs during a reload."""
        if self._table.health()["loaded"]:
            self._look()
        if self._topic.is_deserializer_down:
            raise ConnectionError("the schema registry is unavailable")
        return json.loads(value)

    def _on_change(self, key, old, new):
        self._process.log(f"on_change({key}, {old}, {new})")
        now = self._world.now()
        served = self._look().get(key) if self._table.health()["loaded"] else "not loaded"
        self._reader.changes.append(Change(now, now, key, old, new, served))

    async def _on_slow_change(self, key, old, new):
        changes = self._reader.changes
        index = len(changes)
        self._on_change(key, old, new)
        self._running_callbacks += 1
        try:
            await asyncio.sleep(self._callback_seconds)
        finally:
            self._running_callbacks -= 1
            changes[index] = changes[index]._replace(end=self._world.now())
        if self._random.random() < 0.1:
            raise InjectedFailure("on_change fails")

    async def _wait(self, name, timeout_ms=None):
        table = self._table
        timeout_ms = timeout_ms or self._random.choice([300, 2000, 2000, 10000])
        # Metadata is the only sign that the table has noticed a recreated topic before it has reloaded.
        noticed = self._topic.incarnations.get(table.client.cluster.topic_ids.get(TOPIC), 0)
        known = max(noticed, self._look().get(INCARNATION, 0))
        if name == CATCH_UP:
            wait = Wait(CATCH_UP, self._world.now(), None, None)
            call = table.catch_up
        else:
            write = self._random.choice(self._run.writes[-3:])
            wait = Wait(WAIT_FOR, self._world.now(), None, None, write, known)
            call = functools.partial(table.wait_for, kiel.RecordMetadata(TOPIC, write.partition, write.offset, 0))
        self._process.log(f"calls {wait.call}({wait.write or ''})")
        if self._random.random() < 0.1 and not self._world.have_faults_ended:
            self._process.cancel_soon(asyncio.current_task())
        try:
            await call(timeout_ms=timeout_ms)
        except kiel.DeadlineError:
            self._reader.waits.append(wait._replace(end=self._world.now()))
            raise
        self._process.log(f"{wait.call}() returns")
        self._reader.waits.append(wait._replace(end=self._world.now(), contents=self._look()))

    async def _wait_for_foreign_records(self):
        """A table cannot know when it includes a record of another topic, or one without an offset."""
        for sent in kiel.RecordMetadata("other", 0, 0, 0), kiel.RecordMetadata(TOPIC, 0, -1, 0):
            with contextlib.suppress(kiel.UsageError):
                await self._table.wait_for(sent)
                self._world.history.violate("wait_for() returned early", f"{self._process.name} for {sent}")

    async def _follow_to_the_end(self):
        """Wait without calling the table, which would refresh its metadata, unless it has new partitions to find."""
        if self._topic.has_grown:
            await self._table.catch_up(timeout_ms=1000 * FOLLOW_SECONDS)
        deadline = self._world.now() + FOLLOW_SECONDS
        previous = None
        while self._world.now() < deadline and not self._process.stopping.done():
            is_quiet = len(self._reader.changes) == previous and not self._running_callbacks
            if is_quiet and is_caught_up(self._run, self._reader, Snapshot(self._world.now(), self._look())):
                break
            previous = len(self._reader.changes)
            await asyncio.sleep(0.25)
        if not self._process.stopping.done():
            self._reader.final = Snapshot(self._world.now(), self._look())
