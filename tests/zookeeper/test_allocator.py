"""PartitionAllocator with a real ZooKeeper: who has what, whoever comes, goes, or can't be reached."""
import contextlib
import functools
import gc
import socket
import threading
import time

import pytest
from kazoo.client import KazooClient, KazooState
from kazoo.handlers.threading import SequentialThreadingHandler
from kazoo.security import make_digest_acl
from tornado import gen

from kiel.exc import AllocationError, ConfigurationError, UsageError, ZooKeeperError
from kiel.runtime import clock
from kiel.zookeeper import PartitionAllocator, naive_allocator
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.waiting import failure, until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = pytest.mark.slow

# How long a busy machine may take for what is done in milliseconds otherwise.
SOON = 30
# Longer than any test: a call with this timeout must fail without waiting for it.
NEVER_MS = 600000


class Member(object):
    """An allocator, and what it has told: ``calls`` has its allocation at each call of on_rebalance, ``errors`` what
    on_error got, and ``threads`` where all that was."""

    def __init__(self, hosts, group, name="a", **options):
        self.calls, self.errors, self.threads = [], [], set()
        options.setdefault("on_rebalance", self._note)
        options.setdefault("session_timeout_ms", LONG_SESSION_MS)
        self.allocator = PartitionAllocator(hosts, group, name, on_error=self._note_error, **options)

    def _note(self):
        self.threads.add(threading.current_thread())
        self.calls.append(self.allocator.allocation)

    def _note_error(self, error):
        self.threads.add(threading.current_thread())
        self.errors.append(error)

    @property
    def numbers(self):
        """The partitions of the topic t that it should have."""
        return self.allocator.allocation.get("t", [])

    @property
    def state(self):
        return self.allocator.link.session.state


@gen.coroutine
def joined(hosts, group, name="a", partitions=4, **options):
    """A Member that has started, with so many partitions of the topic t."""
    member = Member(hosts, group, name, **options)
    yield member.allocator.start({"t": range(partitions)}, SOON * 1000)
    raise gen.Return(member)


def stop(*members):
    return gen.multi([member.allocator.stop() for member in members])


def shared(*members):
    """Whether they have four partitions among them, and each as many as the others."""
    numbers = [member.numbers for member in members]
    return sorted(sum(numbers, [])) == [0, 1, 2, 3] and len({len(each) for each in numbers}) == 1


@gen.coroutine
def beside(work):
    """What `work()` gives, on a thread: kazoo's own calls wait."""
    ended = []
    thread = threading.Thread(target=lambda: ended.append(work()))
    thread.start()
    yield until(lambda: not thread.is_alive(), SOON)
    raise gen.Return(ended[0])


@contextlib.contextmanager
def plain_client(hosts, **options):
    client = KazooClient(hosts, timeout=SOON, **options)
    try:
        client.start(SOON)
        yield client
    finally:
        client.stop()
        client.close()


def expire(address, member):
    return beside(lambda: close_session(address, member.allocator.link))


def close_session(address, link):
    """Close the link's session from another connection, and wait until kazoo has created a new session.

    ZooKeeper drops the link's connection when another one attaches to its session. kazoo must not reconnect before the
    session is closed: ZooKeeper can then accept the connection and never respond on it.
    """
    client, closed, reconnected = link._bridge._client, threading.Event(), threading.Event()
    client_id = client.client_id

    def delay_reconnect(state):
        # kazoo calls listeners on its connection thread.
        closed.wait(SOON)
        if state == KazooState.CONNECTED:
            reconnected.set()

    client.add_listener(delay_reconnect)
    try:
        with plain_client(address, client_id=client_id) as other:
            assert other.client_id == client_id
    finally:
        closed.set()
    assert reconnected.wait(SOON) and client.client_id != client_id
    client.remove_listener(delay_reconnect)


@contextlib.contextmanager
def silent_port():
    """The address of a port that accepts, and never answers."""
    listening = socket.socket()
    try:
        listening.bind(("127.0.0.1", 0))
        listening.listen(50)
        yield "127.0.0.1:%d" % listening.getsockname()[1]
    finally:
        listening.close()


