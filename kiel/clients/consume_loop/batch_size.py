"""How many records a loop without ``batch=True`` takes at a time."""

if False:  # Python 2.7 has no typing module.
    from kiel.clients.consume_loop.loop_batch import LoopBatch  # noqa: F401

# Each batch costs several event-loop iterations, which are slow in a busy application.
TARGET_SECONDS = 0.5
SHORT_SECONDS = 0.1

# The rest of a batch is given back after this long, which limits what a crash repeats.
MAX_SECONDS = 1.0

MAX_RECORDS = 1000
MAX_GROWTH = 4

# The assumed speed until the handler's first success, which matters if an override omits the first records
INITIAL_PER_SECOND = 50.0


class BatchSize(object):
    """Counts the records that kiel delivers, including those that an override omits."""

    def __init__(self):
        # type: () -> None
        self.max_records = MAX_RECORDS
        self._allowed = 1
        self._per_second = INITIAL_PER_SECOND
        self._can_end_early = False

    def limit(self, seconds):
        # type: (float) -> int
        """Return the size of a batch that should end within `seconds`."""
        fitting = int(self._per_second * max(SHORT_SECONDS, min(seconds, TARGET_SECONDS)))
        return max(1, min(fitting, self._allowed, self.max_records))

    def finished(self, batch, seconds):
        # type: (LoopBatch, float) -> None
        delivered = batch.records_before(batch.handled)
        self._allowed = max(self._allowed, MAX_GROWTH * delivered)
        if batch.handled:
            self._can_end_early = batch.is_divisible
        # A batch that cannot end early must fit even if the override omits none of it.
        count = delivered if self._can_end_early else batch.handled
        if count:
            self._per_second = count / max(seconds, 1e-6)

    def failed(self):
        # type: () -> None
        """The rest of a failed batch is deserialized again, so frequent failures call for smaller batches."""
        self._allowed = max(1, min(self._allowed, self.max_records) // 2)
