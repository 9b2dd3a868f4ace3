"""A SingleConsumer reads every topic, partly in bounded loops, and its successor resumes at the offsets it saved."""

import functools

import kiel
from tests.simulation import consumer_events as events
from tests.simulation.workloads import groups
from tests.simulation.workloads.group_members import has_caught_up
from tests.simulation.workloads.log_feed import LogFeed
from tests.simulation.workloads.poll_loops import Habits, PollLoops


async def run(world):
    habits = Habits.choose(world)
    world.history.log("workload", str(habits))
    store = {}

    async def main(name, finished, process):
        if not finished.is_set():
            await Reader(process, habits, store).main(finished)

    await groups.run_members(world, LogFeed(world).run(), main, functools.partial(has_caught_up, world), counts=[1])


class Reader(PollLoops):
    """`store` is {(topic, partition): offset}."""

    def __init__(self, process, habits, store):
        super().__init__(process, habits)
        self._store = store

    async def main(self, finished):
        settings = self.world.settings
        self.consumer = await self.process.connect(
            kiel.SingleConsumer,
            deserializer=self.deserialize,
            isolation_level="read_committed",
            max_wait_time=self.random.choice([300, 2000]),
            max_bytes=settings.consumer["max_bytes"],
            prefetch_bytes=settings.consumer["max_bytes"] * self.random.choice([2, 100, 100]),
        )
        for tp in self.world.cluster.partitions():
            self.note(events.STARTED, tp)
            if tp in self._store:
                self.consumer.seek(*tp, self._store[tp])
        await self.run(list(settings.topics), finished)

    def records(self, topic, **until):
        return self.consumer.records(topic, start=self.consumer.BEGINNING, **until)

    def consume(self, topic, max_records):
        return self.consumer.consume_records(topic, start=self.consumer.BEGINNING, max_records=max_records)

    async def poll(self, topic):
        if self.is_unlucky(0.5):
            # A backlog builds up, so that the bound falls inside the prefetched records.
            await self.world.sleep(self.random.expovariate(3))
            if not self.consumer.closing:
                await self._read_until(topic)
        else:
            await super().poll(topic)

    async def _read_until(self, topic):
        state = self.world.cluster.state
        since = self.world.now()
        ends = {partition: state.log(topic, partition).last_stable_offset for partition in state.topics[topic]}
        # A loop waits for an offset that it was given, even if log truncation has removed it.
        is_explicit = self.random.random() < 0.7 and "unclean_election" not in self.world.settings.faults
        if is_explicit:
            positions = self.consumer.offsets[topic]
            ends = {each: self.random.randint(min(positions.get(each, 0), end), end) for each, end in ends.items()}
        for partition, end in ends.items() if is_explicit else ():
            self.note(events.BOUNDED, (topic, partition), end)
        try:
            if await self.iterate(topic, self.records(topic, until=ends if is_explicit else self.consumer.END)):
                for partition, end in ends.items():
                    self.note(events.REACHED, (topic, partition), end, since=since)
        finally:
            for partition in ends if is_explicit else ():
                self.note(events.BOUNDED, (topic, partition))

    async def finish_batch(self, topic, handled):
        # Saved offsets have no leader epochs, so they cannot reveal log truncation.
        if self.random.random() < 0.3 and "unclean_election" not in self.world.settings.faults:
            self.note_acknowledged(topic)
            self.consumer.acknowledge(topic)
            saved = self.random.choice([self.consumer.offsets, self.consumer.acknowledged])
            for partition, offset in saved[topic].items() if topic in saved and not self.process.has_crashed else ():
                self._store[topic, partition] = offset
                self.note(events.SAVED, (topic, partition), offset)
