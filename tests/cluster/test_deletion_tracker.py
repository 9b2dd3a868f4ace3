"""What is missing in metadata is gone only if it stays so."""

from kiel import clock
from kiel.cluster.deletion_tracker import GONE_SECONDS, DeletionTracker


def test_what_is_gone_was_missing_for_a_while_and_in_a_later_answer_too(monkeypatch):
    absences = DeletionTracker()
    now = 100.0

    def lasting(seconds, missing, answers):
        monkeypatch.setattr(clock, "now", lambda: now + seconds)
        return absences.lasting(missing, answers)

    assert lasting(0, ["t", "u"], 1) == set()
    assert lasting(GONE_SECONDS / 2, ["t", "u"], 2) == set()
    assert lasting(GONE_SECONDS, ["t", "u"], 2) == {"t", "u"}
    # What was there in between begins anew, and an old answer proves nothing however old it is.
    assert lasting(GONE_SECONDS, ["t"], 3) == {"t"}
    assert lasting(10 * GONE_SECONDS, ["t", "u"], 3) == {"t"}
    assert lasting(20 * GONE_SECONDS, ["u"], 3) == set()
    assert lasting(20 * GONE_SECONDS, ["u"], 4) == {"u"}
