"""Appends input for consumers without a client: plain, compressed and transactional batches, in bursts."""

from kiel import compression
from kiel.testing.state import batch_format

BURSTS = 25
# Clients get lower producer ids.
PRODUCER_IDS = (9000, 9001)


class LogFeed:
    def __init__(self, world):
        self._world = world
        self._state = world.cluster.state
        self._random = world.random("feed")
        self._codec = compression.number(self._random.choice([None, None, "gzip", "snappy"]))
        # The simulated truncation does not restore the state of transactions.
        self._has_transactions = self._random.random() < 0.4 and "unclean_election" not in world.settings.faults
        self._open = set()

    async def run(self):
        """The last records follow the faults, in every partition."""
        world = self._world
        random = self._random
        tps = world.cluster.partitions()
        while not world.have_faults_ended:
            for _ in range(random.choice([1, 1, 2, 5])):
                self._write(random.choice(tps))
            await world.sleep(random.expovariate(BURSTS / world.faults_end_at))
        for tp, producer_id in sorted(self._open):
            self._end_transaction(tp, producer_id)
        for tp in tps:
            self._append(tp)

    def _write(self, tp):
        producer_id = self._random.choice((-1, *PRODUCER_IDS)) if self._has_transactions else -1
        if (tp, producer_id) not in self._open or self._random.random() < 0.5:
            self._append(tp, producer_id)
        if producer_id >= 0 and self._random.random() < 0.7:
            self._end_transaction(tp, producer_id)

    def _append(self, tp, producer_id=-1):
        self._world.cluster.feed(*tp, self._random.choice([1, 1, 2, 3, 8]), self._codec, producer_id)
        if producer_id >= 0:
            self._open.add((tp, producer_id))

    def _end_transaction(self, tp, producer_id):
        self._open.discard((tp, producer_id))
        is_committed = self._random.random() < 0.6
        offset = self._state.write(
            *tp, batch_format.marker(producer_id, 0, is_committed, self._state.timers.timestamp())
        )
        self._world.history.log("feed", f"{'commit' if is_committed else 'abort'} at {tp[0]}[{tp[1]}] offset {offset}")
