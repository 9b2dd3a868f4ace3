"""Appends input for consumers without a client: plain, compressed and transactional batches, in bursts."""

import asyncio
import functools

from kiel import compression
from kiel.testing.state import batch_format
from tests.simulation import situations
from tests.simulation.faults.scope import registered
from tests.simulation.workloads.poll_loops import replaces_records

BURSTS = 25
# More than an iterator deserializes ahead
LARGE_BATCH = 90
# Clients get lower producer ids.
PRODUCER_IDS = (9000, 9001)
# A batch begins with its offset and its length.
BATCH_PREFIX_BYTES = 12

CUT_FETCH = situations.declare("a fetch response ended inside a batch")


class LogFeed:
    def __init__(self, world, has_invalid_records=False):
        self._world = world
        self._state = world.cluster.state
        self._random = world.random("feed")
        self._codec = compression.number(self._random.choice([None, None, None, "gzip", "snappy", "lz4"]))
        self._has_invalid_records = has_invalid_records
        self._has_large_batch = self._random.random() < 0.15
        # The simulated truncation does not restore the state of transactions.
        self._has_transactions = self._random.random() < 0.4 and not replaces_records(world)
        self._has_transactions &= world.settings.has_record_batches
        self._open = set()

    async def run(self):
        """The last records follow the faults, in every partition."""
        world = self._world
        random = self._random
        cut_share = random.choice([0, 0.3])
        with registered(world.cluster.on_response, functools.partial(self._cut_fetch, cut_share)):
            while not world.have_faults_ended:
                tps = world.cluster.partitions()
                tps = random.choice([tps, [random.choice(tps)]])
                for _ in range(random.choice([1, 1, 2, 5])):
                    self._write(random.choice(tps))
                await world.sleep(random.expovariate(BURSTS / world.faults_end_at))
        for tp, producer_id in sorted(self._open):
            self._end_transaction(tp, producer_id)
        # Each fault has then undone itself.
        await asyncio.sleep(0.001)
        for tp in world.cluster.partitions():
            self._append(tp)

    def _cut_fetch(self, share, channel, call, response):
        """A broker ends a partition's records at any byte, but keeps the first batch of a response whole (KIP-74)."""
        found = [each for topic in response.responses for each in topic.partitions] if call.api == "fetch" else ()
        for index, each in enumerate(each for each in found if each.records):
            least = 1 if index else BATCH_PREFIX_BYTES + int.from_bytes(each.records[8:BATCH_PREFIX_BYTES], "big")
            if least < len(each.records) and self._random.random() < share:
                each.records = each.records[: self._random.randrange(least, len(each.records))]
                self._world.history.reach(CUT_FETCH)

    def _write(self, tp):
        producer_id = self._random.choice((-1, *PRODUCER_IDS)) if self._has_transactions else -1
        if (tp, producer_id) not in self._open or self._random.random() < 0.5:
            self._append(tp, producer_id)
        if producer_id >= 0 and self._random.random() < 0.7:
            self._end_transaction(tp, producer_id)

    def _append(self, tp, producer_id=-1):
        count = self._random.choice([1, 1, 2, 3, 8])
        if self._has_large_batch and self._random.random() < 0.1:
            self._has_large_batch = False
            count = LARGE_BATCH
        for record in self._world.cluster.feed(*tp, count, self._codec, producer_id, has_keys=True):
            if self._has_invalid_records and not self._world.have_faults_ended and self._random.random() < 0.12:
                self._make_undecodable(record.id)
        if producer_id >= 0:
            self._open.add((tp, producer_id))

    def _make_undecodable(self, record_id):
        """Under "hold", the partition waits until a deploy fixes the deserializer."""
        world = self._world
        if world.settings.consumer["on_error"] == "hold":
            seconds = self._random.choice([0.3, 2, 10])
            world.history.undecodable_until[record_id] = min(world.now() + seconds, world.faults_end_at)
        else:
            world.history.invalid_records.add(record_id)

    def _end_transaction(self, tp, producer_id):
        self._open.discard((tp, producer_id))
        is_committed = self._random.random() < 0.6
        offset = self._state.write(
            *tp, batch_format.marker(producer_id, 0, is_committed, self._state.timers.timestamp())
        )
        self._world.history.log("feed", f"{'commit' if is_committed else 'abort'} at {tp[0]}[{tp[1]}] offset {offset}")
