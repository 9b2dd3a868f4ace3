"""Members whose allocators disagree converge on the assignment that one of them publishes."""

import json
import random

import pytest
from kazoo.security import make_acl

from kiel import naive_allocator
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.zookeeper.test_allocator import SOON, expire, joined, plain_client, shared, stop
from tests.zookeeper.zookeeper_leader import leads

pytestmark = pytest.mark.slow

DISAGREES = "allocator disagrees with that of"
PATH = "/kiel/groups/%s/assignment"
# The inputs for one member, a, that subscribes to the topic t with two partitions
DIGEST = "ecfcf850c26ad0abd9275944dedfaa52a005db9e38e91123cba0017a357c5903"


def backwards(members, partitions):
    return naive_allocator(members[::-1], partitions)


def only_alone(members, partitions):
    (member,) = members
    return naive_allocator([member], partitions)


def have(members, *numbers):
    return until(lambda: tuple(member.numbers for member in members) == numbers, SOON)


@on_loop()
def test_rolling_deploy_changes_the_allocator_with_one_warning_per_member(zookeeper, group, logbook):
    old = yield joined(zookeeper.address, group, "a")
    yield leads(old)
    first = yield joined(zookeeper.address, group, "b", allocator_fn=backwards)
    yield have([old, first], [0, 2], [1, 3])
    second = yield joined(zookeeper.address, group, "c", allocator_fn=backwards)
    yield have([old, first, second], [0, 3], [1], [2])
    yield stop(old)
    yield have([first, second], [1, 3], [0, 2])
    yield stop(first, second)
    assert len(logbook.expect(DISAGREES + " a,")) == 2


@on_loop()
def test_random_allocator_converges_again_after_the_leaders_session_expires(zookeeper, group, logbook):
    def shuffling(members, partitions):
        random.shuffle(partitions)
        return naive_allocator(members, partitions)

    def have_converged():
        return len(one.numbers) == 50 and sorted(one.numbers + other.numbers) == list(range(100))

    one = yield joined(zookeeper.address, group, "a", 100, allocator_fn=shuffling)
    yield leads(one)
    other = yield joined(zookeeper.address, group, "b", 100, allocator_fn=shuffling)
    yield until(have_converged, SOON)
    del one.calls[:]
    yield expire(zookeeper.address, one)
    yield until(lambda: {} in one.calls and have_converged(), SOON)
    yield stop(one, other)
    logbook.expect(DISAGREES)


@on_loop()
def test_leader_whose_allocator_fails_resigns(zookeeper, group):
    one = yield joined(zookeeper.address, group, "a", allocator_fn=only_alone)
    yield leads(one)
    other = yield joined(zookeeper.address, group, "b")
    yield leads(other)
    yield stop(one, other)


@on_loop()
def test_published_format_is_stable(zookeeper, group):
    """Members of different kiel versions must agree on the digest."""
    member = yield joined(zookeeper.address, group, "a", 2, topics=["t"])
    yield leads(member)
    with plain_client(zookeeper.address) as client:
        published = json.loads(client.get(PATH % group)[0].decode("ascii"))
    assert published == {"leader": "a", "inputs": DIGEST, "assignees": [0, 0]}
    yield stop(member)


@pytest.mark.parametrize("assignees", [None, [0], [0, 1], [0, None], [0, "a"]], ids=repr)
@on_loop()
def test_invalid_published_assignment_is_ignored(zookeeper, group, assignees):
    with plain_client(zookeeper.address) as client:
        client.create(PATH % group, json.dumps({"inputs": DIGEST, "assignees": assignees}).encode(), makepath=True)
    member = yield joined(zookeeper.address, group, "a", 2, topics=["t"])
    yield have([member], [0, 1])
    yield stop(member)


@on_loop()
def test_members_that_agree_do_not_wait_for_the_leader(zookeeper, group):
    with plain_client(zookeeper.address) as stalled_leader:
        stalled_leader.create(PATH % group, b'{"inputs": "earlier"}', ephemeral=True, makepath=True)
        members = yield [joined(zookeeper.address, group, name) for name in "ab"]
        yield until(lambda: shared(*members), SOON)
        yield stop(*members)


@on_loop()
def test_group_works_without_permission_to_create_the_assignment_znode(zookeeper, group, logbook):
    root = "/kiel/groups/" + group
    with plain_client(zookeeper.address) as client:
        for name in "members", "owners", "partitions":
            client.ensure_path(root + "/" + name)
        client.set_acls(root, [make_acl("world", "anyone", read=True)])
    member = yield joined(zookeeper.address, group)
    yield member.allocator.add_partitions({"t": [4]})
    yield have([member], [0, 1, 2, 3, 4])
    yield stop(member)
    assert member.errors == []
    assert len(logbook.expect("ZooKeeper denies access to " + PATH % group)) == 1


@pytest.mark.parametrize("join_order", ["ab", "ba"])
@on_loop()
def test_member_whose_allocator_fails_follows_the_leader(zookeeper, group, join_order):
    allocators = {"a": only_alone, "b": backwards}
    members = {}
    for name in join_order:
        members[name] = yield joined(zookeeper.address, group, name, allocator_fn=allocators[name])
        yield until(lambda name=name: members[name].numbers, SOON)
    yield have([members["a"], members["b"]], [1, 3], [0, 2])
    yield until(lambda: members["a"].errors, SOON)
    assert "allocator only_alone failed" in str(members["a"].errors[0])
    yield stop(*members.values())


@on_loop()
def test_no_partition_moves_if_every_allocator_fails(zookeeper, group):
    one = yield joined(zookeeper.address, group, "a", allocator_fn=only_alone)
    yield leads(one)
    other = yield joined(zookeeper.address, group, "b", allocator_fn=only_alone)
    yield until(lambda: len(one.errors) > 1 and len(other.errors) > 1, SOON)
    assert (one.numbers, other.numbers) == ([0, 1, 2, 3], [])
    yield stop(one, other)


@on_loop()
def test_unreadable_assignment_znode_is_read_again_at_the_next_rebalance(zookeeper, group, logbook):
    with plain_client(zookeeper.address) as client:
        client.ensure_path("/kiel/groups/" + group)
        client.create(PATH % group, acl=[make_acl("world", "anyone", write=True)], ephemeral=True)
        member = yield joined(zookeeper.address, group)
        yield have([member], [0, 1, 2, 3])
    yield member.allocator.add_partitions({"t": [4]})
    yield leads(member)
    yield stop(member)
    logbook.expect("ZooKeeper denies access to " + PATH % group)