# Sharing


@on_loop()
def test_two_share_and_when_one_stops_the_other_has_all(zookeeper, group):
    one = yield joined(zookeeper.address, group, "a")
    assert one.numbers == [0, 1, 2, 3]
    other = yield joined(zookeeper.address, group, "b")
    yield until(lambda: shared(one, other), SOON)
    assert one.allocator.members == other.allocator.members == {"a", "b"}
    assert one.allocator.partitions == {"t:0", "t:1", "t:2", "t:3"}
    yield stop(one)
    yield until(lambda: other.numbers == [0, 1, 2, 3])
    assert other.allocator.members == {"b"}
    yield stop(other)
    assert one.errors == other.errors == []


@on_loop()
def test_what_one_adds_or_removes_reaches_the_other(zookeeper, group):
    one, other = yield [joined(zookeeper.address, group, name, 2) for name in "ab"]
    yield one.allocator.add_partitions({"t": [2, 3], "u": [0]})
    yield until(lambda: shared(one, other) and "u:0" in other.allocator.partitions, SOON)
    yield other.allocator.remove_partitions({"t": [0, 1, 2]})
    yield until(lambda: one.allocator.partitions == {"t:3", "u:0"}, SOON)
    yield one.allocator.remove_topic("u")
    yield until(lambda: other.allocator.partitions == {"t:3"} and sorted(one.numbers + other.numbers) == [3], SOON)
    yield stop(one, other)


@on_loop()
def test_what_all_members_add_at_once_is_all_there(zookeeper, group):
    members = yield [joined(zookeeper.address, group, name, 0) for name in "abc"]
    yield [
        member.allocator.add_partitions({"t": [number]})
        for number, member in enumerate(members * 7)
    ]
    yield until(lambda: all(len(member.allocator.partitions) == 21 for member in members), SOON)
    yield until(lambda: sorted(sum((member.numbers for member in members), [])) == list(range(21)), SOON)
    yield stop(*members)


@on_loop()
def test_the_application_is_called_on_the_thread_of_its_loop(zookeeper, group):
    asked = set()

    def no_two(members, partitions):
        asked.add(threading.current_thread())
        if len(members) == 2:
            raise ValueError("no two")
        return naive_allocator(members, partitions)

    one = yield joined(zookeeper.address, group, allocator_fn=no_two)
    assert one.calls[-1] == {"t": [0, 1, 2, 3]}
    other = yield joined(zookeeper.address, group, "b")
    yield until(lambda: one.errors, SOON)
    yield expire(zookeeper.address, one)
    yield stop(one, other)
    assert one.threads == other.threads == asked == {threading.current_thread()}


@on_loop()
def test_a_callback_that_raises_does_not_end_the_membership(zookeeper, group, logbook):
    calls = []

    def on_rebalance():
        calls.append(None)
        raise ValueError("the application's own")

    member = Member(zookeeper.address, group, on_rebalance=on_rebalance)
    try:
        yield member.allocator.start({"t": range(4)}, SOON * 1000)
        before = len(calls)
        yield member.allocator.add_partitions({"t": [4]})
        yield until(lambda: member.numbers == [0, 1, 2, 3, 4] and len(calls) > before, SOON)
        yield stop(member)
    finally:
        # How it is logged is another matter.
        logbook.allow("")


@on_loop()
def test_members_share_only_the_topics_that_they_want(zookeeper, group):
    one = yield joined(zookeeper.address, group, "a", topics=["t"])
    other = yield joined(zookeeper.address, group, "b", topics=["u"])
    yield one.allocator.add_partitions({"u": [0, 1]})
    yield until(lambda: other.allocator.allocation == {"u": [0, 1]}, SOON)
    assert one.allocator.allocation == {"t": [0, 1, 2, 3]}
    other.allocator.want(None)
    yield until(lambda: other.allocator.allocation == {"t": [1, 3], "u": [0, 1]} and one.numbers == [0, 2], SOON)
    yield stop(one, other)


