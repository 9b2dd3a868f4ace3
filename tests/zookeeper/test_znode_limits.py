"""What is more than ZooKeeper takes: it hangs up, and nothing says why but kiel."""

from kiel.exc import ZooKeeperError
from kiel.zookeeper.znode_limits import MOST_BYTES, WARNING_FRACTION
from tests.support.loop import on_loop
from tests.support.waiting import failure, until
from tests.zookeeper.test_allocator import SOON, joined, stop

LONG = "a-topic-whose-name-is-long-" + 160 * "x"
# So many of its partitions take more than that, and a topic's name alone less.
TOO_MANY = MOST_BYTES // len(LONG)


@on_loop(60)
def test_too_many_partitions_are_an_error_that_names_the_limit_and_all_else_goes_on(zookeeper, group, logbook):
    one, other = yield [joined(zookeeper.address, group, name) for name in "ab"]
    error = yield failure(one.allocator.add_partitions({LONG: range(TOO_MANY)}))
    assert isinstance(error, ZooKeeperError)
    assert "/kiel/groups/%s/partitions" % group in str(error) and "jute.maxbuffer" in str(error)
    # It isn't tried again at once: each time costs the connection.
    session_id = one.allocator.link.session_id
    again = yield failure(one.allocator.add_partitions({LONG: range(TOO_MANY)}))
    assert str(again) == str(error)
    yield one.allocator.add_partitions({"u": [0]})
    yield until(lambda: "u:0" in other.allocator.partitions and "u:0" in one.allocator.partitions, SOON)
    assert one.allocator.link.session_id == session_id
    assert len(logbook.expect("jute.maxbuffer")) == 1
    yield stop(one, other)


@on_loop(60)
def test_a_list_that_is_nearly_too_long_is_told_of_in_time(zookeeper, group, logbook):
    member = yield joined(zookeeper.address, group)
    yield member.allocator.add_partitions({LONG: range(int(TOO_MANY * WARNING_FRACTION * 0.8))})
    assert not logbook.lines()
    yield member.allocator.add_partitions({LONG: range(int(TOO_MANY * 0.9))})
    yield until(lambda: len(member.allocator.partitions) > TOO_MANY * 0.8, SOON)
    assert len(logbook.expect("jute.maxbuffer")) == 1
    yield stop(member)


@on_loop(60)
def test_a_member_that_wants_too_many_topics_is_told_so(zookeeper, group, logbook):
    member = yield joined(zookeeper.address, group)
    member.allocator.want(["%d-%s" % (number, LONG) for number in range(TOO_MANY)])
    yield until(lambda: member.errors, SOON)
    assert "/members/a" in str(member.errors[0]) and "jute.maxbuffer" in str(member.errors[0])
    member.allocator.want(["t"])
    yield until(lambda: member.numbers == [0, 1, 2, 3], SOON)
    assert logbook.expect("jute.maxbuffer")
    yield stop(member)
