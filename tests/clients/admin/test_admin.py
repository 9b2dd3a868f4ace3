"""Admin's request routing and retries, and the errors that it raises when an outcome is unknown."""

import asyncio
import copy
import pickle

import pytest
from tornado import gen

import kiel
from kiel.protocol.elect_leaders import ElectLeadersResponse, PartitionResult, ReplicaElectionResult
from tests.clients.admin.scripted_admin import SCRIPTED
from tests.support.error_codes import code_of
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, Error, HangUp, Never, ScriptedCluster
from tests.support.waiting import failure, until


@gen.coroutine
def admin_of(cluster, **options):
    admin = kiel.Admin(cluster.addresses, **dict(SCRIPTED, **options))
    yield admin.connect()
    raise gen.Return(admin)


@on_loop()
def test_create_topics_goes_to_controller_and_topics_can_be_listed_and_deleted():
    with ScriptedCluster(brokers=2) as cluster:
        admin = yield admin_of(cluster)
        yield admin.create_topics(
            ["a", "b"], partitions=2, replication=1, configs={"retention.ms": 5, "compression.type": None}
        )
        assert [call.api for call in cluster.brokers[0].seen("create_topics")] == ["create_topics"]
        assert cluster.brokers[1].seen("create_topics") == []
        (call,) = cluster.seen("create_topics")
        assert [(each.name, each.value) for each in call.body.topics[0].configs] == [
            ("retention.ms", "5"),
            ("compression.type", None),
        ]
        found = yield admin.describe_topics("a")
        assert {number: each.leader for number, each in found["a"].partitions.items()} == {0: 1, 1: 1}
        assert (yield admin.list_topics()) == ["a", "b"]
        yield admin.delete_topics("a")
        assert (yield admin.list_topics()) == ["b"]
        yield admin.close()


@on_loop()
def test_create_topics_retries_after_not_controller():
    with ScriptedCluster(brokers=2) as cluster:
        admin = yield admin_of(cluster)
        cluster.brokers[0].on("create_topics", [Error(code_of("NOT_CONTROLLER"))] * 2)
        yield admin.create_topics("a", partitions=1, replication=1)
        assert len(cluster.seen("create_topics")) == 3 and "a" in cluster.topics
        yield admin.close()


@pytest.mark.parametrize("fault", [HangUp(), Never()], ids=["disconnects", "no response"])
@on_loop()
def test_unanswered_create_topics_raises_uncertain_error_without_retry(fault):
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster, request_timeout_ms=200)
        cluster.brokers[0].on("create_topics", [fault])
        error = yield failure(admin.create_topics("a", partitions=1, replication=1))
        assert isinstance(error, kiel.UncertainError) and isinstance(error.cause, kiel.BrokerConnectionError)
        assert "outcome is unknown" in str(error)
        assert len(cluster.seen("create_topics")) == 1
        yield admin.close()


@on_loop()
def test_request_timed_out_raises_uncertain_error_without_retry():
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster)
        cluster.brokers[0].on("create_topics", Error(code_of("REQUEST_TIMED_OUT")))
        error = yield failure(admin.create_topics("a", partitions=1, replication=1))
        assert isinstance(error, kiel.UncertainError) and error.cause.name == "REQUEST_TIMED_OUT"
        assert len(cluster.seen("create_topics")) == 1
        yield admin.close()


@on_loop()
def test_list_topics_retries_after_disconnect():
    with ScriptedCluster() as cluster:
        cluster.topics = {"a": {0: 1}}
        admin = yield admin_of(cluster)
        cluster.brokers[0].on("metadata", [HangUp(), HangUp()])
        assert (yield admin.list_topics()) == ["a"]
        yield admin.close()


@on_loop()
def test_partial_failure_raises_admin_error_with_result_per_topic():
    with ScriptedCluster() as cluster:
        cluster.topics = {"there": {0: 1}}
        admin = yield admin_of(cluster)
        error = yield failure(admin.create_topics(["there", "new"], partitions=1, replication=1))
        assert isinstance(error, kiel.AdminError)
        assert str(error).startswith("1 of 2 failed: there: TOPIC_ALREADY_EXISTS")
        assert error.results["new"] is None and error.results["there"].name == "TOPIC_ALREADY_EXISTS"
        error = yield failure(admin.create_topics("there", partitions=1, replication=1))
        for each in error, copy.copy(error), pickle.loads(pickle.dumps(error)):
            assert isinstance(each, kiel.BrokerError) and each.name == "TOPIC_ALREADY_EXISTS"
            assert isinstance(each, kiel.AdminError) and str(each.results["there"]) == str(each)
        yield admin.create_topics(["there", "other"], partitions=1, replication=1, exist_ok=True)
        assert "other" in cluster.topics
        yield admin.close()


