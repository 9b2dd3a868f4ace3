"""Retry and dead-letter topics on a hosted cluster that caps configs, omits them, or denies permissions."""

import asyncio
from types import SimpleNamespace

import pytest

import kiel
from kiel.handlers.failures import failure_topic_admin
from kiel.handlers.failures.failure_topic_admin import FailureTopicAdmin, TopicSpec

DAY = 86400000
DENIED = kiel.AuthorizationError(29, "TOPIC_AUTHORIZATION_FAILED", False)


class HostedAdmin:
    """An Admin for a cluster with the topic "orders". Its metadata omits partition 0 and all replicas."""

    def __init__(self, configs, caps=(), error=None):
        self.cluster = self
        self.topics = {"orders": [1, 2]}
        self.configs = {"orders": configs}
        self.caps = dict(caps)
        self.error = error
        self.topic_errors = {}
        self.alterations = 0
        self.source = "topic"  # of every config

    def track(self, name):
        assert name in self.topics or name in self.topic_errors

    def spoken_by_all(self, key):
        return None

    async def list_topics(self):
        return list(self.topics)

    heal = list_topics

    async def describe_topics(self, name):
        return {name: SimpleNamespace(partitions=dict.fromkeys(self.topics[name], SimpleNamespace(replicas=[])))}

    async def describe_configs(self, kind, name, keys):
        if self.configs[name] is None:
            raise DENIED
        configs = self.configs[name]
        return {name: {key: SimpleNamespace(value=each, source=self.source) for key, each in configs.items()}}

    async def create_topics(self, name, partitions, replication, configs):
        if self.error is not None:
            raise self.error
        if any(not 0 <= configs.get(key, 0) <= cap for key, cap in self.caps.items()):
            raise kiel.BrokerError(44, "POLICY_VIOLATION", False)
        assert (partitions, replication) == (3, None)
        self.topics[name] = range(3)
        self.configs[name] = {key: str(value) for key, value in configs.items()}

    async def alter_configs(self, kind, changes):
        self.alterations += 1
        for name, configs in changes.items():
            if any(configs.get(key, 0) > cap for key, cap in self.caps.items()):
                raise kiel.BrokerError(44, "POLICY_VIOLATION", False)
            self.configs[name].update({key: str(value) for key, value in configs.items()})

    async def create_partitions(self, totals):
        raise self.error

    def prepare(self, delay):
        async def run():
            await FailureTopicAdmin(self).prepare([TopicSpec("new", "orders", delay)])

        asyncio.run(run())
        return [self.configs["new"].get(key) for key in ("retention.ms", "max.message.bytes")]


@pytest.mark.parametrize("configs", [None, {}, {"retention.ms": None, "max.message.bytes": ""}])
def test_source_configs_that_the_broker_omits_are_not_copied(configs):
    assert HostedAdmin(configs).prepare(1000) == [None, None]


@pytest.mark.parametrize(
    "caps, expected",
    [
        ({}, [DAY + 1000, 65636]),
        ({"retention.ms": DAY}, [DAY, 65636]),
        ({"max.message.bytes": 100}, [DAY + 1000, 100]),
        ({"retention.ms": DAY, "max.message.bytes": 100, "retention.bytes": 1}, [DAY, 100]),
    ],
)
def test_retry_topic_configs_fall_back_to_source_values_on_policy_violation(caps, expected):
    admin = HostedAdmin({"retention.ms": str(DAY), "max.message.bytes": "100"}, caps)
    assert admin.prepare(1000) == [str(each) for each in expected]


@pytest.mark.parametrize("days, policy, ms", [(1, "delete", 7 * DAY), (30, "delete", 30 * DAY), (1, "compact", -1)])
def test_dead_letter_retention_is_at_least_7_days_and_source_retention(days, policy, ms):
    assert HostedAdmin({"retention.ms": str(days * DAY), "cleanup.policy": policy}).prepare(None)[0] == str(ms)


@pytest.mark.parametrize("configs", [None, {}, {"retention.ms": None}])
def test_dead_letters_do_not_expire_if_the_source_retention_is_unknown(configs):
    assert HostedAdmin(configs).prepare(None)[0] == "-1"


def test_refusal_of_unlimited_retention_is_logged_if_the_source_retention_is_unknown(logbook):
    assert HostedAdmin(None, {"retention.ms": DAY}).prepare(None)[0] is None
    logbook.expect("refuses unlimited retention for topic new")


@pytest.mark.parametrize("source, expected", [("default", "-1"), ("topic", str(DAY))])
def test_unknown_source_retention_replaces_only_a_default_retention(source, expected):
    admin = HostedAdmin(None)
    admin.topics["new"] = range(3)
    admin.configs["new"] = {"retention.ms": str(DAY)}
    admin.source = source
    assert admin.prepare(None)[0] == expected


