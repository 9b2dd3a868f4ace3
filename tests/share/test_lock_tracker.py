"""The acknowledgement ranges that a LockTracker produces."""

import collections

import pytest

from kiel.protocol.primitives import Span
from kiel.share.lock_tracker import ACCEPT, GAP, REJECT, RELEASE, RENEW, LockTracker, SharePartition
from kiel.share.record_decoder import ShareRecordDecoder
from kiel.testing.state.batch_format import at_offset
from tests.support.batches import batch

TP = SharePartition("jobs", 0, bytes(16))


@pytest.fixture
def failures():
    return []


@pytest.fixture
def unfinished():
    return []


@pytest.fixture
def locks(failures, unfinished):
    return LockTracker(
        collections.Counter(),
        lambda: None,
        lambda tp, count, reason: failures.append(count),
        lambda acquisition, first, last, reason: unfinished.append((first, last)),
    )


def due(locks, now):
    return [each[:3] for each in locks.due(now).get(TP, [])]


def test_locks_are_renewed_after_half_of_the_lock_duration(locks):
    (acquisition,) = locks.acquire(TP, [(0, 4, 1)], 0)
    acquisition.acknowledge(REJECT, 1, 1)
    acquisition.acknowledge(ACCEPT, 0, 2)
    assert due(locks, 14) == [(0, 0, ACCEPT), (1, 1, REJECT), (2, 2, ACCEPT)]
    assert due(locks, 15) == due(locks, 14) + [(3, 4, RENEW)]
    locks.confirm(locks.due(15)[TP], 15)
    assert due(locks, 29) == [] and locks.renew_at() == 30


def test_expired_lock_does_not_fail_other_acknowledgements_of_the_partition(locks, failures):
    (old,) = locks.acquire(TP, [(0, 1, 1)], 0)
    (new,) = locks.acquire(TP, [(2, 3, 1)], 10)
    old.acknowledge(ACCEPT, 0, 1)
    new.acknowledge(ACCEPT, 2, 2)
    assert not locks.refuse(locks.due(31)[TP], 31)
    assert due(locks, 31) == [(2, 2, ACCEPT), (3, 3, RENEW)] and failures == [2]


def test_earlier_delivery_cannot_acknowledge_a_reacquired_offset(locks, failures):
    (old,) = locks.acquire(TP, [(0, 1, 1)], 0)
    locks.acquire(TP, [(1, 1, 2)], 31)
    old.acknowledge(ACCEPT, 1, 1)
    assert due(locks, 31) == [] and failures == [1]


def test_released_and_expired_offsets_are_reported_as_unfinished_once(locks, unfinished):
    (acquisition,) = locks.acquire(TP, [(10, 15, 5)], 0)
    acquisition.acknowledge(ACCEPT, 11, 11)
    acquisition.acknowledge(RELEASE, 10, 13)
    locks.expire(30)
    acquisition.acknowledge(RELEASE, 10, 15)
    assert unfinished == [(10, 10), (12, 13), (14, 15)]


def test_only_acquired_records_are_decoded_and_missing_offsets_are_gaps(locks):
    data = b"".join(at_offset(batch([b"%d" % (base + n) for n in range(3)]), base) for base in (0, 5, 10))
    acquired = locks.acquire(TP, [(1, 5, 2), (7, 8, 1), (9, 10, 1), (12, 14, 1)], 0)
    decoder = ShareRecordDecoder(Span(data, 0, len(data)), acquired, 2**20)
    list(decoder.steps())
    records = [(int(record.value), record.delivery_count) for each in decoder.slices for record in each.records()]
    assert records == [(1, 2), (2, 2), (5, 2), (7, 1), (10, 1), (12, 1)]
    assert due(locks, 0) == [(3, 4, GAP), (8, 8, GAP), (9, 9, GAP), (13, 14, GAP)]
