"""Creates a RecordTracker and confirms its commits."""

from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.record_tracker import RecordTracker

TP = ("orders", 0)


def new_tracker(offset=0, text="", end=1000, concurrency=10, max_attempts=3):
    """Return a RecordTracker with one partition whose initial commit is confirmed."""
    tracker = RecordTracker(concurrency, max_attempts, BackoffScheduler(lambda attempts: float(attempts)))
    tracker.begin(TP, offset, text, end)
    confirm_commits(tracker)
    return tracker


def confirm_commits(tracker):
    """Confirm all pending commits. Return the Commit for TP, or None."""
    commits = tracker.commits()
    for tp, commit in commits.items():
        tracker.confirm(tp, commit)
    return commits.get(TP)
