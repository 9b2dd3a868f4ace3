"""ZooKeeper closes the connection without an error when a znode is too large, so kiel must report the cause."""

import pytest

from kiel.exc import ZooKeeperError
from kiel.zookeeper.size_limited_writer import MOST_BYTES, WARNING_FRACTION
from tests.support.loop import on_loop
from tests.support.waiting import failure, until
from tests.zookeeper.test_allocator import SOON, joined, stop

pytestmark = pytest.mark.slow

LONG_TOPIC = "a-topic-whose-name-is-long-" + 160 * "x"
# This many partitions of the topic exceed the limit, although the topic name alone fits.
TOO_MANY = MOST_BYTES // len(LONG_TOPIC)


@on_loop(60)
def test_oversized_partition_list_raises_and_keeps_the_session_usable(zookeeper, group, logbook):
    one, other = yield [joined(zookeeper.address, group, name) for name in "ab"]
    error = yield failure(one.allocator.add_partitions({LONG_TOPIC: range(TOO_MANY)}))
    assert isinstance(error, ZooKeeperError)
    assert "/kiel/groups/%s/partitions" % group in str(error) and "jute.maxbuffer" in str(error)
    assert "Pass `topics`" in str(error)
    # The write is not retried immediately, because each attempt drops the connection.
    session_id = one.allocator.link.session_id
    again = yield failure(one.allocator.add_partitions({LONG_TOPIC: range(TOO_MANY)}))
    assert str(again) == str(error)
    yield one.allocator.add_partitions({"u": [0]})
    yield until(lambda: "u:0" in other.allocator.partitions and "u:0" in one.allocator.partitions, SOON)
    assert one.allocator.link.session_id == session_id
    assert len(logbook.expect("jute.maxbuffer")) == 1
    yield stop(one, other)


@on_loop(60)
def test_partition_list_near_jute_maxbuffer_logs_a_warning(zookeeper, group, logbook):
    member = yield joined(zookeeper.address, group)
    yield member.allocator.add_partitions({LONG_TOPIC: range(int(TOO_MANY * WARNING_FRACTION * 0.8))})
    assert not logbook.lines()
    yield member.allocator.add_partitions({LONG_TOPIC: range(int(TOO_MANY * 0.9))})
    yield until(lambda: len(member.allocator.partitions) > TOO_MANY * 0.8, SOON)
    assert len(logbook.expect("jute.maxbuffer")) == 1
    yield stop(member)


@on_loop(60)
def test_oversized_subscription_reports_a_jute_maxbuffer_error(zookeeper, group, logbook):
    member = yield joined(zookeeper.address, group)
    member.allocator.want(["%d-%s" % (number, LONG_TOPIC) for number in range(TOO_MANY)])
    yield until(lambda: member.errors, SOON)
    assert "/members/a" in str(member.errors[0]) and "jute.maxbuffer" in str(member.errors[0])
    member.allocator.want(["t"])
    yield until(lambda: member.numbers == [0, 1, 2, 3], SOON)
    assert logbook.expect("jute.maxbuffer")
    yield stop(member)