# The application's function


def last_takes_all(members, partitions):
    return {members[-1]: {"t": [int(partition.partition(":")[2]) for partition in partitions]}}


@on_loop()
def test_a_function_of_the_applications_is_used_by_all(zookeeper, group):
    members = yield [joined(zookeeper.address, group, name, allocator_fn=last_takes_all) for name in "abc"]
    yield until(lambda: [member.numbers for member in members] == [[], [], [0, 1, 2, 3]], SOON)
    yield stop(members[2])
    yield until(lambda: [member.numbers for member in members[:2]] == [[], [0, 1, 2, 3]], SOON)
    yield stop(*members[:2])


@on_loop()
def test_a_function_that_raises_is_told_of_and_used_again_as_soon_as_it_works(zookeeper, group):
    broken = [True]

    def by_rack(members, partitions):
        if broken:
            raise KeyError("rack 7")
        return naive_allocator(members, partitions)

    member = yield joined(zookeeper.address, group, allocator_fn=by_rack)
    yield until(lambda: member.errors, SOON)
    assert isinstance(member.errors[0], AllocationError)
    assert "by_rack" in str(member.errors[0]) and "rack 7" in str(member.errors[0])
    assert member.numbers == []
    del broken[:]
    yield until(lambda: member.numbers == [0, 1, 2, 3], SOON)
    told = len(member.errors)
    yield gen.sleep(1.5)
    assert len(member.errors) == told
    yield stop(member)


# Starting


@on_loop()
def test_a_name_that_a_live_member_has_is_refused_in_time(zookeeper, group):
    one = yield joined(zookeeper.address, group)
    namesake, began = Member(zookeeper.address, group), time.time()
    error = yield failure(namesake.allocator.start({"t": [9]}, 4000))
    assert 3.9 < time.time() - began
    assert isinstance(error, ZooKeeperError) and "already named a" in str(error)
    assert one.state == "connected" and one.numbers == [0, 1, 2, 3] and "t:9" not in one.allocator.partitions
    yield stop(one)
    # Whoever comes while it is still going gets the name when it is free.
    again = yield joined(zookeeper.address, group)
    yield stop(again)


@on_loop()
def test_start_reports_the_name_conflict_if_it_times_out_during_a_retry(zookeeper, group, monkeypatch):
    monkeypatch.setattr("kiel.zookeeper.link.STOP_SECONDS", 0)
    with plain_client(zookeeper.address) as client:
        client.create("/kiel/groups/%s/members/a" % group, makepath=True)
    allocator = Member(zookeeper.address, group).allocator
    starting = failure(allocator.start({"t": [0]}, NEVER_MS))
    yield until(lambda: allocator._failure is not None, SOON)
    zookeeper.pause()
    # The retry has cleared the failure, and waits for its first response.
    yield until(lambda: allocator._failure is None, SOON)
    now = clock.now
    monkeypatch.setattr(clock, "now", lambda: now() + NEVER_MS / 1000.0)
    assert "already named a" in str((yield starting))
    zookeeper.resume()


@on_loop()
def test_a_port_that_never_answers_times_out(group):
    with silent_port() as address:
        member, began = Member(address, group), time.time()
        error = yield failure(member.allocator.start({"t": [0]}, 1500))
        assert 1.4 < time.time() - began
        assert isinstance(error, ZooKeeperError) and address in str(error)


@on_loop()
def test_a_port_where_nothing_listens_is_an_error_at_once(group):
    address = "127.0.0.1:%d" % free_ports(1)[0]
    error = yield failure(Member(address, group).allocator.start({"t": [0]}, NEVER_MS))
    assert isinstance(error, ZooKeeperError) and address + ": connection refused" in str(error)


@on_loop()
def test_one_that_has_ended_stays_so(zookeeper, group):
    member = yield joined(zookeeper.address, group)
    yield stop(member)
    yield stop(member)
    assert isinstance((yield failure(member.allocator.start({}))), UsageError)
    yield Member(zookeeper.address, group).allocator.stop()


