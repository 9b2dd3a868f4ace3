"""A member reports every record that it has skipped in a range, because the command prints only those."""

import pytest

from kiel.coordination.skips.range_grant import RangeGrant
from kiel.coordination.skips.range_messages import CONTINUE, REQUEST, STOP, Message


@pytest.mark.parametrize("last_step", [CONTINUE, STOP])
def test_skips_are_reported_after_the_partition_was_revoked(last_step):
    request = Message(REQUEST, "command", 0, 9)
    grant = RangeGrant(request, "KeyError", ("t", 0), now=0)
    report = grant.receive(request, is_owner=True, position=0, now=0)
    grant.add_skipped(1)
    report = grant.receive(report.answer(CONTINUE), is_owner=True, position=2, now=1)
    assert report.skipped == (range(1, 2),)
    grant.add_skipped(3)
    grant.add_skipped(5)

    # Without the partition, the member does not reply, so each poll reads the same acknowledgement.
    for now in 2, 3:
        assert grant.receive(report.answer(CONTINUE), is_owner=False, position=-1, now=now) is None

    # The partition returns, or the command ends.
    report = grant.receive(report.answer(last_step), is_owner=last_step == CONTINUE, position=6, now=4)
    assert report.skipped == (range(3, 4), range(5, 6))
