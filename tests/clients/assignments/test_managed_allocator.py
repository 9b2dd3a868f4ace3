"""A ManagedConsumer runs a GroupedConsumer's allocator_fn as its assignor."""

import os
import re

import pytest

import kiel
from kiel.coordination.members.allocator_assignor import AllocatorAssignor
from tests.support.clients import member_of
from tests.support.embedded import embedded_cluster
from tests.support.loop import on_loop
from tests.support.waiting import until


def last_member_first(members, partitions):
    members.reverse()
    return kiel.naive_allocator(members, partitions)


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("t", 3)
        cluster.create_topic("u", 1)
        yield cluster


@pytest.mark.embedded
@pytest.mark.parametrize("group_protocol", ["classic", "auto"])
@on_loop()
def test_leader_runs_its_allocator_with_member_names(cluster, group_protocol):
    calls = []

    def allocator(members, partitions):
        calls.append((list(members), list(partitions)))
        return last_member_first(members, partitions)

    leader = yield member_of(cluster, client_id="a", allocator_fn=allocator, group_protocol=group_protocol)
    yield leader.wait_until_ready()
    follower = yield member_of(cluster, topics=["t", "u"], client_id="b", allocator_fn=kiel.naive_allocator)
    yield until(lambda: leader.allocation == {"t": [1]} and follower.allocation == {"t": [0, 2], "u": [0]})
    assert calls[-2:] == [([leader.name, follower.name], ["t:0", "t:1", "t:2"]), ([follower.name], ["u:0"])]
    yield [leader.close(), follower.close()]


@pytest.mark.embedded
@on_loop()
def test_invalid_result_raises_an_error_that_shows_the_right_shape(cluster):
    consumer = yield member_of(cluster, allocator_fn=lambda members, partitions: {members[0]: partitions})
    with pytest.raises(kiel.AllocationError, match=r"^allocator <lambda> .* must return \{member: \{topic"):
        yield consumer.wait_until_ready()
    yield consumer.close()


@pytest.mark.embedded
@on_loop()
def test_name_has_the_id_of_the_process_that_connects(cluster, monkeypatch):
    with monkeypatch.context() as parent_process:
        parent_process.setattr(os, "getpid", lambda: 0)
        consumer = kiel.ManagedConsumer(cluster.brokers, "g", allocator_fn=last_member_first)
    prefix, suffix = consumer.name.split(":0-")
    yield consumer.connect()
    assert consumer.name == "%s:%d-%s" % (prefix, os.getpid(), suffix)
    yield consumer.close()


@pytest.mark.embedded
@on_loop()
def test_custom_name_of_the_default_form_is_kept(cluster):
    consumer = kiel.ManagedConsumer(cluster.brokers, "g", allocator_fn=last_member_first)
    consumer.name = "shard:0-0123abcd"
    yield consumer.connect()
    assert consumer.name == "shard:0-0123abcd"
    yield consumer.close()


def test_members_with_one_name_get_distinct_names_of_the_same_form():
    def allocator(members, partitions):
        assert all(re.match(r"my-app@web-1:7-[0-9a-f]{8}$", name) for name in members)
        return kiel.naive_allocator(members, partitions)

    assignor = AllocatorAssignor(allocator, lambda: "my-app@web-1:7-0123abcd")
    members = dict.fromkeys("abc", assignor.read_metadata(assignor.metadata(["t"])))
    assignment = assignor.assign(members, {"t": [0, 1, 2]})
    assert sorted(assignment[member]["t"] for member in members) == [[0], [1], [2]]


@pytest.mark.parametrize(
    "settings, message",
    [
        (dict(membership_protocol=kiel.RangeProtocol), "pass only one"),
        (dict(group_protocol="consumer"), "requires the classic group protocol"),
        (dict(group_protocol="auto", server_assignor="range"), "requires the classic group protocol"),
        (dict(allocator_fn="by_host"), "allocator_fn must be callable"),
    ],
)
def test_conflicting_settings_are_refused(settings, message):
    with pytest.raises(kiel.ConfigurationError, match=message):
        kiel.ManagedConsumer("a:1", "g", **dict({"allocator_fn": last_member_first}, **settings))
