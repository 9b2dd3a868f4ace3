"""A SingleConsumer reads every topic, partly in bounded loops, and its successor resumes at the offsets it saved."""

import asyncio
import datetime
import functools

import kiel
from tests.simulation import consumer_events as events
from tests.simulation import situations
from tests.simulation.determinism import WALL_CLOCK_START
from tests.simulation.faults.consuming import MAX_PARTITIONS
from tests.simulation.history import DISCOVERED, FAULT
from tests.simulation.offset_resets import OffsetResets
from tests.simulation.workloads import groups
from tests.simulation.workloads.group_members import has_caught_up
from tests.simulation.workloads.log_feed import LogFeed
from tests.simulation.workloads.poll_loops import Habits, PollLoops, choose_consumer_settings, replaces_records

EXTRA_FAULTS = ("retention", "added_partition", "added_partition", "recreated_input", "describe_denied") * 2
EXTRA_FAULTS += ("read_errors", "damaged_fetches") * 2 + ("freeze",)
BEGINNING = kiel.SingleConsumer.BEGINNING
END = kiel.SingleConsumer.END

REALLOCATED = situations.declare("an override of allocation dropped a partition")


async def run(world):
    random = world.random("single")
    choose_consumer_settings(world, ["earliest", "earliest", "latest", "none"])
    habits = Habits.choose(world)
    timestamp = int(1000 * (WALL_CLOCK_START + random.uniform(0, 1)))
    start = BEGINNING if replaces_records(world) else random.choice([BEGINNING, BEGINNING, END, END, END, timestamp])
    reader_class = AllocatingReader if random.random() < 0.3 and not replaces_records(world) else Reader
    world.history.starts_at_beginning = start == BEGINNING
    world.history.log("workload", f"{reader_class.__name__} with start={start}; {habits}")
    resets = OffsetResets(world)
    store = {}

    async def main(name, finished, process):
        if not finished.is_set():
            await reader_class(process, habits, store, start, resets).main(finished)

    with resets.observing():
        feeding = LogFeed(world, habits.has_invalid_records).run()
        await groups.run_members(world, feeding, main, functools.partial(has_caught_up, world), counts=[1])