@on_loop()
def test_empty_list_argument_selects_no_resources():
    with ScriptedCluster() as cluster:
        cluster.topics = {"a": {0: 1}}
        admin = yield admin_of(cluster)
        yield admin.delete_topics([])
        assert "a" in cluster.topics
        for call in admin.describe_topics, admin.list_offsets, admin.scram_users, admin.partition_sizes:
            assert (yield call([])) == {}
        assert (yield admin.elect_leaders({})) == (yield admin.committed("g", [])) == {}
        yield admin.close()


@pytest.mark.parametrize(
    "api, call, kind",
    [
        ("metadata", lambda admin: admin.list_topics(), kiel.DeadlineError),
        ("metadata", lambda admin: admin.describe_cluster(), kiel.DeadlineError),
        ("metadata", lambda admin: admin.list_groups(), kiel.DeadlineError),
        ("metadata", lambda admin: admin.delete_records({"a": {0: 0}}), kiel.DeadlineError),
        ("group_coordinator", lambda admin: admin.delete_groups(["g", "h"]), kiel.DeadlineError),
        ("offset", lambda admin: admin.list_offsets("a"), kiel.DeadlineError),
        ("create_topics", lambda admin: admin.create_topics("b", 1, 1), kiel.UncertainError),
    ],
)
@on_loop()
def test_api_timeout_fails_call_to_unresponsive_broker(api, call, kind):
    with ScriptedCluster() as cluster:
        cluster.topics = {"a": {0: 1, 1: 1}}
        admin = yield admin_of(cluster, api_timeout_ms=300, request_timeout_ms=3600000)
        cluster.brokers[0].on(api, Never())
        error = yield failure(call(admin))
        assert isinstance(error, kind if cluster.seen(api) else kiel.DeadlineError)
        assert isinstance(error, kiel.AdminError)
        yield admin.close()


@pytest.mark.parametrize(
    "api, call, kind",
    [
        ("metadata", lambda admin: admin.list_topics(), kiel.ClosedError),
        ("metadata", lambda admin: admin.describe_topics(["a", "b"]), kiel.ClosedError),
        ("metadata", lambda admin: admin.list_groups(), kiel.ClosedError),
        ("group_coordinator", lambda admin: admin.lag("g"), kiel.ClosedError),
        ("create_topics", lambda admin: admin.create_topics("b", 1, 1), kiel.UncertainError),
    ],
)
@on_loop()
def test_close_fails_pending_call(api, call, kind):
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster, api_timeout_ms=3600000, request_timeout_ms=3600000)
        cluster.brokers[0].on(api, Never())
        before = len(cluster.seen(api))
        pending = asyncio.ensure_future(call(admin))
        yield until(lambda: len(cluster.seen(api)) > before)
        yield admin.close()
        assert isinstance((yield failure(pending)), kind)


@on_loop()
def test_offline_partition_does_not_hide_results_of_other_partitions(logbook):
    with ScriptedCluster() as cluster:
        cluster.topics = {"a": {0: 1, 1: None}, "b": {0: 1}}
        admin = yield admin_of(cluster, api_timeout_ms=5000)
        error = yield failure(admin.list_offsets(["a", "missing"]))
        assert error.results["a", 0] == (0, 0) and isinstance(error.results["a", 1], kiel.DeadlineError)
        assert isinstance(error.results["missing"], kiel.UnknownTopicError)
        found = yield admin.describe_topics(unavailable=True)
        assert {name: list(each.partitions) for name, each in found.items()} == {"a": [1]}
        # The timeout is about as long as a refusal must last before it is logged.
        logbook.allow("Metadata for topic a [1] has been refused")
        yield admin.close()


@on_loop()
def test_describe_topics_retries_unknown_topic_before_raising():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"a": {0: 1}}
        admin = yield admin_of(cluster)
        for broker in cluster.brokers:
            broker.on("metadata", [Error(code_of("UNKNOWN_TOPIC_OR_PARTITION"))])
        assert list((yield admin.describe_topics("a"))) == ["a"]
        error = yield failure(admin.describe_topics("b"))
        assert isinstance(error, kiel.UnknownTopicError)
        yield admin.close()


