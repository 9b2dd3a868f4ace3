"""Appends input for consumers without a client: plain, compressed and transactional batches, in bursts."""

import asyncio

from kiel import compression
from kiel.testing.state import batch_format
from tests.simulation.workloads.poll_loops import replaces_records

BURSTS = 25
# More than an iterator deserializes ahead
LARGE_BATCH = 90
# Clients get lower producer ids.
PRODUCER_IDS = (9000, 9001)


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
        self._open = set()

    async def run(self):
        """The last records follow the faults, in every partition."""
        world = self._world
        random = self._random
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
                self._world.history.invalid_records.add(record.id)
        if producer_id >= 0:
            self._open.add((tp, producer_id))

    def _end_transaction(self, tp, producer_id):
        self._open.discard((tp, producer_id))
        is_committed = self._random.random() < 0.6
        offset = self._state.write(
            *tp, batch_format.marker(producer_id, 0, is_committed, self._state.timers.timestamp())
        )
        self._world.history.log("feed", f"{'commit' if is_committed else 'abort'} at {tp[0]}[{tp[1]}] offset {offset}")
