"""A paused ManagedConsumer group keeps its members running, consumes nothing, and can be reset."""

import asyncio

import pytest

import kiel
from kiel.clients.admin import OffsetAndMetadata
from kiel.coordination.skips.skip_requests import DENIED_POLL_SECONDS
from kiel.exc import DeadlineError, KielError, UnsupportedVersionError, UsageError
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster, apis
from kiel.testing.embedded_broker import EmbeddedConnection
from kiel.testing.framing import pause_markers
from kiel.testing.state.errors import InjectedError, codes
from kiel.web import check_health
from tests.support.asyncio_loop import async_test
from tests.support.managing import App
from tests.support.waiting import until

MARKER = "g.kiel-pause"
PAUSED = "group g is paused; this member releases"

# Virtual time, in which every member has sent a heartbeat and a paused one has read the marker
QUIET_SECONDS = 4


class Group:
    """The group g on broker 1, its marker on broker 2, and the topic t, whose values count up."""

    def __init__(self, cluster, protocol):
        self.cluster = cluster
        self.protocol = protocol
        self.join_api = "join_group" if protocol == "classic" else "consumer_group_heartbeat"
        self.apps = []
        self.end = 0
        self.admin = kiel.Admin(cluster.brokers)

    async def __aenter__(self):
        await self.admin.connect()
        return self

    async def __aexit__(self, *exc_info):
        for app in self.apps:
            await app.stop()
        await self.admin.close()

    def produce(self, count):
        for value in range(self.end, self.end + count):
            self.cluster.produce("t", value, partition=value % 2)
        self.end += count

    def member(self, **options):
        return kiel.ManagedConsumer(self.cluster.brokers, "g", ["t"], group_protocol=self.protocol, **options)

    async def start(self, **options):
        consumer = self.member(**options)
        await consumer.connect()
        self.apps.append(App(consumer, "t"))
        return consumer

    async def start_and_catch_up(self, **options):
        self.produce(4)
        consumer = await self.start(**options)
        await self.caught_up()
        return consumer

    async def caught_up(self):
        await self.cluster.caught_up("g", "t")

    @property
    def values(self):
        return sorted(value for app in self.apps for value in app.values)

    async def assert_consumes_nothing(self):
        before = self.values
        self.produce(2)
        await asyncio.sleep(QUIET_SECONDS)
        assert self.values == before

    async def state(self):
        return (await self.admin.describe_groups("g"))["g"].state

    async def mark(self, text, offset, topic="t"):
        await self.admin.set_offsets(MARKER, {topic: {0: (offset, "kiel-pause=" + text)}})

    def marker_reads(self):
        return [each for each in self.cluster.requests("offset_fetch") if each.broker_id == 2]


@pytest.fixture(params=["classic", "consumer"])
def group(request, logbook):
    with EmbeddedCluster(brokers=2) as cluster:
        cluster.create_topic("t", 2)
        for partition in range(2):
            cluster.set_leader("t", partition, 1)
        cluster.set_coordinator("group", "g", 1)
        cluster.set_coordinator("group", MARKER, 2)
        cluster.track_requests()
        yield Group(cluster, request.param)
    logbook.allow(PAUSED)


only_classic = pytest.mark.parametrize("group", ["classic"], indirect=True)


@async_test
async def test_reset_during_a_pause_replays_its_range(group, logbook):
    async with group:
        members = [await group.start_and_catch_up(), await group.start()]
        await until(lambda: all(each.allocation.get("t") for each in members))
        with pytest.raises(UsageError, match="2 active member.*or pause the group"):
            await group.admin.reset_offsets("g", "t", 0)
        await group.admin.pause_group("g")
        await group.admin.pause_group("g")
        await group.assert_consumes_nothing()
        assert [(each.health()["state"], each.metrics()["is_group_paused"]) for each in members] == [
            ("paused", True)
        ] * 2
        assert check_health(members, stuck_ms=0)["problems"] == []
        assert await group.state() == "Paused"
        assert await group.admin.list_groups("paused") == {"g": ("g", "Paused", group.protocol)}
        assert list(await group.admin.list_groups()) == ["g"]
        with pytest.raises(UsageError, match="group g is paused"):
            await group.admin.delete_groups("g")
        await group.admin.reset_offsets("g", "t", by=-1)
        assert [await group.admin.resume_group("g"), await group.admin.resume_group("g")] == [True, False]
        await group.caught_up()
        assert group.values == [0, 1, 2, 2, 3, 3, 4, 5]
    assert len(logbook.expect(PAUSED)) == 2


