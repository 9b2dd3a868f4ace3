"""GroupedConsumer on a scripted Kafka and a real ZooKeeper: shares, owners, and sessions that are in doubt or over."""
import collections
import contextlib
import itertools
import threading
import time
import uuid

import pytest
from tornado import gen, ioloop, netutil

from kiel import GroupedConsumer, naive_allocator
from kiel.exc import AllocationError, ClosedError, ConfigurationError, ZooKeeperError
from tests.support.batches import batch
from tests.support.clients import connected, grouped_consumer_of, grouped_member_of
from tests.support.group_scripts import Bearing, append, code, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error, Never
from tests.support.waiting import failure, until
from tests.zookeeper.test_allocator import count_on_less, expire, extend_doubt

# For tests that outlast a session
SESSION_MS = 4000

groups = ("grouped-%d" % number for number in itertools.count())


@pytest.fixture
def group():
    return next(groups)


def owned(app):
    return [number for numbers in app.consumer.allocation.values() for number in numbers]


def are_shared(*apps):
    """Whether each of t's two partitions has one owner."""
    return sorted(number for app in apps for number in owned(app)) == [0, 1]


def feed(cluster, numbers):
    for number in numbers:
        append(cluster, number % 2, number)


# Shares


@pytest.mark.slow
@on_loop()
def test_members_share_and_take_over(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        first = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
        yield until(lambda: len(first.values) == 5 and committed(cluster, group) == {0: 3, 1: 2})
        second = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
        yield until(lambda: len(owned(first)) == len(owned(second)) == 1)
        feed(cluster, range(10, 20))
        yield until(lambda: len(first.values + second.values) == 15)
        yield first.stop()
        yield until(lambda: are_shared(second))
        feed(cluster, range(20, 30))
        yield until(lambda: len(first.values + second.values) == 25)
        yield second.stop()
        assert sorted(first.values + second.values) == [1, 2, 3, 4, 5] + list(range(10, 30))
        assert committed(cluster, group) == {0: 13, 1: 12} and first.told == second.told == []


@pytest.mark.slow
@on_loop()
def test_who_has_no_partition_waits_quietly_and_one_takes_over(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        options = dict(max_wait_time=500)
        apps = []
        for _ in range(3):
            apps.append(Bearing((yield grouped_member_of(cluster, zookeeper, group, **options)), "t"))
        apps.sort(key=lambda app: app.consumer.name)
        owner, idle = apps[0], apps[1:]
        yield until(lambda: [len(owned(app)) for app in apps] == [1, 0, 0] and committed(cluster, group) == {0: 3})
        yield until(lambda: owner.consumer.lag("t") == {0: 0})
        before, began = len(cluster.seen()), time.time()
        yield gen.sleep(1)
        # The owner fetches every half of max_wait_time.
        assert len(cluster.seen()) - before <= (time.time() - began) / 0.25 + 3
        yield owner.stop()
        yield until(lambda: sorted(len(owned(app)) for app in idle) == [0, 1])
        append(cluster, 0, 7)
        yield until(lambda: 7 in idle[0].values + idle[1].values)
        assert sorted(value for app in apps for value in app.values) == [1, 2, 3, 7]
        yield [app.stop() for app in idle]


@pytest.mark.slow
@on_loop()
def test_a_batch_in_hand_is_waited_for_and_no_longer_than_told_to(zookeeper, group, logbook):
    with scripted_group(brokers=1) as cluster:
        first = yield grouped_member_of(cluster, zookeeper, group, rebalance_drain_ms=1000)
        batch = []
        while len(batch) < 5:
            batch += yield first.consume_records("t")
        began = time.time()
        second = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
        yield until(lambda: second.values)
        assert time.time() - began > 0.9
        # What was in hand comes again elsewhere.
        (moved,) = owned(second)
        yield until(lambda: second.values == [record.value for record in batch if record.partition == moved])
        logbook.expect("with %d unacknowledged records" % len(second.values))
        yield [second.stop(), first.close()]


# Functions that share out


@pytest.mark.slow
@on_loop()
def test_what_a_function_does_wrong_is_told_until_it_does_right(zookeeper, group):
    wrong = []

    def mine(members, partitions):
        if wrong:
            return wrong[0](members[0])
        return naive_allocator(members, partitions)

    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group, partition_allocator=mine)))
        yield until(lambda: len(app.values) == 5)
        other = Bearing((yield grouped_member_of(cluster, zookeeper, group, partition_allocator=mine)))
        yield until(lambda: are_shared(app, other) and owned(app) and owned(other))
        for number, (fault, text) in enumerate((
            (lambda member: {member: {"t": [0]}}, "t[1] (unassigned)"),
            (lambda member: {member: {"t": [0, 1, 1]}}, "t[1] (assigned twice)"),
            (lambda member: 1 // 0, "ZeroDivisionError"),
        )):
            del app.told[:]
            wrong[:] = [fault]
            cluster.topics["u%d" % number] = {0: 1}
            yield app.consumer.allocator.add_partitions({"t": [2]})
            yield until(lambda text=text: any(text in str(error) for error in app.told))
            assert all(isinstance(error, AllocationError) and "mine" in str(error) for error in app.told)
            # Meanwhile all goes on as it was.
            append(cluster, 0, 100 + number)
            yield until(lambda number=number: 100 + number in app.values + other.values)
            del wrong[:]
            yield app.consumer.allocator.remove_partitions({"t": [2]})
            yield until(lambda: are_shared(app, other))
        yield [app.stop(), other.stop()]


@pytest.mark.slow
@on_loop()
def test_a_function_may_leave_members_out(zookeeper, group):
    def first_takes_all(members, partitions):
        return naive_allocator(members[:1], partitions)

    with scripted_group(brokers=1) as cluster:
        apps = []
        for _ in range(2):
            consumer = yield grouped_member_of(cluster, zookeeper, group, partition_allocator=first_takes_all)
            apps.append(Bearing(consumer))
        apps.sort(key=lambda app: app.consumer.name)
        yield until(lambda: len(owned(apps[0])) == 2 and not owned(apps[1]))
        assert apps[0].told == apps[1].told == []
        yield [app.stop() for app in apps]


# Topics


@pytest.mark.slow
@on_loop()
def test_members_with_different_topics_each_have_theirs(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        cluster.topics["u"] = {0: 1}
        append(cluster, 0, 9, topic="u")
        one = Bearing((yield grouped_member_of(cluster, zookeeper, group, ["t"])))
        other = Bearing((yield grouped_member_of(cluster, zookeeper, group, ["u"])))
        yield until(lambda: sorted(one.values) == [1, 2, 3, 4, 5] and other.values == [9])
        yield [one.stop(), other.stop()]


@pytest.mark.slow
@on_loop()
def test_without_topics_all_are_shared_also_those_that_come_later(zookeeper, group, logbook):
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group, None, metadata_max_age_ms=1000)))
        yield until(lambda: len(app.values) == 5)
        cluster.topics["later"] = {0: 1}
        append(cluster, 0, 9, topic="later")
        cluster.topics["t"][2] = 1
        append(cluster, 2, 8)
        yield until(lambda: sorted(app.values) == [1, 2, 3, 4, 5, 8, 9])
        # Deleting the topic before this commit would make the commit fail, with a warning.
        yield until(lambda: cluster.group(group).offsets.get(("later", 0), (0, ""))[0] == 1)
        cluster.delete("later")
        yield until(lambda: "later:0" not in app.consumer.allocator.partitions)
        yield until(lambda: "later" not in app.consumer.allocation)
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_with_latest_a_topic_that_comes_later_is_read_from_its_first_record(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        options = dict(auto_offset_reset="latest", metadata_max_age_ms=1000)
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group, None, **options)))
        yield until(lambda: committed(cluster, group) == {0: 3, 1: 2})
        cluster.topics["later"] = {0: 1}
        cluster.append("later", 0, batch([b"7", b"8"], timestamp=int(time.time() * 1000)))
        yield until(lambda: app.values == [7, 8])
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_a_topic_that_is_made_again_with_fewer_partitions_and_grows_is_read_whole(zookeeper, group, logbook):
    with scripted_group(brokers=1) as cluster:
        cluster.topic_ids["t"] = uuid.uuid4().bytes
        # refresh() may share a request that the broker has already answered, so the periodic refresh must follow.
        app = yield an_app_at_work(cluster, zookeeper, group, metadata_max_age_ms=1000)
        yield until(lambda: committed(cluster, group) == {0: 3, 1: 2})
        cluster.delete("t")
        cluster.topic_ids["t"] = uuid.uuid4().bytes
        cluster.topics["t"] = {0: 1}
        yield app.consumer.cluster.refresh()
        yield until(lambda: app.consumer.allocator.partitions == {"t:0"})
        cluster.topics["t"] = {0: 1, 1: 1}
        append(cluster, 0, 7)
        append(cluster, 1, 8)
        yield app.consumer.cluster.refresh()
        yield until(lambda: sorted(app.values[5:]) == [7, 8])
        yield app.stop()
        logbook.allow("is out of range")


