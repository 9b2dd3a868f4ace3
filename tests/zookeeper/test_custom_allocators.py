"""An allocator_fn may do anything with its arguments, and a result of the wrong shape gets a helpful error."""

import collections

import pytest

from kiel.exc import AllocationError
from tests.zookeeper.test_shares import ALL, refused, share_out, these

MEMBERS = {"a": ALL, "b": ALL}
PARTITIONS = ["t:0", "t:1", "t:2"]


def test_allocator_may_consume_its_arguments():
    def deal(members, partitions):
        assignment = collections.defaultdict(lambda: collections.defaultdict(set))
        while partitions:
            topic, number = partitions.pop().split(":")
            members.append(members.pop(0))
            assignment[members[0]][topic].add(number)
        return assignment

    assert share_out(deal, MEMBERS, PARTITIONS) == {"a": these("t", 1), "b": these("t", 0, 2)}


def test_allocator_may_rewrite_its_arguments():
    def stride(members, partitions):
        partitions[:] = [int(each.split(":")[1]) for each in partitions]
        return {member: {"t": iter(partitions[index::2])} for index, member in enumerate(members)}

    assert share_out(stride, MEMBERS, PARTITIONS) == {"a": these("t", 0, 2), "b": these("t", 1)}


def test_partition_that_the_allocator_removed_from_its_argument_is_unassigned():
    def skip_last(members, partitions):
        partitions.pop()
        return {"a": {"t": [0, 1]}}

    with pytest.raises(AllocationError, match=r"t\[2\] \(unassigned\)"):
        share_out(skip_last, MEMBERS, PARTITIONS)


def test_error_shows_the_original_arguments():
    def exhaust(members, partitions):
        while True:
            partitions.pop()
            members.pop()

    with pytest.raises(AllocationError, match=r"IndexError.*members \['a', 'b'\], partitions t:0, t:1, t:2"):
        share_out(exhaust, MEMBERS, PARTITIONS)


@pytest.mark.parametrize(
    "result",
    [None, {"a": ["t:0", "t:1"]}, {"t:0": "a"}, {"a": {"t": ["t:0", "t:1"]}}, {"t": {"a": [0, 1]}}, [("a", "t:0")]],
    ids=repr,
)
def test_wrong_shape_error_shows_the_right_shape(result):
    message = refused(result)
    assert "{member: {topic: [partition numbers]}}" in message
    assert '{"a": {"t": [0]}}' in message


def test_allocation_that_omits_a_whole_topic_suggests_topics():
    with pytest.raises(AllocationError, match="pass topics="):
        share_out(lambda members, partitions: {"a": {"t": [0, 1, 2]}}, MEMBERS, PARTITIONS + ["other:0"])