@pytest.mark.parametrize("instance_id", [None, "a"])
@async_test
async def test_member_that_starts_during_a_pause_gets_nothing_and_a_reset_waits_for_it(group, instance_id):
    async with group:
        await group.start_and_catch_up(group_instance_id=instance_id)
        await group.admin.pause_group("g")
        await group.apps.pop().stop()
        group.cluster.push_errors("offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS"] * 4, 2)
        callbacks = []
        member = await group.start(
            group_instance_id=instance_id, post_rebalance_callback=lambda *arguments: callbacks.append(arguments)
        )
        await until(lambda: member.health()["generation"] > 0)
        assert await group.admin.reset_offsets("g", "t", 1) == {"t": {0: 1, 1: 1}}
        await member.wait_until_ready()
        await group.assert_consumes_nothing()
        assert callbacks == [] and check_health([member], "ready")["problems"] == []
        await group.admin.resume_group("g")
        await group.caught_up()
        assert group.values == [2, 3, 4, 5]


@only_classic
@async_test
async def test_broker_error_on_the_marker_does_not_admit_a_member(group):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        await group.apps.pop().stop()
        group.produce(2)
        group.cluster.push_errors("offset_fetch", ["UNKNOWN_SERVER_ERROR"] * 2, 2)
        member = await group.start()
        await group.assert_consumes_nothing()
        assert (member.health()["state"], group.values) == ("paused", [])


@only_classic
@async_test
async def test_reset_waits_for_the_session_of_a_paused_member_that_failed_to_leave(group):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        group.cluster.push_errors("leave_group", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000)
        member = await group.start()
        await until(lambda: member.health()["state"] == "paused")
        assert (await group.admin.describe_groups("g"))["g"].members
        assert await group.admin.reset_offsets("g", "t", 1) == {"t": {0: 1, 1: 1}}


