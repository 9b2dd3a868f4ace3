"""The errors of a consumer's deleted topics. Each is raised once, by the topic's next call."""

from collections.abc import Callable

from kiel.runtime import clock

# An error is dropped if no call requests its topic within this time.
ERROR_SECONDS = 300.0


class DeletedTopics:
    """``errors`` is {topic: (error, time)}. The ``listeners`` get (topic, error) once no broker knows a topic."""

    def __init__(self) -> None:
        self.errors: dict[str, tuple[Exception, float]] = {}
        self.listeners: list[Callable[[str, Exception], None]] = []

    def add(self, topic: str, error: Exception) -> None:
        self.errors[topic] = error, clock.now()
        for listener in self.listeners:
            listener(topic, error)

    def pop_error(self, topic: str) -> Exception | None:
        """Remove and return the topic's pending error, or None."""
        if not self.errors:
            return None
        latest = clock.now() - ERROR_SECONDS
        self.errors = {other: each for other, each in self.errors.items() if each[1] > latest}
        error, _ = self.errors.pop(topic, (None, None))
        return error
