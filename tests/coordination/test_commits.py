"""What is to be committed: when, how often, and of which partitions."""
import pytest

from kiel.coordination.offsets.commits import PENDING, Commits
from kiel.protocol import errors

A, B = ("t", 0), ("t", 1)
PASSING, REFUSED, UNHEARD_OF = errors.exception(14), errors.exception(29), errors.exception(3)


def commits(*held):
    made = Commits(interval=5, backoff=lambda failures: 1 + failures)
    made.hold(held)
    return made


def test_nothing_is_due_until_there_is_something_to_commit():
    kept = commits(A)
    assert kept.pause(0) is None
    kept.acknowledge(A, 3)
    assert kept.pause(0) == 0 and kept.uncommitted([PENDING]) == {A: 3}


def test_what_is_not_held_is_not_committed():
    kept = commits(A)
    kept.acknowledge(B, 3)
    assert kept.uncommitted([PENDING]) == {} and not kept.holds(B)


def test_what_is_committed_already_is_not_committed_again():
    kept = commits(A)
    kept.acknowledge(A, 3)
    sent, tenures = kept.take(0)
    assert sent == {A: 3}
    assert kept.settle(0, sent, tenures, {A: None}) == {}
    kept.acknowledge(A, 3)
    assert kept.uncommitted([PENDING]) == {}
    kept.acknowledge(A, 2)
    assert kept.uncommitted([PENDING]) == {A: 2}


def test_the_next_commit_waits_for_the_interval():
    kept = commits(A)
    kept.acknowledge(A, 3)
    kept.settle(10, *kept.take(10) + ({A: None},))
    kept.acknowledge(A, 4)
    assert kept.pause(11) == 4 and kept.pause(15) == 0 and kept.pause(99) == 0


def test_revocation_without_offsets_does_not_delay_the_first_commit():
    kept = commits(A)
    assert kept.take(10, is_last=True) == ({}, {})
    kept.acknowledge(A, 3)
    assert kept.pause(11) == 0


def test_what_passes_is_sent_again_after_a_back_off_that_grows():
    kept = commits(A)
    kept.acknowledge(A, 3)
    for now, pause in [(0, 1), (100, 2), (200, 3), (300, 4), (400, 5), (500, 6), (600, 7)]:
        sent, tenures = kept.take(now)
        assert sent == {A: 3}
        assert kept.settle(now, sent, tenures, {A: PASSING}) == {}
        assert kept.uncommitted([PENDING]) == {A: 3} and kept.pause(now) == pause
    kept.settle(700, *kept.take(700) + ({A: None},))
    kept.acknowledge(A, 4)
    kept.settle(800, *kept.take(800) + ({A: PASSING},))
    assert kept.pause(800) == 1


def test_what_was_acknowledged_meanwhile_counts_and_not_what_failed():
    kept = commits(A)
    kept.acknowledge(A, 3)
    sent, tenures = kept.take(0)
    kept.acknowledge(A, 7)
    kept.settle(0, sent, tenures, {A: PASSING})
    assert kept.uncommitted([PENDING]) == {A: 7}


def test_what_is_refused_is_told_once_and_goes_with_the_next_commit():
    kept = commits(A, B)
    kept.acknowledge(A, 3)
    assert kept.settle(0, *kept.take(0) + ({A: REFUSED},)) == {A: REFUSED}
    assert kept.uncommitted([PENDING]) == {} and kept.pause(99) is None
    kept.acknowledge(B, 1)
    sent, tenures = kept.take(99)
    assert sent == {A: 3, B: 1}
    assert kept.settle(99, sent, tenures, {A: REFUSED, B: None}) == {}
    kept.acknowledge(A, 4)
    assert kept.settle(199, *kept.take(199) + ({A: None},)) == {}
    kept.acknowledge(A, 5)
    assert kept.settle(299, *kept.take(299) + ({A: REFUSED},)) == {A: REFUSED}


@pytest.mark.parametrize("error", [None, PASSING, REFUSED])
@pytest.mark.parametrize("got_back", [False, True])
def test_what_was_dropped_meanwhile_does_not_come_back(error, got_back):
    """Another member may have committed more by now."""
    kept = commits(A)
    kept.acknowledge(A, 3)
    sent, tenures = kept.take(0)
    kept.drop([A])
    if got_back:
        kept.hold([A])
    assert kept.settle(0, sent, tenures, {A: error}) == {}
    assert kept.uncommitted() == {}
    assert not kept.stands(A, tenures)
    kept.acknowledge(A, 3)
    assert kept.uncommitted([PENDING]) == ({A: 3} if got_back else {})