@pytest.mark.slow
@on_loop()
def test_partitions_that_went_while_nobody_was_there_are_shared_out_no_more(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
        yield until(lambda: len(app.values) == 5)
        yield app.consumer.allocator.add_partitions({"t": [2]})
        yield until(lambda: app.consumer.allocator.partitions == {"t:0", "t:1"})
        assert app.told == []
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_new_partitions_that_another_member_knows_of_first_are_there_to_stay(zookeeper, group):
    """This one's metadata is old, and so is at first that of the broker which it asks for more."""
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
        yield until(lambda: len(app.values) == 5)
        allocator, seen = app.consumer.allocator, []
        allocator.remove_partitions = seen.append

        def create_partition(call):
            cluster.topics["t"][2] = 1
            append(cluster, 2, 6)

        cluster.brokers[0].on("metadata", [None, create_partition])
        yield allocator.add_partitions({"t": [2]})
        yield until(lambda: 6 in app.values)
        assert "t:2" in allocator.partitions and seen == []
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_what_comes_up_while_it_connects_to_zookeeper_is_read_at_once(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        consumer = grouped_consumer_of(cluster, zookeeper, group)
        start = consumer.allocator.start

        @gen.coroutine
        def start_late(*arguments):
            cluster.topics["t"][2] = 1
            append(cluster, 2, 6)
            yield consumer.cluster.refresh()
            yield start(*arguments)

        consumer.allocator.start = start_late
        yield consumer.connect()
        app = Bearing(consumer)
        yield until(lambda: sorted(app.values) == [1, 2, 3, 4, 5, 6])
        yield app.stop()


# Sessions

OVER = "ZooKeeper session expired"


@gen.coroutine
def an_app_at_work(cluster, zookeeper, group, **options):
    """It has handled and committed what there is."""
    app = Bearing((yield grouped_member_of(cluster, zookeeper, group, **options)))
    yield until(lambda: len(app.values) == 5 and sum(committed(cluster, group).values()) == 5)
    raise gen.Return(app)


@pytest.mark.slow
@on_loop(timeout=60)
def test_a_zookeeper_that_stands_still_for_a_moment_changes_nothing(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        app = yield an_app_at_work(cluster, zookeeper, group)
        joined = app.consumer.allocator.link.session_id
        zookeeper.pause()
        for number in range(10, 30):
            feed(cluster, [number])
            yield gen.sleep(0.05)
        zookeeper.resume()
        yield until(lambda: len(app.values) == 25)
        yield gen.sleep(1)
        assert app.consumer.allocator.link.session_id == joined and are_shared(app) and app.told == []
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5] + list(range(10, 30))


@pytest.mark.slow
@on_loop(timeout=60)
def test_closing_waits_no_longer_for_zookeeper_than_it_makes_sense(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        app = yield an_app_at_work(cluster, zookeeper, group)
        append(cluster, 0, 6)
        yield until(lambda: 6 in app.values)
        zookeeper.pause()
        yield app.stop()
        assert committed(cluster, group) == {0: 4, 1: 2}


@pytest.mark.slow
@on_loop(timeout=60)
def test_a_session_that_another_client_ends(zookeeper, group, logbook):
    with scripted_group(brokers=1) as cluster:
        app = yield an_app_at_work(cluster, zookeeper, group)
        link = app.consumer.allocator.link
        before = link.session_id
        yield expire(zookeeper.address, app.consumer)
        yield until(lambda: link.session_id != before and are_shared(app))
        assert app.consumer.allocator.members == {app.consumer.name}
        append(cluster, 0, 6)
        yield until(lambda: app.values[5:] == [6])
        yield app.stop()
        assert app.told == []
        logbook.expect(OVER)


@pytest.mark.slow
@on_loop(timeout=60)
def test_a_loop_that_is_held_for_longer_than_the_session_loses_nothing(zookeeper, group, monkeypatch):
    extend_doubt(monkeypatch)
    with scripted_group(brokers=1) as cluster:
        app = yield an_app_at_work(cluster, zookeeper, group)
        link = app.consumer.allocator.link
        session_id = link.session_id
        # With a session that is really this short, kazoo would disconnect after one slow ping.
        count_on_less(link, 1)
        time.sleep(1)
        assert link.doubts() is not None
        feed(cluster, range(10, 20))
        yield until(lambda: len(app.values) == 15)
        assert link.session_id == session_id and app.told == []
        yield app.stop()
        assert committed(cluster, group) == {0: 8, 1: 7}


# The coordinator, who keeps the offsets


def loads(cluster):
    for api in ("offset_commit", "offset_fetch"):
        cluster.brokers[0].on(api, Error(code("COORDINATOR_LOAD_IN_PROGRESS")))


def moves(cluster):
    cluster.coordinator = 2
    for api in ("group_coordinator", "offset_commit", "offset_fetch"):
        cluster.brokers[1].on(api, Error(code("COORDINATOR_NOT_AVAILABLE")))


def hangs(cluster):
    for api in ("offset_commit", "offset_fetch"):
        cluster.brokers[0].on(api, Never())


@pytest.mark.slow
@pytest.mark.parametrize("is_away", [loads] + [pytest.param(each, marks=pytest.mark.slow) for each in (moves, hangs)])
@on_loop()
def test_a_coordinator_that_is_away_costs_nothing_but_a_later_commit(zookeeper, group, is_away, monkeypatch):
    extend_doubt(monkeypatch)
    with scripted_group(brokers=2) as cluster:
        consumer = grouped_consumer_of(cluster, zookeeper, group)
        # Only the consumer assumes a short session, so ZooKeeper cannot expire it on a busy machine.
        consumer.zk_session_timeout_ms = SESSION_MS
        first = Bearing((yield connected(consumer)))
        count_on_less(consumer.allocator.link, SESSION_MS / 1000.0)
        yield until(lambda: committed(cluster, group) == {0: 3, 1: 2})
        is_away(cluster)
        feed(cluster, range(10, 20))
        yield until(lambda: len(first.values) == 15)
        second = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
        yield gen.sleep(SESSION_MS / 1000.0 + 0.5)
        # Its last commit comes before a partition goes; what it keeps is read on.
        assert len(owned(first)) == 2 and second.values == []
        for broker in cluster.brokers:
            for api in ("group_coordinator", "offset_commit", "offset_fetch"):
                broker.on(api, None)
        yield until(lambda: len(owned(first)) == len(owned(second)) == 1)
        feed(cluster, range(20, 30))
        yield until(lambda: len(first.values + second.values) >= 25)
        yield [first.stop(), second.stop()]
        assert sorted(first.values + second.values) == [1, 2, 3, 4, 5] + list(range(10, 30))
        assert committed(cluster, group) == {0: 13, 1: 12} and first.told == second.told == []


# What can't work


Address = collections.namedtuple("Address", "address")


@contextlib.contextmanager
def silent_port():
    """It takes connections, and answers nothing."""
    (port,) = netutil.bind_sockets(0, "127.0.0.1")
    with contextlib.closing(port):
        yield Address("127.0.0.1:%d" % port.getsockname()[1])


@on_loop()
def test_a_port_that_never_answers(group, real_time_for_kazoo):
    with silent_port() as silent, scripted_group(brokers=1) as cluster:
        error = yield failure(grouped_member_of(cluster, silent, group, api_timeout_ms=1500))
        assert isinstance(error, ZooKeeperError) and silent.address in str(error)


@pytest.mark.parametrize(
    "options, text",
    [
        (dict(zk_hosts=""), "zk_hosts"),
        (dict(zk_hosts=[]), "zk_hosts"),
        (dict(zk_hosts=7), "zk_hosts"),
        (dict(zk_hosts="localhost:port"), "zk_hosts"),
        (dict(group="a/b"), "node name"),
        (dict(group=""), "group"),
        (dict(zk_options={"colour": "blue"}), "colour"),
        (dict(partition_allocator="mine"), "partition_allocator"),
        (dict(offset_storage="disk"), "offset_storage"),
        (dict(zk_session_timeout_ms=0), "zk_session_timeout_ms"),
    ],
)
def test_settings_that_can_not_be_right(options, text):
    given = dict(dict(brokers="localhost", group="g", zk_hosts="localhost"), **options)
    with pytest.raises(ConfigurationError) as caught:
        GroupedConsumer(**given)
    assert text in str(caught.value)


# Threads


@pytest.mark.slow
@on_loop()
def test_all_of_the_applications_code_runs_on_the_loops_thread(zookeeper, group):
    threads, loops = set(), set()

    def note(*_):
        threads.add(threading.current_thread().ident)
        loops.add(ioloop.IOLoop.current())

    def share(members, partitions):
        note()
        return naive_allocator(members, partitions)

    def read(value):
        note()
        return int(value)

    with scripted_group(brokers=1) as cluster:
        options = dict(
            partition_allocator=share, deserializer=read, pre_rebalance_callback=note, post_rebalance_callback=note
        )
        apps = []
        for _ in range(2):
            apps.append(Bearing((yield grouped_member_of(cluster, zookeeper, group, **options))))
        yield until(lambda: are_shared(*apps) and sum(len(app.values) for app in apps) >= 5)
        yield [app.stop() for app in apps]
    assert threads == {threading.current_thread().ident} and len(loops) == 1


@pytest.mark.slow
@on_loop()
def test_a_session_counts_for_as_long_as_zookeeper_grants(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        app = yield an_app_at_work(cluster, zookeeper, group, zk_session_timeout_ms=600000)
        assert app.consumer.allocator.link.session.timeout == 60
        yield app.stop()


@on_loop()
def test_a_zookeeper_that_is_not_there_is_told_at_once(group, refusing_address, real_time_for_kazoo):
    with scripted_group(brokers=1) as cluster:
        nowhere = Address(",".join([refusing_address] * 2))
        error = yield failure(grouped_member_of(cluster, nowhere, group, api_timeout_ms=600000))
        assert isinstance(error, ZooKeeperError) and nowhere.address + ": connection refused" in str(error)


@on_loop()
def test_who_closes_while_it_connects_is_told_so(group, real_time_for_kazoo):
    with silent_port() as silent, scripted_group(brokers=1) as cluster:
        consumer = grouped_consumer_of(cluster, silent, group)
        connecting = failure(consumer.connect())
        yield gen.sleep(0.3)
        yield consumer.close()
        assert isinstance((yield connecting), ClosedError)


@pytest.mark.slow
@on_loop()
def test_callbacks_tell_each_change(zookeeper, group):
    calls, others = [], []
    with scripted_group(brokers=1) as cluster:
        options = dict(post_rebalance_callback=lambda _, old, new: calls.append((old, new)))
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group, **options)))
        yield until(lambda: calls == [(set(), {("t", 0), ("t", 1)})])
        others.append(Bearing((yield grouped_member_of(cluster, zookeeper, group))))
        yield until(lambda: len(calls) == 2)
        yield others[0].stop()
        yield until(lambda: len(calls) == 3)
        assert [len(new) for _, new in calls] == [2, 1, 2]
        assert [old for old, _ in calls[1:]] == [new for _, new in calls[:-1]]
        yield app.stop()