@on_loop()
def test_unsupported_operation_error_names_required_kafka_version():
    with ScriptedCluster(versions=KAFKA_0_11) as cluster:
        admin = yield admin_of(cluster)
        error = yield failure(admin.create_topics("a"))
        assert isinstance(error, kiel.UnsupportedVersionError) and "Kafka 2.4 or later is required" in str(error)
        error = yield failure(admin.create_partitions({"a": 3}))
        assert isinstance(error, kiel.UnsupportedVersionError) and "Kafka 1.0 or later is required" in str(error)
        yield admin.create_topics("a", partitions=1, replication=1)
        assert "a" in cluster.topics
        yield admin.close()


@on_loop()
def test_unreachable_cluster_raises_deadline_or_no_brokers_error(logbook):
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster, api_timeout_ms=1000)
        cluster.brokers[0].down()
        error = yield failure(admin.create_topics("a", partitions=1, replication=1))
        assert isinstance(error, kiel.DeadlineError) and "refused" in str(error)
        error = yield failure(admin.describe_cluster())
        assert isinstance(error, kiel.NoBrokersError) and isinstance(error, kiel.AdminError)
        logbook.expect("no broker could be reached")
        yield admin.close()


@on_loop()
def test_timed_out_leader_election_raises_uncertain_error_without_retry():
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster)
        timed_out = ElectLeadersResponse(error_code=code_of("REQUEST_TIMED_OUT"))
        cluster.brokers[0].on("elect_leaders", timed_out)
        error = yield failure(admin.elect_leaders({"a": [0]}))
        assert isinstance(error, kiel.UncertainError)
        assert len(cluster.seen("elect_leaders")) == 1
        yield admin.close()


@on_loop()
def test_elect_leaders_does_not_retry_preferred_leader_not_available():
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster)
        part = PartitionResult(partition_id=0, error_code=code_of("PREFERRED_LEADER_NOT_AVAILABLE"))
        election_results = [ReplicaElectionResult(topic="a", partition_result=[part])]
        cluster.brokers[0].on("elect_leaders", ElectLeadersResponse(replica_election_results=election_results))
        error = yield failure(admin.elect_leaders({"a": [0]}))
        assert error.name == "PREFERRED_LEADER_NOT_AVAILABLE" and len(cluster.seen("elect_leaders")) == 1
        yield admin.close()


@on_loop()
def test_list_topics_succeeds_when_one_broker_does_not_respond():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"a": {0: 1}}
        admin = yield admin_of(cluster, request_timeout_ms=200, api_timeout_ms=5000)
        for _ in range(2):
            # Two calls cover either broker receiving the first request.
            cluster.brokers[0].on("metadata", [Never()])
            assert (yield admin.list_topics()) == ["a"]
        yield admin.close()


@on_loop()
def test_topics_with_metadata_errors_are_still_listed_and_described():
    with ScriptedCluster() as cluster:
        cluster.topics = {"a": {0: None}, "b": {0: 1}}
        cluster.topic_errors = {"a": code_of("LEADER_NOT_AVAILABLE")}
        admin = yield admin_of(cluster)
        assert (yield admin.list_topics()) == ["a", "b"]
        assert list((yield admin.describe_topics())) == ["a", "b"]
        yield admin.close()


@on_loop()
def test_offsets_for_times_sends_one_metadata_request_for_many_topics():
    with ScriptedCluster() as cluster:
        cluster.topics = {"t%d" % number: {0: 1} for number in range(50)}
        admin = yield admin_of(cluster)
        before = len(cluster.seen("metadata"))
        found = yield admin.offsets_for_times({topic: {0: 0} for topic in cluster.topics})
        assert len(found) == 50 and len(cluster.seen("metadata")) == before + 1
        yield admin.close()


@on_loop()
def test_describe_cluster_includes_features_whose_minimum_version_is_0():
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster)
        assert (yield admin.describe_cluster()).features == {"group.version": (1, 0, 1)}
        yield admin.close()


