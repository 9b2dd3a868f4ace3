"""PartitionAllocator rejects invalid calls, and remains usable."""

import pytest

from kiel import ConfigurationError, PartitionAllocator, UsageError
from kiel.runtime import log_once
from kiel.zookeeper.validation import check_hosts
from tests.support.loop import on_loop
from tests.zookeeper.test_allocator import Member, joined, stop


def test_chroot_after_each_server_warns_once_and_keeps_its_meaning(logbook, monkeypatch):
    monkeypatch.setattr(log_once, "_reported_mistakes", set())
    assert check_hosts("a:2181,b:2181/kafka") == ("a:2181,b:2181", "/kafka")
    assert logbook.lines() == []
    for hosts in "a:2181/kafka,b:2181/kafka", ["a:2181/kafka,b:2181/kafka"]:
        assert check_hosts(hosts) == ("a:2181", "/kafka,b:2181/kafka")
    (line,) = logbook.expect("comma in its chroot")
    assert "stop all of its members" in line


@on_loop()
def test_changing_partitions_before_start_raises(kiel_zookeeper, group):
    member = Member(kiel_zookeeper.hosts, group)
    for change in member.allocator.remove_partitions, member.allocator.add_partitions:
        with pytest.raises(UsageError, match="start"):
            yield change({"t": [1]})
    yield member.allocator.start({"t": [0]})
    numbers = member.numbers
    yield stop(member)
    assert numbers == [0]


@on_loop()
def test_invalid_partitions_raise(kiel_zookeeper, group):
    member = yield joined(kiel_zookeeper.hosts, group)
    running, new = member.allocator, PartitionAllocator(kiel_zookeeper.hosts, group, "b")
    for call in new.start, running.start, running.add_partitions, running.remove_partitions:
        for partitions in ["t:0"], {"t": 4}, {"t": ["a"]}, None:
            with pytest.raises(ConfigurationError, match=r"\{topic: \[numbers\]\}"):
                yield call(partitions)
    yield stop(member)
    assert member.errors == []


@on_loop()
def test_take_and_release_require_pairs(kiel_zookeeper, group):
    member = yield joined(kiel_zookeeper.hosts, group)
    allocator = member.allocator
    for call in allocator.take, allocator.release:
        for places in allocator.allocation, ["t:0"], ("t", 0), [["t", 0]], [("t", "0")], None:
            with pytest.raises(ConfigurationError, match="pairs"):
                yield call(places)
    claimed, _ = yield allocator.take(iter([("t", 0)]))
    yield stop(member)
    assert claimed == {("t", 0)}
