"""How many records a loop without ``batch=True`` takes at a time."""

# Each batch costs several event-loop iterations, which are slow in a busy application.
TARGET_SECONDS = 0.5
SHORT_SECONDS = 0.1

# The rest of a batch is given back after this long, which limits what a crash repeats.
MAX_SECONDS = 1.0

MAX_RECORDS = 1000
MAX_GROWTH = 4


class BatchSize:
    """Counts the records that kiel delivers, including those that an override omits."""

    def __init__(self) -> None:
        self.max_records = MAX_RECORDS
        self._allowed = 1
        self._per_second = 0.0

    def limit(self, seconds: float) -> int:
        """Return the size of a batch that should end within `seconds`."""
        fitting = int(self._per_second * max(SHORT_SECONDS, min(seconds, TARGET_SECONDS)))
        return max(1, min(fitting, self._allowed, self.max_records))

    def finished(self, delivered: int, handled: int, seconds: float) -> None:
        self._allowed = max(self._allowed, MAX_GROWTH * delivered)
        if handled:
            # A filtered batch cannot end early, so it must fit even if the override omits almost none of it.
            self._per_second = handled / max(seconds, 1e-6)

    def failed(self) -> None:
        """The rest of a failed batch is deserialized again, so frequent failures call for smaller batches."""
        self._allowed = max(1, min(self._allowed, self.max_records) // 2)