def test_what_is_pending_or_refused_is_dropped_too():
    kept = commits(A, B)
    kept.acknowledge(A, 3)
    kept.settle(0, *kept.take(0) + ({A: REFUSED},))
    kept.acknowledge(B, 1)
    kept.drop([A, B])
    assert kept.take(9) == ({}, {})


def test_holding_more_changes_nothing_about_what_is_held():
    kept = commits(A)
    tenures = kept.tenures([A, B])
    assert set(tenures) == {A}
    kept.hold([B])
    assert kept.stands(A, tenures) and not kept.stands(B, tenures)
    kept.hold_anew([A])
    assert kept.holds(A) and not kept.stands(A, tenures)


def test_what_was_committed_otherwise_is_not_committed_again():
    kept = commits(A, B)
    kept.acknowledge(A, 3)
    kept.acknowledge(B, 4)
    kept.confirm({A: 3, B: 2}, kept.number())
    assert kept.uncommitted([PENDING]) == {B: 4}
    kept.acknowledge(A, 3)
    assert kept.uncommitted([PENDING]) == {B: 4}


def test_what_the_broker_has_not_heard_of_keeps_no_other_waiting():
    kept = Commits(interval=1, backoff=lambda failures: 10 * (1 + failures))
    kept.hold([A, B])
    kept.acknowledge(A, 3)
    assert kept.settle(0, *kept.take(0) + ({A: UNHEARD_OF},)) == {}
    assert kept.uncommitted([PENDING]) == {} and kept.pause(0) == 10
    assert kept.is_left(A) and kept.uncommitted() == {A: 3}
    # What comes meanwhile is taken along when it is time.
    kept.acknowledge(A, 4)
    kept.acknowledge(B, 1)
    assert kept.pause(0) == 1
    sent, tenures = kept.take(1)
    assert sent == {B: 1}
    kept.settle(1, sent, tenures, {B: None})
    assert kept.pause(1) == 9
    sent, tenures = kept.take(10)
    assert sent == {A: 4}
    kept.acknowledge(A, 5)
    kept.settle(10, sent, tenures, {A: UNHEARD_OF})
    assert kept.pause(10) == 20
    # Before it is given up there is no other time.
    assert kept.take(11, is_last=True)[0] == {A: 5}


def test_what_the_broker_has_not_heard_of_is_dropped_with_its_place():
    kept = commits(A)
    kept.acknowledge(A, 3)
    kept.settle(0, *kept.take(0) + ({A: UNHEARD_OF},))
    kept.hold_anew([A])
    assert not kept.is_left(A) and kept.pause(99) is None


def test_offset_in_flight_counts_as_left():
    kept = commits(A, B)
    kept.acknowledge(A, 3)
    kept.acknowledge(B, 3)
    sent, tenures = kept.take(0)
    kept.drop([B])
    assert kept.is_left(A) and not kept.is_left(B)
    kept.settle(0, sent, tenures, {A: None, B: None})
    assert not kept.is_left(A)


def test_newer_manual_commit_is_not_forgotten_when_an_older_one_settles():
    kept = commits(A)
    kept.acknowledge(A, 3)
    sent, tenures = kept.take(0)
    kept.confirm({A: 5}, kept.number())
    kept.settle(0, sent, tenures, {A: None})
    kept.acknowledge(A, 3)
    assert kept.uncommitted([PENDING]) == {A: 3}


def test_refused_offset_does_not_undo_a_later_explicit_commit():
    kept = commits(A, B)
    kept.acknowledge(A, 13)
    sent, tenures = kept.take(0)
    kept.settle(0, sent, tenures, {A: REFUSED})
    kept.confirm({A: 15}, kept.number())
    kept.acknowledge(A, 15)
    kept.acknowledge(B, 1)
    assert kept.take(10)[0] == {B: 1}


def test_transaction_ends_the_failure_of_earlier_commits():
    kept = commits(A, B)
    kept.note_outcome(7, kept.tenures([A, B]), {A: REFUSED, B: REFUSED})
    kept.confirm({A: 5}, kept.number())
    assert kept.failing() == {B: (7, REFUSED)}


@pytest.mark.parametrize("got_back", [False, True])
def test_refusal_from_an_earlier_tenure_is_no_failure(got_back):
    kept = commits(A, B)
    tenures = kept.tenures([A, B])
    kept.drop([A])
    if got_back:
        kept.hold([A])
    kept.note_outcome(7, tenures, {A: REFUSED, B: REFUSED})
    assert kept.failing() == {B: (7, REFUSED)}


def test_transaction_that_ends_after_a_revocation_does_not_affect_the_next_tenure():
    kept = commits(A)
    kept.drop([A])
    kept.confirm({A: 5}, kept.number())
    kept.hold([A])
    kept.acknowledge(A, 5)
    assert kept.uncommitted() == {A: 5}