@async_test
async def test_reset_outlasts_a_failover_of_the_markers_coordinator(group, logbook):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        group.cluster.push_errors("offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000, 2)
        member = await group.start()
        await until(lambda: member.health()["generation"] > 0)
        asyncio.get_running_loop().call_later(10, group.cluster.set_coordinator, "group", MARKER, 1)
        assert await group.admin.reset_offsets("g", "t", 1) == {"t": {0: 1, 1: 1}}
    logbook.allow("until it can check")
    logbook.allow("has been refused for")


@async_test
async def test_member_that_joins_after_its_first_read_reads_again(group):
    async with group:
        await group.start_and_catch_up()
        await group.apps.pop().stop()
        group.cluster.push_errors(group.join_api, ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000)
        group.cluster.clear_requests()
        group.produce(2)
        member = await group.start()
        await until(group.marker_reads)
        await group.admin.pause_group("g")
        group.cluster.set_rtt(2, 1000)
        group.cluster.clear_errors(group.join_api)
        await until(lambda: member.health()["state"] == "paused")
        assert group.values == []


@pytest.mark.parametrize("error", ["UNKNOWN_MEMBER_ID", "REBALANCE_IN_PROGRESS"])
@async_test
async def test_reset_is_repeated_if_a_paused_member_joins_after_the_check(group, error):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        group.cluster.push_errors("offset_commit", [error])
        await group.admin.reset_offsets("g", "t", 1)
        assert await group.admin.committed("g") == {"t": {0: 1, 1: 1}}


@async_test
async def test_pause_waits_for_a_batch_beyond_every_time_limit(group, logbook):
    limits = dict(max_poll_interval_ms=6000, session_timeout_ms=6000, heartbeat_interval_ms=500, rebalance_drain_ms=100)
    async with group, group.member(client_id="slow", **limits) as member:
        group.produce(1)
        assert await member.consume("t") == [0]
        async with kiel.Admin(group.cluster.brokers, api_timeout_ms=15000) as admin:
            with pytest.raises(DeadlineError, match="may still be consuming: slow on .*stays paused"):
                await admin.pause_group("g")
        with pytest.raises(UsageError, match="not completely paused.*1 active member"):
            await group.admin.reset_offsets("g", "t", 0)
        assert await member.consume("t") == []
        await group.admin.pause_group("g")
    logbook.allow("the pause has waited")
    logbook.allow("revoked with 1 unacknowledged")


@async_test
async def test_pause_that_was_only_stored_is_completed_or_ended_by_a_second_command(group):
    async with group:
        member = await group.start_and_catch_up()
        await group.mark("paused", 1)
        assert await group.admin.resume_group("g")
        await group.mark("paused", 2**50)
        group.produce(2)
        await group.caught_up()
        assert await group.state() == "Stable"
        await group.admin.pause_group("g")
        assert member.health()["state"] == "paused"


@async_test
async def test_pause_that_cannot_start_a_rebalance_says_that_it_is_stored(group):
    async with group:
        await group.start_and_catch_up(rebalance_check_ms=3000)
        group.cluster.push_errors(group.join_api, ["GROUP_MAX_SIZE_REACHED"])
        with pytest.raises(KielError, match="is stored, but.*GROUP_MAX_SIZE_REACHED"):
            await group.admin.pause_group("g")


@async_test
async def test_cancelled_pause_leaves_no_member_behind(group):
    async with group:
        await group.start_and_catch_up(rebalance_check_ms=3000)
        group.cluster.set_rtt(1, 50)
        pausing = asyncio.ensure_future(group.admin.pause_group("g"))
        group.cluster.clear_requests()
        joins = 2 if group.protocol == "classic" else 1
        await until(lambda: len(group.cluster.requests(group.join_api)) >= joins, interval=0.005)
        pausing.cancel()
        await asyncio.wait([pausing])
        assert pausing.cancelled() and len((await group.admin.describe_groups("g"))["g"].members) == 1


@async_test
async def test_close_does_not_wait_for_the_markers_coordinator(group):
    async with group:
        group.cluster.push_errors("offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000, 2)
        member = group.member()
        await member.connect()
        await until(lambda: member.health()["state"] == "checking for a pause")
        group.cluster.set_rtt(2, 600000)
        await asyncio.sleep(1)
        began = clock.now()
        await member.close()
        assert clock.now() - began < 1


@async_test
async def test_resume_ends_a_waiting_pause(group):
    async with group, group.member() as member:
        group.produce(1)
        await member.consume("t")
        pausing = asyncio.ensure_future(group.admin.pause_group("g"))
        await until(lambda: member.health()["state"] == "paused")
        await group.admin.resume_group("g")
        with pytest.raises(UsageError, match="was resumed"):
            await pausing
        group.produce(1)
        assert await until(lambda: member.consume("t")) == [1]


@async_test
async def test_member_restores_a_vanished_marker(group):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        stored = await group.admin.committed(MARKER, metadata=True)
        await group.admin.delete_groups(MARKER)
        await group.assert_consumes_nothing()
        assert await group.admin.committed(MARKER, metadata=True) == stored


@only_classic
@async_test
async def test_slow_member_does_not_restore_a_pause_that_has_ended(group, monkeypatch):
    fetch = apis.HANDLERS["offset_fetch"]
    loading = InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS)
    async with group:
        slow = await group.start_and_catch_up(client_id="slow")
        await group.admin.pause_group("g")
        monkeypatch.setitem(
            apis.HANDLERS,
            "offset_fetch",
            lambda broker, call, error: fetch(broker, call, loading if call.client_id == "slow" else error),
        )
        await group.admin.resume_group("g")
        await group.start_and_catch_up()
        assert slow.health()["state"] == "paused"
        monkeypatch.setitem(apis.HANDLERS, "offset_fetch", fetch)
        await until(lambda: slow.allocation.get("t"))
        assert not await group.admin.resume_group("g")


@async_test
async def test_resume_right_after_the_topic_was_recreated_ends_the_pause(group, logbook):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        group.cluster.delete_topic("t")
        group.cluster.create_topic("t", 2)
        assert await group.admin.resume_group("g")
        group.produce(2)
        await until(lambda: group.values == [0, 1, 2, 3, 4, 5])


@async_test
async def test_resume_fails_until_a_deleted_topic_is_recreated(group):
    async with group:
        member = await group.start_and_catch_up()
        await group.admin.pause_group("g")
        group.cluster.delete_topic("t")
        with pytest.raises(UsageError, match="cannot resume group g.*recreate them"):
            await group.admin.resume_group("g")
        assert member.health()["state"] == "paused"
        group.cluster.create_topic("t", 2)
        await asyncio.sleep(QUIET_SECONDS)
        assert await group.admin.resume_group("g")
        group.produce(2)
        await until(lambda: group.values == [0, 1, 2, 3, 4, 5])


@only_classic
@async_test
async def test_resume_of_a_running_group_without_offsets_changes_nothing(group):
    async with group, group.member(autocommit=False) as member:
        await member.wait_until_ready()
        assert not await group.admin.resume_group("g")
        assert await group.admin.committed(MARKER) == {}


@async_test
async def test_resume_reaches_a_member_that_may_not_restore_the_marker(group, logbook):
    async with group:
        await group.start_and_catch_up()
        await group.admin.pause_group("g")
        group.cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"], 2)
        await group.admin.delete_groups(MARKER)
        await group.assert_consumes_nothing()
        logbook.expect("stays paused for this member")
        await group.admin.resume_group("g")
        await group.caught_up()


@async_test
async def test_forbidden_topic_fails_neither_command(group):
    async with group:
        group.cluster.create_topic("old", 1)
        await group.mark("resumed", 1, "old")
        await group.start_and_catch_up()
        group.cluster.topic_error("old", "TOPIC_AUTHORIZATION_FAILED")
        await group.admin.pause_group("g")
        await group.assert_consumes_nothing()
        assert await group.admin.resume_group("g")
        await group.caught_up()


@async_test
async def test_long_pause_recommits_a_reset_with_its_metadata(group):
    async with group:
        await group.start_and_catch_up(offset_refresh_ms=10000)
        await group.admin.pause_group("g")
        offsets = {"t": {0: OffsetAndMetadata(1, "mine"), 1: OffsetAndMetadata(0, "")}}
        await group.admin.set_offsets("g", offsets)
        group.cluster.clear_requests()
        group.cluster.push_errors("offset_commit", ["REBALANCE_IN_PROGRESS"])
        await until(lambda: len(group.cluster.requests("offset_commit")) == 3)
        refused, repeated, later = [each.timestamp for each in group.cluster.requests("offset_commit")]
        assert repeated - refused < 2000 and later - repeated >= 10000
        await until(group.state, accept="Paused".__eq__)
        assert await group.admin.committed("g", metadata=True) == offsets
        assert group.values == [0, 1, 2, 3]


@async_test
async def test_member_that_starts_during_a_pause_recommits_early(group):
    async with group:
        await group.start_and_catch_up()
        await group.apps.pop().stop()
        await group.admin.pause_group("g")
        group.cluster.clear_requests()
        await group.start(offset_refresh_ms=120000)
        await until(lambda: group.cluster.requests("offset_commit"), seconds=30)


@async_test
async def test_subscription_change_does_not_end_a_pause(group):
    async with group, group.member() as member:
        group.cluster.create_topic("u", 1)
        group.cluster.produce("u", "late")
        await member.wait_until_ready()
        await group.admin.pause_group("g")
        await member.unsubscribe()
        await member.subscribe(["t", "u"])
        await asyncio.sleep(QUIET_SECONDS)
        assert (await member.consume("u"), await group.state()) == ([], "Paused")
        await group.admin.resume_group("g")
        assert await until(lambda: member.consume("u")) == ["late"]


# -- members that are not paused


@async_test
async def test_stable_member_does_not_read_the_marker(group):
    async with group:
        await group.start_and_catch_up()
        assert 1 <= len(group.marker_reads()) <= 3
        group.cluster.clear_requests()
        await asyncio.sleep(2 * QUIET_SECONDS)
        assert group.cluster.requests("group_coordinator") == group.cluster.requests("offset_fetch") == []


@pytest.mark.parametrize("is_denied", [False, True])
@async_test
async def test_member_opens_no_connection_when_others_join_and_leave(group, monkeypatch, is_denied):
    connections = set()
    receive = EmbeddedConnection.receive

    def note(connection, data):
        call = receive(connection, data)
        if call.client_id == "staying":
            connections.add(connection)
        return call

    monkeypatch.setattr(EmbeddedConnection, "receive", note)
    async with group:
        if is_denied:
            group.cluster.set_coordinator("group", MARKER, 1)
            look_up = apis.HANDLERS["group_coordinator"]
            denial = InjectedError(codes.GROUP_AUTHORIZATION_FAILED)
            monkeypatch.setitem(
                apis.HANDLERS,
                "group_coordinator",
                lambda broker, call, error: look_up(broker, call, denial if pause_markers(call) else error),
            )
        staying = await group.start_and_catch_up(client_id="staying")
        await asyncio.sleep(DENIED_POLL_SECONDS)
        before = set(connections)
        for _ in range(2):
            other = await group.start()
            await until(lambda other=other: other.allocation.get("t"))
            await group.apps.pop().stop()
            await until(lambda: staying.allocation.get("t") == [0, 1])
        await asyncio.sleep(QUIET_SECONDS)
        assert before and connections == before


@pytest.mark.parametrize("is_isolated", [False, True])
@async_test
async def test_pause_reaches_a_member_after_the_markers_coordinator_has_moved(group, monkeypatch, is_isolated):
    async with group:
        member = await group.start_and_catch_up()
        group.cluster.set_coordinator("group", MARKER, 1)
        if is_isolated:
            monkeypatch.setitem(apis.HANDLERS, "offset_fetch", _without_offsets_on(2, apis.HANDLERS["offset_fetch"]))
        await group.admin.pause_group("g")
        assert member.health()["state"] == "paused"


@async_test
async def test_pause_reaches_a_member_whose_metadata_lacks_the_markers_coordinator(group):
    cluster = group.cluster
    for partition in 0, 1:
        cluster.set_leader("t", partition, 1)
    cluster.set_coordinator("group", MARKER, 1)
    cluster.broker_down(2)
    async with group:
        member = await group.start_and_catch_up()
        await asyncio.sleep(QUIET_SECONDS)
        cluster.broker_up(2)
        cluster.set_coordinator("group", MARKER, 2)
        assert 2 not in member.cluster.brokers
        await group.admin.pause_group("g")
        assert member.health()["state"] == "paused"


@async_test
async def test_rejoining_member_does_not_trust_an_isolated_coordinator(group, monkeypatch, logbook):
    async with group, group.member(max_poll_interval_ms=6000, session_timeout_ms=6000) as member:
        group.produce(1)
        assert await member.consume("t") == [0]
        await until(group.state, accept="Empty".__eq__, seconds=60)
        group.cluster.set_coordinator("group", MARKER, 1)
        monkeypatch.setitem(apis.HANDLERS, "offset_fetch", _without_offsets_on(2, apis.HANDLERS["offset_fetch"]))
        await group.admin.pause_group("g")
        assert (await member.consume("t"), member.health()["state"]) == ([], "paused")
    logbook.allow("max_poll_interval_ms")
    logbook.allow("unacknowledged")


def _without_offsets_on(broker_id, handle):
    """Return an OffsetFetch handler with which that broker has missed both the pause and its own replacement."""

    def fetch(broker, call, error):
        response = handle(broker, call, error)
        if broker.node_id == broker_id:
            (result,) = response.groups
            result.error_code, result.topics = 0, []
        return response

    return fetch


@async_test
async def test_member_without_permission_consumes_and_is_named(group):
    async with group:
        group.cluster.push_errors("offset_fetch", ["GROUP_AUTHORIZATION_FAILED"], 2)
        await group.start_and_catch_up(client_id="denied")
        assert len(group.marker_reads()) == 1
        async with kiel.Admin(group.cluster.brokers, api_timeout_ms=3000) as admin:
            with pytest.raises(DeadlineError, match="denied on .*may not read group g.kiel-pause"):
                await admin.pause_group("g")


@only_classic
@pytest.mark.parametrize("error", ["INVALID_GROUP_ID", "POLICY_VIOLATION"])
@async_test
async def test_member_consumes_if_the_brokers_serve_no_marker(group, error):
    async with group:
        group.cluster.push_errors("offset_fetch", [error] * 1000, 2)
        await group.start_and_catch_up()
        assert len(group.marker_reads()) == 1


@pytest.mark.parametrize("fault", ["refusing", "silent", "down"])
@async_test
async def test_only_a_joining_member_waits_for_the_markers_coordinator_and_says_so(group, logbook, fault):
    async with group:
        running = await group.start_and_catch_up()
        if fault == "refusing":
            group.cluster.push_errors("offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000, 2)
        elif fault == "silent":
            group.cluster.set_rtt(2, 600000)
        else:
            group.cluster.broker_down(2)
        joining = await group.start()
        await until(lambda: any("until it can check in group g.kiel-pause" in each for each in logbook.lines()))
        assert (joining.health()["state"], joining.allocation.get("t", [])) == ("checking for a pause", [])
        assert "checking for a pause" in str(check_health([joining], "ready")["problems"])
        assert check_health([joining], "alive")["status"] == "ok"
        group.produce(2)
        await until(lambda: len(group.values) == 5)
        assert running.health()["state"] == "stable"
        group.cluster.set_coordinator("group", MARKER, 1)
        await group.caught_up()
        assert group.values == [0, 1, 2, 3, 4, 5]
    assert len(logbook.expect("consumes nothing until")) == 1
    for text in "has been refused", "broker 2", "have waited":
        logbook.allow(text)


@only_classic
@async_test
async def test_old_brokers_are_refused_and_get_no_reads(group):
    group.cluster.set_api_versions("join_group", 0, 3)
    async with group:
        await group.start_and_catch_up()
        with pytest.raises(UnsupportedVersionError, match="Kafka 2.2"):
            await group.admin.pause_group("g")
        assert not await group.admin.resume_group("g")
        assert group.marker_reads() == []


@only_classic
@async_test
async def test_groups_that_cannot_obey_are_refused(group):
    async with group:
        for call in group.admin.pause_group, group.admin.resume_group:
            with pytest.raises(UsageError, match="Check the group id"):
                await call("g")
        await group.start_and_catch_up()
        await group.apps.pop().stop()
        for tag, text in ("manual", "partitions="), ("zookeeper", "zk_hosts"):
            commit = 1, "committed by x kiel-assignment=" + tag
            await group.admin.set_offsets("g", {"t": {0: commit}}, workers_stopped=True)
            with pytest.raises(UsageError, match=text):
                await group.admin.pause_group("g")
        assert await group.admin.committed(MARKER) == {}


@pytest.mark.parametrize("api", ["offset_fetch", "group_coordinator"])
@async_test
async def test_pushed_error_is_not_spent_on_the_marker(kiel_cluster, api):
    kiel_cluster.produce("t", 1)
    kiel_cluster.push_errors(api, ["GROUP_AUTHORIZATION_FAILED"] * 2)
    errors = []
    async with kiel.ManagedConsumer(kiel_cluster.brokers, "g", ["t"]) as member:
        await until(lambda: _consume(member, errors))
    assert [each.about.split(",")[0] for each in errors] == ["group g"] * 2


@pytest.mark.parametrize("up, down", [(1, 2), (2, 1)])
@async_test
async def test_marker_follows_its_group_in_an_embedded_cluster(up, down):
    with EmbeddedCluster(brokers=2) as cluster:
        cluster.create_topic("t", 1)
        cluster.produce("t", 1)
        cluster.set_leader("t", 0, up)
        cluster.set_coordinator("group", "g", up)
        cluster.broker_down(down)
        async with kiel.ManagedConsumer([cluster.brokers[up - 1]], "g", ["t"]) as member:
            assert list(await until(lambda: member.consume("t"))) == [1]


@async_test
async def test_group_id_that_is_too_long_for_a_marker_works_without_one(kiel_cluster):
    name = "g" * 32767
    kiel_cluster.produce("t", 1)
    async with kiel.ManagedConsumer(kiel_cluster.brokers, name, ["t"]) as member:
        assert list(await until(lambda: member.consume("t"))) == [1]
        member.acknowledge("t")
    async with kiel.Admin(kiel_cluster.brokers) as admin:
        await admin.delete_groups(name)
        assert await admin.list_groups() == {}


async def _consume(member, errors):
    try:
        return await member.consume("t")
    except kiel.exc.AuthorizationError as error:
        errors.append(error)
