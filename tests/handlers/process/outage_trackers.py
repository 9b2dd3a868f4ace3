"""Creates a RecordTracker with a circuit breaker."""

from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.circuit_breaker import CircuitBreaker
from kiel.handlers.tracker.record_tracker import RecordTracker
from tests.support.record_trackers import TP

THRESHOLD = 5


def new_tracker(count, max_attempts=3, concurrency=100, text="", wall_time=0.0):
    """Return a tracker with `count` records without keys. Every backoff takes one second."""
    breaker = CircuitBreaker(lambda _: 1.0, THRESHOLD)
    schedule = BackoffScheduler(lambda _: 1.0, breaker, to_wall_time=lambda now: wall_time + now)
    tracker = RecordTracker(concurrency, max_attempts, schedule)
    tracker.begin(TP, 0, text, count)
    tracker.confirm(TP, tracker.commits()[TP])
    for offset in range(count):
        tracker.add(TP, offset, None, b"")
    return tracker
