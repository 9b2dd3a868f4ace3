"""A topic or partition counts as deleted only if it stays missing from the metadata."""

from kiel.cluster.deletion_tracker import DELETED_AFTER_SECONDS, DeletionTracker
from kiel.runtime import clock


def test_topic_is_deleted_only_after_grace_period_and_newer_response(monkeypatch):
    tracker = DeletionTracker()
    now = 100.0

    def deleted_after(seconds, missing, responses):
        monkeypatch.setattr(clock, "now", lambda: now + seconds)
        return tracker.lasting(missing, responses)

    assert deleted_after(0, ["t", "u"], 1) == set()
    assert deleted_after(DELETED_AFTER_SECONDS / 2, ["t", "u"], 2) == set()
    assert deleted_after(DELETED_AFTER_SECONDS, ["t", "u"], 2) == {"t", "u"}
    # A topic that reappeared restarts its timer. Elapsed time proves nothing without a newer metadata response.
    assert deleted_after(DELETED_AFTER_SECONDS, ["t"], 3) == {"t"}
    assert deleted_after(10 * DELETED_AFTER_SECONDS, ["t", "u"], 3) == {"t"}
    assert deleted_after(20 * DELETED_AFTER_SECONDS, ["u"], 3) == set()
    assert deleted_after(20 * DELETED_AFTER_SECONDS, ["u"], 4) == {"u"}
