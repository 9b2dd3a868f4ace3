"""PartitionAllocator.start() returns with the member's first allocation."""

from kiel import constants
from kiel.zookeeper import allocator
from tests.support.loop import on_loop
from tests.zookeeper.test_allocator import joined, stop


@on_loop()
def test_start_waits_for_an_assignment_that_takes_several_slices(kiel_zookeeper, group, monkeypatch):
    # As with a slow allocator_fn or many partitions, start() checks its progress during the computation.
    monkeypatch.setattr(constants, "SLICE_SECONDS", 0)
    monkeypatch.setattr(allocator, "LOOK_AGAIN_SECONDS", 0)
    member = yield joined(kiel_zookeeper.hosts, group)
    numbers = member.numbers
    yield stop(member)
    assert numbers == [0, 1, 2, 3]
