"""Rate limiting of the consumer group errors that are raised to the application."""

from kiel.coordination.error_pacing import ErrorPacing
from kiel.exc import AllocationError
from kiel.protocol import errors

INVALID_GROUP, FENCED = [
    errors.exception(errors.named(name).code) for name in ("INVALID_GROUP_ID", "FENCED_INSTANCE_ID")
]


def test_no_error_is_due_initially():
    pacing = ErrorPacing()
    assert not pacing.is_due(0) and pacing.take(0) is None and pacing.pause(0) == 0


def test_first_error_is_reported_immediately_and_once():
    pacing = ErrorPacing()
    assert pacing.put(INVALID_GROUP) and pacing.is_due(5) and pacing.pause(5) == 0
    assert pacing.take(5) is INVALID_GROUP
    assert pacing.take(5) is None


def test_repeated_error_type_is_delayed_for_one_second():
    pacing = ErrorPacing()
    pacing.put(AllocationError("a"))
    pacing.take(5)
    newest = AllocationError("c")
    # Only the first put() returns True, so a waiting call is woken once.
    assert [pacing.put(AllocationError("b")), pacing.put(newest)] == [True, False]
    assert pacing.take(5.5) is None and pacing.pause(5.5) == 0.5
    assert pacing.take(6) is newest


def test_different_error_is_reported_immediately():
    pacing = ErrorPacing()
    pacing.put(INVALID_GROUP)
    pacing.take(5)
    pacing.put(INVALID_GROUP)
    assert pacing.put(FENCED) and pacing.take(5.1) is FENCED
    assert pacing.take(9) is None
