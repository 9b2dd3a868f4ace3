"""How ManagedConsumer chooses its group protocol."""

import pytest

import kiel
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, code, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, Error, Never
from tests.support.waiting import failure, until

HEARTBEAT = "consumer_group_heartbeat"


@pytest.mark.parametrize(
    "options, message",
    [
        (dict(group_protocol="kip-848"), "group_protocol"),
        (dict(server_assignor="range"), "server_assignor requires"),
        (dict(group_protocol="auto", server_assignor=""), "server_assignor must not be empty"),
        (dict(group_protocol="auto", server_assignor=kiel.RangeProtocol), "server_assignor"),
        (dict(group_protocol="consumer", membership_protocol=kiel.StickyProtocol), "use server_assignor"),
    ],
)
def test_conflicting_protocol_and_assignor_settings_are_rejected(options, message):
    with pytest.raises(kiel.ConfigurationError, match=message):
        kiel.ManagedConsumer(["localhost"], "g", ["t"], **options)


@pytest.mark.parametrize(
    "assignors", [kiel.RangeProtocol, [kiel.RangeProtocol()], [kiel.RangeProtocol, kiel.RoundRobinProtocol]]
)
def test_consumer_protocol_accepts_default_assignors(assignors):
    consumer = kiel.ManagedConsumer("localhost", "g", ["t"], group_protocol="consumer", membership_protocol=assignors)
    assert consumer.group_protocol == "consumer"


@pytest.mark.parametrize(
    "versions, level, missing_feature",
    [
        (KAFKA_2_0, 0, "ConsumerGroupHeartbeat"),
        (dict(KAFKA_4_4, consumer_group_heartbeat=(0, 0)), 1, "ConsumerGroupHeartbeat"),
        (dict(KAFKA_4_4, metadata=(0, 9)), 1, "topic ids"),
        (KAFKA_4_4, 0, "group.version"),
    ],
)
@on_loop()
def test_unsupported_broker_raises_or_selects_classic(versions, level, missing_feature):
    with scripted_group(1, versions=versions) as cluster:
        cluster.features["group.version"] = level
        error = yield failure(member_of(cluster, group_protocol="consumer"))
        assert isinstance(error, kiel.UnsupportedVersionError) and missing_feature in str(error)
        yield until(lambda: not cluster.brokers[0].open_connections)
        app = Bearing((yield member_of(cluster, group_protocol="auto")))
        assert app.consumer.health()["group_protocol"] == "classic"
        yield until(lambda: len(app.values) == 5)
        yield app.stop()
        assert not cluster.seen(HEARTBEAT)


@pytest.mark.parametrize(
    "responses, expected, raised",
    [
        ([], "consumer", []),
        ([Never()] * 6, "consumer", ["RebalanceError"]),
        ([Error(code("UNSUPPORTED_VERSION"))], "classic", []),
    ],
)
@on_loop(timeout=60)
def test_auto_falls_back_to_classic_only_on_unsupported_version(responses, expected, raised):
    with scripted_group(1) as cluster:
        cluster.brokers[0].on(HEARTBEAT, responses)
        app = Bearing((yield member_of(cluster, group_protocol="auto", membership_protocol=kiel.StickyProtocol)))
        yield until(lambda: len(app.values) == 5)
        assert (app.consumer.health()["group_protocol"], app.names) == (expected, raised)
        yield app.stop()


@pytest.mark.parametrize("protocol, api", [("classic", "join_group"), ("consumer", HEARTBEAT)])
@on_loop(timeout=60)
def test_first_join_waits_for_a_starting_coordinator(protocol, api):
    with scripted_group(1) as cluster:
        cluster.brokers[0].on("group_coordinator", Error(code("COORDINATOR_NOT_AVAILABLE")), times=6)
        cluster.brokers[0].on(api, Error(code("NOT_COORDINATOR")), times=6)
        app = Bearing((yield member_of(cluster, group_protocol=protocol, api_timeout_ms=30000)))
        yield until(lambda: len(app.values) == 5)
        yield app.stop()
        assert not app.told