class ForgetfulHandler(SequentialThreadingHandler):
    """Does always what kazoo's does by chance: an answer that comes just as it stops is put where nobody looks."""

    running = True


@on_loop()
def test_it_ends_even_if_kazoo_forgets_a_request_as_it_stops(zookeeper, group):
    member = yield joined(zookeeper.address, group, zk_options={"handler": ForgetfulHandler()})
    member.allocator.want(["t", "u"])
    yield gen.sleep(0)
    yield until(member.allocator.stop().done)


class Deaf(Relay):
    """Answers whoever comes first never, and lets all others through."""

    def handle_stream(self, stream, address):
        if self.count:
            return super(Deaf, self).handle_stream(stream, address)
        self.count, self.first = 1, stream


@on_loop()
def test_an_attempt_that_is_not_answered_does_not_take_the_sessions_whole_time(zookeeper, group):
    relay = Deaf(zookeeper.port)
    member = Member("127.0.0.1:%d" % relay.port, group, session_timeout_ms=15000)
    yield member.allocator.start({"t": [0]}, 14000)
    assert relay.count > 1
    yield stop(member)
    relay.first.close()
    relay.stop()


@on_loop()
def test_one_server_of_several_is_enough(zookeeper, group):
    gone = "127.0.0.1:%d" % free_ports(1)[0]
    members = yield [
        joined(hosts, group, name)
        for name, hosts in [
            ("a", [gone, zookeeper.address]),
            ("b", (zookeeper.address,)),
            ("c", "%s,%s" % (gone, zookeeper.address)),
            ("d", zookeeper.address),
        ]
    ]
    yield until(lambda: shared(*members), SOON)
    yield stop(*members)


@pytest.mark.parametrize("existing", ["/of-%s/deep", "/of-%s", "/"])
@on_loop()
def test_a_chroot_is_where_the_group_is_and_made_where_it_is_not_there(zookeeper, group, existing):
    chroot = "/of-%s/deep" % group
    with plain_client(zookeeper.address) as client:
        client.ensure_path(existing.replace("%s", group))
        one = yield joined([zookeeper.address + chroot], group, "a")
        other = yield joined(zookeeper.address + chroot, group, "b")
        yield until(lambda: shared(one, other), SOON)
        assert sorted(client.get_children("%s/kiel/groups/%s/members" % (chroot, group))) == ["a", "b"]
        assert client.exists("/kiel/groups/" + group) is None
        yield stop(one, other)


@on_loop()
def test_the_time_out_is_what_zookeeper_grants_where_that_is_less(zookeeper, group):
    """(It allows a minute at most here.) Whoever believed in more would go on with what others have."""
    member = yield joined(zookeeper.address, group, session_timeout_ms=90000)
    assert member.allocator.link.session.timeout == 60
    yield stop(member)


@pytest.mark.parametrize(
    "hosts", ["", [], None, 2181, [2181], b"\xff", ",", ":2181", "host:port", ["a:1", "b:x"]], ids=repr
)
def test_hosts_that_can_not_be_right_are_refused_at_once(hosts):
    with pytest.raises(ConfigurationError) as caught:
        PartitionAllocator(hosts, "g", "a")
    assert "zk_hosts" in str(caught.value)


@pytest.mark.parametrize(
    "options",
    [{"colour": "red"}, {"hosts": "b:1"}, {"timeout": 3}, {"auth_data": 7}, ["read_only"], "use_ssl"],
    ids=repr,
)
def test_options_that_kazoo_does_not_take_are_refused_at_once(options):
    with pytest.raises(ConfigurationError) as caught:
        PartitionAllocator("a:1", "g", "a", zk_options=options)
    assert "zk_options" in str(caught.value)


@pytest.mark.parametrize("name", ["", "a/b", ".", "..", "a\0", "a\n", None, 7], ids=repr)
def test_names_that_no_node_can_have_are_refused_at_once(name):
    for names in [(name, "a"), ("g", name)]:
        with pytest.raises(ConfigurationError):
            PartitionAllocator("a:1", *names)