def test_retention_capped_below_the_delay_raises():
    with pytest.raises(kiel.ConfigurationError, match="expire before their retry is due; set its retention.ms"):
        HostedAdmin({"retention.ms": str(DAY)}, {"retention.ms": DAY}).prepare(2 * DAY)


def test_min_insync_replicas_is_kept_when_another_config_is_capped():
    admin = HostedAdmin({"retention.ms": str(DAY), "min.insync.replicas": "2"}, {"retention.ms": DAY})
    admin.prepare(1000)
    assert admin.configs["new"] == {"retention.ms": str(DAY), "min.insync.replicas": "2"}


def test_cluster_that_refuses_min_insync_replicas_gets_the_other_configs():
    admin = HostedAdmin({"retention.ms": str(DAY), "min.insync.replicas": "2"}, {"min.insync.replicas": 1})
    assert admin.prepare(1000)[0] == str(DAY + 1000)


def raise_size_limit(admin, *sizes):
    """Return the limit after each of these (uncompressed, compressed) sizes."""

    async def run():
        topics = FailureTopicAdmin(admin)
        return [await topics.raise_size_limit("orders", *each) for each in sizes]

    return asyncio.run(run())


@pytest.mark.parametrize("cap, limit", [(10**8, 5000000 + 65536), (2000000, 1500000 + 65536), (1000000, 1000000)])
def test_size_limit_is_raised_as_far_as_the_cluster_allows(cap, limit):
    admin = HostedAdmin({"max.message.bytes": "1000000"}, {"max.message.bytes": cap})
    assert raise_size_limit(admin, (5000000, 1500000)) == [limit]
    assert admin.configs["orders"] == {"max.message.bytes": str(limit)}


@pytest.mark.parametrize("configs, limit", [({"max.message.bytes": "9000000"}, 9000000), ({}, None)])
def test_higher_or_unknown_size_limit_is_not_changed(configs, limit):
    admin = HostedAdmin(dict(configs))
    assert raise_size_limit(admin, (5000000, 1500000)) == [limit]
    assert admin.configs["orders"] == configs


def test_denied_size_increase_is_repeated_only_for_a_smaller_record():
    admin = HostedAdmin({"max.message.bytes": "1000000"}, {"max.message.bytes": 2000000})
    limits = raise_size_limit(admin, *[(5000000, 5000000)] * 100, (1500000, 1500000))
    assert limits == [1000000] * 100 + [1500000 + 65536]
    assert admin.alterations == 3


@pytest.mark.parametrize(
    "error, exists, text",
    [
        (DENIED, False, "Create permission.*create the topic with 3 partitions.*grant Write"),
        (DENIED, True, "Alter permission.*partition count to 3"),
        (kiel.UnsupportedVersionError("no"), False, "new does not exist.*create it with 3 partitions"),
        (kiel.UnsupportedVersionError("no"), True, "partition count to 3"),
    ],
)
def test_failure_to_create_or_expand_a_retry_topic_says_what_to_do(error, exists, text):
    admin = HostedAdmin({}, error=error)
    if exists:
        admin.topics["new"] = [0]
    with pytest.raises(kiel.AuthorizationError if error is DENIED else kiel.ConfigurationError, match=text):
        admin.prepare(1000)


@pytest.mark.parametrize("delay", [None, 1000])
def test_topic_hidden_by_acls_raises_error_that_names_write_permission(delay, monkeypatch):
    """With only the Create permission, the topic can be created but never appears in the metadata."""
    monkeypatch.setattr(failure_topic_admin, "PROPAGATION_SECONDS", 0)
    admin = HostedAdmin({}, error=kiel.BrokerError(36, "TOPIC_ALREADY_EXISTS", False))
    admin.topic_errors["new"] = DENIED
    with pytest.raises(kiel.AuthorizationError, match="topic new.*needs the Write permission"):
        admin.prepare(delay)


@pytest.mark.parametrize("delay", [None, 1000])
@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_compacted_retry_or_dead_letter_topic_raises(policy, delay):
    admin = HostedAdmin({})
    admin.topics["new"] = range(3)
    admin.configs["new"] = {"cleanup.policy": policy}
    with pytest.raises(kiel.ConfigurationError, match="topic new is compacted.*set its cleanup.policy to delete"):
        admin.prepare(delay)


def test_compaction_that_is_only_the_brokers_default_is_turned_off():
    admin = HostedAdmin({})
    admin.source = "server.properties"
    admin.topics["new"] = range(3)
    admin.configs["new"] = {"cleanup.policy": "compact", "retention.ms": "500"}
    admin.prepare(1000)
    assert admin.configs["new"] == {"cleanup.policy": "delete", "retention.ms": "1500"}
