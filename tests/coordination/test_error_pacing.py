"""The pace at which errors of a group are told."""

from kiel.coordination.error_pacing import ErrorPacing
from kiel.exc import AllocationError
from kiel.protocol import errors

REFUSED, FENCED = [errors.exception(errors.named(name).code) for name in ("INVALID_GROUP_ID", "FENCED_INSTANCE_ID")]


def test_nothing():
    pacing = ErrorPacing()
    assert not pacing.is_due(0) and pacing.take(0) is None and pacing.pause(0) == 0


def test_the_first_is_told_at_once_and_once():
    pacing = ErrorPacing()
    assert pacing.put(REFUSED) and pacing.is_due(5) and pacing.pause(5) == 0
    assert pacing.take(5) is REFUSED
    assert pacing.take(5) is None


def test_the_same_again_waits_for_its_time():
    pacing = ErrorPacing()
    pacing.put(AllocationError("a"))
    pacing.take(5)
    newest = AllocationError("c")
    # Whoever waits for it has to be woken once.
    assert [pacing.put(AllocationError("b")), pacing.put(newest)] == [True, False]
    assert pacing.take(5.5) is None and pacing.pause(5.5) == 0.5
    assert pacing.take(6) is newest


def test_another_is_told_at_once():
    pacing = ErrorPacing()
    pacing.put(REFUSED)
    pacing.take(5)
    pacing.put(REFUSED)
    assert pacing.put(FENCED) and pacing.take(5.1) is FENCED
    assert pacing.take(9) is None