class Reader(PollLoops):
    """`store` is {(topic, partition): offset}. Other partitions begin at `start`, which may be a timestamp."""

    def __init__(self, process, habits, store, start, resets):
        super().__init__(process, habits)
        self._store = store
        self._timestamp = start
        self._start = start if start < 0 else datetime.datetime.fromtimestamp(start / 1000, datetime.UTC)
        self._resets = resets
        self._discovered = set()

    async def main(self, finished):
        self.consumer = await self._connect(kiel.SingleConsumer)
        for topic in self.world.settings.topics:
            for partition in range(MAX_PARTITIONS):
                self._note_start((topic, partition))
                if (topic, partition) in self._store:
                    self.consumer.seek(topic, partition, self._store[topic, partition])
        await self.run(list(self.world.settings.topics), finished)

    def _connect(self, kind):
        chosen = self.world.settings.consumer
        names = "auto_offset_reset", "isolation_level", "max_wait_time", "min_bytes", "max_bytes", "fetch_interval_ms"
        settings = {name: chosen[name] for name in names}
        settings["out_of_range_reset"] = chosen.get("out_of_range_reset")
        return self.process.connect(kind, **groups.without_defaults({**settings, **self.reading_settings()}))

    def _note_start(self, tp):
        self.note(events.STARTED, tp)
        if tp not in self._store:
            self._resets.expect_start(self.process, tp, self._timestamp)

    def records(self, topic, **until):
        return self.consumer.records(topic, start=self._start, **until)

    def consume(self, method, topic, **options):
        return method(topic, start=self._start, **options)

    async def poll(self, topic):
        # ``offsets`` also has the seeks that precede the topic's first metadata.
        is_assigned = any(tp[0] == topic for tp in self._seekable())
        has_started = is_assigned and self.consumer.offsets[topic] and not self.consumer.starting_partitions
        if has_started and topic not in self._discovered:
            self._discovered.add(topic)
            self.world.history.mark(DISCOVERED, (self.process.name, topic))
        if self._may_read_until() and self.is_unlucky(0.5):
            # A backlog builds up, so that the bound falls inside the prefetched records.
            await self.world.sleep(self.random.expovariate(3))
            if not self.consumer.closing and topic in self.world.cluster.state.topics:
                await self._read_until(topic)
        else:
            await super().poll(topic)

    def _may_read_until(self):
        return not self.habits.sets_bounds

    async def _read_until(self, topic):
        state = self.world.cluster.state
        since = self.world.now()
        ends = {each: state.log(topic, each).end for each in state.topics[topic]}
        # A loop waits for an offset that it was given, even if log truncation has removed it.
        is_explicit = self.random.random() < 0.7 and not replaces_records(self.world)
        if is_explicit:
            positions = self.consumer.offsets[topic]
            ends = {each: self.random.randint(min(positions.get(each, 0), end), end) for each, end in ends.items()}
        for partition, end in ends.items() if is_explicit else ():
            self.note(events.BOUNDED, (topic, partition), end)
        try:
            if await self.iterate(topic, self.records(topic, until=ends if is_explicit else self.consumer.END)):
                for partition, end in ends.items():
                    # Nothing needs to be read before the log start offset.
                    if state.has_partition(topic, partition) and end > state.log(topic, partition).start:
                        if is_explicit or not self._may_be_hidden((topic, partition), since):
                            self.note(events.REACHED, (topic, partition), end, since=since)
        except kiel.UsageError as error:
            if not any(self._may_be_hidden((topic, partition), since) for partition in ends):
                raise
            self.process.log(f"continues after {error!r}")
        finally:
            for partition in ends if is_explicit else ():
                self.note(events.BOUNDED, (topic, partition))

    def _may_be_hidden(self, tp, since):
        """Manual: "A broker whose metadata lags can hide a new partition"."""
        if not self.world.cluster.state.has_partition(*tp):
            return False
        faults = [each for each in self.world.history.conditions if each.kind == FAULT]
        lagging = [each for each in faults if each.subject in ("stale_metadata", "isolated_broker")]
        return any(since <= each.end and each.start <= self.world.cluster.created_at(*tp) for each in lagging)

    async def finish_batch(self, topic, handled):
        # Saved offsets have no leader epochs or topic ids, so they cannot reveal replaced records.
        if self.random.random() < 0.3 and not replaces_records(self.world):
            self.note_acknowledged(topic)
            self.consumer.acknowledge(topic)
            saved = self.random.choice([self.consumer.offsets, self.consumer.acknowledged])
            for partition, offset in saved[topic].items() if topic in saved and not self.process.has_crashed else ():
                self._store[topic, partition] = offset
                self.note(events.SAVED, (topic, partition), offset)


class AllocatingReader(Reader):
    """A subclass with its own ``allocation`` and ``determine_offsets``, as in docs/extending.rst."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._omitted = set()

    async def main(self, finished):
        self.consumer = await self._connect(self._consumer_class())
        reallocating = asyncio.ensure_future(self._reallocate())
        try:
            await self.run(list(self.world.settings.topics), finished)
        finally:
            reallocating.cancel()

    def _may_read_until(self):
        return False

    async def _reallocate(self):
        world = self.world
        while not world.have_faults_ended:
            await world.sleep(self.random.expovariate(0.7))
            self._omitted = {tp for tp in world.cluster.partitions() if self.is_unlucky(0.3)}
            self.process.log(f"omits {sorted(self._omitted)}")
            if self._omitted:
                world.history.reach(REALLOCATED)
            if self.random.random() < 0.4:
                self.consumer.synced_offsets.clear()

    def _consumer_class(self):
        reader = self

        class Subclass(kiel.SingleConsumer):
            @property
            def allocation(self):
                allocated = {topic: [] for topic in reader.world.settings.topics}
                for topic, partition in reader.world.cluster.partitions():
                    if (topic, partition) not in reader._omitted:
                        allocated[topic].append(partition)
                return allocated

            async def determine_offsets(self, topic, start=None):
                starting = sorted(tp for tp in self.starting_partitions if tp[0] == topic)
                for tp in starting:
                    reader._note_start(tp)
                loaded = {tp[1]: reader._store[tp] for tp in starting if tp in reader._store}
                await reader.inject_fault("determine_offsets")
                self.offsets[topic] = loaded
                # The inherited method also starts the partitions that the allocation has gained meanwhile.
                for tp in ((topic, each) for each in range(MAX_PARTITIONS)):
                    if tp not in reader._store:
                        reader._resets.expect_start(reader.process, tp, reader._timestamp)
                await super().determine_offsets(topic, start)

        return Subclass