# Who may


@on_loop()
def test_members_that_may_share_and_others_are_told_what_is_wrong(zookeeper, group):
    # (Below a chroot: what is made here must not keep other tests out.)
    hosts = "%s/of-%s" % (zookeeper.address, group)
    with plain_client(zookeeper.address) as client:
        client.ensure_path("/of-" + group)
    ours = {
        "auth_data": [("digest", "kiel:secret")],
        "default_acl": [make_digest_acl("kiel", "secret", all=True)],
    }
    members = yield [joined(hosts, group, name, zk_options=ours) for name in "ab"]
    yield until(lambda: shared(*members), SOON)
    for options in ({"auth_data": [("digest", "kiel:wrong-one")]}, {}):
        stranger = Member(hosts, group, "c", zk_options=options)
        error = yield failure(stranger.allocator.start({"t": [0]}, NEVER_MS))
        assert isinstance(error, ZooKeeperError) and "auth_data" in str(error)
        assert "wrong-one" not in str(error)
    yield stop(*members)


@on_loop()
def test_a_way_to_prove_who_it_is_that_zookeeper_does_not_know_is_told_at_once(zookeeper, group):
    member = Member(zookeeper.address, group, zk_options={"auth_data": [("palm", "left-hand")]})
    error = yield failure(member.allocator.start({"t": [0]}, NEVER_MS))
    assert isinstance(error, ZooKeeperError) and "auth_data" in str(error) and "left-hand" not in str(error)


@on_loop()
def test_who_is_refused_for_a_while_is_a_member_again_afterwards(zookeeper, group):
    member = yield joined(zookeeper.address, group)
    client = member.allocator.link._bridge._client
    client.auth_data.add(("palm", "left-hand"))
    client._connection._socket.shutdown(socket.SHUT_RDWR)
    yield until(lambda: any("auth_data" in str(error) for error in member.errors), SOON)
    assert member.numbers == []
    client.auth_data.clear()
    yield until(lambda: member.numbers == [0, 1, 2, 3], SOON)
    yield stop(member)