@on_loop()
def test_describe_configs_rejects_unknown_or_non_numeric_broker_id():
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster)
        error = yield failure(admin.describe_configs("broker", 99))
        assert "the cluster has no broker 99" in str(error)
        error = yield failure(admin.describe_configs("broker", "abc"))
        assert isinstance(error, kiel.ConfigurationError) and "numeric id" in str(error)
        yield admin.close()


@pytest.mark.parametrize(
    "call, text",
    [
        (lambda admin: admin.create_topics(5), "topics must be a string"),
        (lambda admin: admin.set_offsets("g", {"a": [0]}), "{topic: {partition: value}}"),
        (lambda admin: admin.set_offsets("g", {"a": {0: -1}}), "offset must be from 0"),
        (lambda admin: admin.delete_offsets("g", "a"), "{topic: [partitions]}"),
        (lambda admin: admin.list_groups("running"), "'Stable'"),
        (lambda admin: admin.list_transactions("open"), "'Ongoing'"),
        (lambda admin: admin.alter_configs("topic", {"a": {"x": None}}, operation="append"), "cannot append None"),
        (lambda admin: admin.alter_quotas({"ann": {"producer_byte_rate": 1}}), "QuotaEntity"),
        (lambda admin: admin.create_acls(kiel.Acl("User:ann", "any", "topic", "a")), "for filters"),
        (lambda admin: admin.create_topics("a", partitions=0), "partitions"),
        (lambda admin: admin.create_topics("a", 1, assignment={0: [1]}), "cannot combine assignment"),
        (lambda admin: admin.describe_configs("topics", "a"), "kind"),
        (lambda admin: admin.reset_offsets("g", "a"), "to= and by="),
        (lambda admin: admin.delete_acls([kiel.Acl("User:ann", "read", "cluster")]), "pass *acl"),
        (lambda admin: admin.list_acls(name=5), "name must be a string"),
        (lambda admin: admin.create_partitions("a"), "{topic: partition count}"),
        (lambda admin: admin.create_topics("a", configs=["x=1"]), "{config name: value}"),
        (lambda admin: admin.alter_quotas("ann"), "QuotaEntity"),
        (lambda admin: admin.delete_acls(), "would delete all ACLs"),
        (lambda admin: admin.create_acls(kiel.Acl("ann", "read", "topic", "a")), 'as in "User:ann"'),
        (lambda admin: admin.create_acls(kiel.Acl("User:ann", "eat", "topic", "a")), "operation"),
        (lambda admin: admin.set_scram_password("ann", ""), "empty"),
        (lambda admin: admin.create_acls(("User:ann", "read", "topic", "a")), "kiel.Acl"),
        (lambda admin: admin.create_acls(kiel.Acl(None, "read", "topic", "a")), "principal must be a string"),
        (lambda admin: admin.reassign_partitions({"a": {0: 1}}), "list of broker ids"),
        (lambda admin: admin.reassign_partitions({"a": {0: [2**31]}}), "a broker id must be"),
        (lambda admin: admin.create_partitions({"a": 3}, {"a": [1, 2]}), "list of broker ids"),
        (lambda admin: admin.create_partitions({"a": 2, "b": 2**31}), "partition count of topic b"),
        (lambda admin: admin.create_topics("a", 2**31), "partitions must be from 1"),
    ],
)
@on_loop()
def test_invalid_arguments_raise_configuration_error(call, text):
    with ScriptedCluster() as cluster:
        admin = yield admin_of(cluster)
        error = yield failure(call(admin))
        assert isinstance(error, kiel.ConfigurationError) and text in str(error)
        yield admin.close()


def test_unconnected_admin_raises_usage_error():
    admin = kiel.Admin("localhost")
    with pytest.raises(kiel.UsageError):
        admin.check_usable()


@pytest.mark.parametrize("response", [Never(), Error(code_of("TOPIC_AUTHORIZATION_FAILED"))])
@on_loop()
def test_undescribable_share_group_is_not_reported_as_empty(response):
    with ScriptedCluster() as cluster:
        (broker,) = cluster.brokers
        broker.versions = dict(broker.versions, share_group_describe=(1, 1), describe_share_group_offsets=(0, 0))
        broker.on("share_group_describe", response)
        broker.on("describe_share_group_offsets", Never())
        admin = yield admin_of(cluster, api_timeout_ms=500)
        assert isinstance((yield failure(admin.committed("workers"))), kiel.DeadlineError)
        yield admin.close()