@on_loop()
def test_a_host_whose_address_is_not_known_yet_is_asked_for_again(zookeeper, group, monkeypatch):
    known = socket.getaddrinfo
    since = time.time() + 2.5

    def look_up(host, *arguments, **options):
        if time.time() < since:
            raise socket.gaierror("not yet")
        return known(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    member = yield joined(zookeeper.address, group)
    assert member.numbers == [0, 1, 2, 3] and member.errors == []
    yield stop(member)


@on_loop()
def test_who_stops_while_zookeeper_stands_still_leaves_nothing_waiting(zookeeper, group):
    member = yield joined(zookeeper.address, group)
    assert (yield taken_by(member, T0)) == {T0}
    zookeeper.pause()
    waiting = [member.allocator.release([T0]), member.allocator.take([T1])]
    yield stop(member)
    yield waiting
    zookeeper.resume()


# Owning


T0, T1 = ("t", 0), ("t", 1)


@gen.coroutine
def taken_by(member, *tps):
    taken, unanswered = yield member.allocator.take(tps)
    assert not unanswered
    raise gen.Return(taken)


@on_loop()
def test_one_of_three_gets_a_partition_and_one_other_when_it_stops(zookeeper, group):
    members = yield [joined(zookeeper.address, group, name) for name in "abc"]
    yield until(lambda: all(len(member.allocator.members) == 3 for member in members), SOON)
    waiting, owners = list(members), []
    while waiting:
        for member in waiting:
            del member.calls[:]
        taken = yield [taken_by(member, T0) for member in waiting]
        assert sorted(taken, key=len) == [set()] * (len(waiting) - 1) + [{T0}]
        owner = waiting.pop(taken.index({T0}))
        # Asking again changes nothing.
        assert (yield taken_by(owner, T0, T1)) == {T0, T1}
        yield owner.allocator.release([T1])
        owners.append(owner)
        yield stop(owner)
        # Those that wait are told, and need not ask all the time.
        yield until(lambda: all(member.calls for member in waiting), SOON)
    assert len(owners) == 3


@on_loop()
def test_what_is_released_is_free_and_who_waits_for_it_is_told(zookeeper, group):
    one, other = yield [joined(zookeeper.address, group, name) for name in "ab"]
    yield until(lambda: shared(one, other), SOON)
    assert (yield taken_by(one, T0, T1)) == {T0, T1}
    assert (yield taken_by(other, T0, T1)) == set()
    del other.calls[:]
    yield one.allocator.release([T0])
    yield until(lambda: other.calls, SOON)
    assert (yield taken_by(other, T0, T1)) == {T0}
    yield stop(one, other)


@on_loop()
def test_nothing_is_kept_of_a_partition_that_was_waited_for(zookeeper, group):
    one, other = yield [joined(zookeeper.address, group, name) for name in "ab"]
    yield until(lambda: shared(one, other), SOON)

    def callbacks():
        gc.collect()
        return sum(isinstance(each, functools.partial) for each in gc.get_objects())

    before = callbacks()
    for _ in range(30):
        assert (yield taken_by(one, T0)) == {T0}
        assert (yield taken_by(other, T0)) == set()
        del other.calls[:]
        yield one.allocator.release([T0])
        yield until(lambda: other.calls, SOON)
    # A leak adds at least one per round. Requests in flight hold a few.
    yield until(lambda: callbacks() < before + 15)
    yield stop(one, other)


@on_loop()
def test_nobody_releases_what_another_has(zookeeper, group):
    """A release that waited for a commit may come when its session is over, and another member has the partition."""
    one, other = yield [joined(zookeeper.address, group, name) for name in "ab"]
    assert (yield taken_by(one, T0)) == {T0}
    yield other.allocator.release([T0])
    assert (yield taken_by(other, T0)) == set()
    yield stop(one, other)


# Sessions that end


@on_loop()
def test_a_member_whose_session_has_expired_is_back_under_its_own_name(zookeeper, group):
    one, other = yield [joined(zookeeper.address, group, name) for name in "ab"]
    yield until(lambda: shared(one, other), SOON)
    tps = {("t", number) for number in one.numbers}
    assert (yield taken_by(one, *tps)) == tps
    before = one.allocator.link.session_id
    del one.calls[:]
    yield expire(zookeeper.address, one)
    yield until(lambda: one.allocator.link.session_id != before and shared(one, other), SOON)
    # What it had was lost in between, and it was told so.
    assert {} in one.calls
    yield until(lambda: other.allocator.members == {"a", "b"}, SOON)
    assert (yield taken_by(one, *tps)) == tps
    assert one.errors == other.errors == []
    yield stop(one, other)


SILENT = "has not responded for the session timeout"


@on_loop(60)
def test_while_zookeeper_is_silent_for_longer_than_the_session_nobody_has_anything(zookeeper, group, logbook):
    one, other = yield [joined(zookeeper.address, group, name, session_timeout_ms=4000) for name in "ab"]
    yield until(lambda: shared(one, other), SOON)
    # A busy machine can cause other silences.
    logbook.allow(SILENT)
    zookeeper.pause()
    yield gen.sleep(4.01)
    assert not any(member.allocator.link.session.is_certain(clock.now()) for member in (one, other))
    # (A doubt takes a second at most.)
    yield until(lambda: one.state == other.state == "silent")
    assert one.numbers == other.numbers == [] and one.calls[-1] == other.calls[-1] == {}
    yield until(lambda: "".join(logbook.lines()).count(SILENT) >= 2)
    assert one.state == other.state == "silent"
    assert len(logbook.expect(SILENT)) == 2
    zookeeper.resume()
    yield until(lambda: shared(one, other), SOON)
    assert one.allocator.members == {"a", "b"}
    yield stop(one, other)
    assert one.errors == other.errors == []
    logbook.allow(SILENT)


def count_on_less(link, seconds=0.5):
    """Have it take no more for granted of its session: its silence comes sooner, and is sure to end in time."""
    link.session.timeout = seconds
    link.answered(link.session_id, clock.now(), clock.now())


def restore_timeout(link):
    """Undo count_on_less() before ZooKeeper returns. Otherwise one slow response causes another silence."""
    link.session.timeout = LONG_SESSION_MS / 1000.0


def extend_doubt(monkeypatch):
    """Give a busy ZooKeeper time to confirm a session before the member considers it silent."""
    monkeypatch.setattr("kiel.zookeeper.session.DOUBT_SECONDS", SOON)


@on_loop()
def test_after_the_machine_has_slept_nothing_is_certain_until_zookeeper_has_spoken(zookeeper, group, monkeypatch):
    extend_doubt(monkeypatch)
    member = yield joined(zookeeper.address, group)
    now = clock.now
    monkeypatch.setattr(clock, "now", lambda: now() + 3600)
    doubts = member.allocator.link.doubts()
    assert doubts is not None and not member.allocator.link.session.is_certain(clock.now())
    yield doubts
    assert member.allocator.link.session.is_certain(clock.now()) and member.numbers == [0, 1, 2, 3]
    yield stop(member)


@on_loop(60)
def test_a_session_that_survives_a_silence_has_all_that_it_had(zookeeper, group, logbook):
    """ZooKeeper gives each session its whole time-out anew when it is started again."""
    member = yield joined(zookeeper.address, group)
    assert (yield taken_by(member, T0)) == {T0}
    before = member.allocator.link.session_id
    count_on_less(member.allocator.link)
    zookeeper.kill()
    yield until(lambda: member.state == "silent", SOON)
    assert member.numbers == [] and member.allocator.places
    restore_timeout(member.allocator.link)
    yield beside(zookeeper.start)
    yield until(lambda: member.state == "connected", SOON)
    assert member.numbers == [0, 1, 2, 3] and member.allocator.link.session_id == before
    assert (yield taken_by(member, T0)) == {T0}
    logbook.allow(SILENT)
    yield stop(member)


@on_loop(60)
def test_a_zookeeper_that_is_killed_and_comes_back_in_time_takes_nothing_from_anyone(zookeeper, group):
    member = yield joined(zookeeper.address, group)
    assert (yield taken_by(member, T0)) == {T0}
    del member.calls[:]
    zookeeper.kill()
    yield until(lambda: member.state == "suspended", SOON)
    added = member.allocator.add_partitions({"t": [4]})
    yield beside(zookeeper.start)
    yield added
    yield until(lambda: member.state == "connected" and member.numbers == [0, 1, 2, 3, 4], SOON)
    assert all(member.calls)
    assert (yield taken_by(member, T0)) == {T0}
    yield stop(member)


@on_loop(60)
def test_a_loop_that_was_held_for_longer_than_the_session_loses_nothing(zookeeper, group, monkeypatch):
    """Kazoo's thread has kept the session meanwhile."""
    extend_doubt(monkeypatch)
    # kazoo disconnects if a ping takes a third of this.
    member = yield joined(zookeeper.address, group, session_timeout_ms=12000)
    assert (yield taken_by(member, T0)) == {T0}
    before = member.allocator.link.session_id
    del member.calls[:]
    time.sleep(12.5)
    yield until(lambda: member.state == "connected" and member.allocator.link.doubts() is None, SOON)
    assert member.allocator.link.session_id == before
    assert all(member.calls)
    yield stop(member)


# What others leave below /kiel


@pytest.mark.parametrize("data", [b"{}", b"not JSON", b'["t"]', b'[["t", 0]]', b"\xff"], ids=repr)
@on_loop()
def test_a_list_of_partitions_that_is_none_is_an_error_that_names_its_node(zookeeper, group, data):
    path = "/kiel/groups/%s/partitions" % group
    with plain_client(zookeeper.address) as client:
        client.create(path, data, makepath=True)
        error = yield failure(Member(zookeeper.address, group).allocator.start({"t": [0]}, SOON * 1000))
        assert isinstance(error, ZooKeeperError) and path in str(error)
