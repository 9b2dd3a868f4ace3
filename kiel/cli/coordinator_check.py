"""The doctor's check that the cluster has a group coordinator, without which no consumer group works."""

import contextlib
from typing import Any

from tornado import gen

from kiel.cli import error_rewriting
from kiel.connection import Connection, Settings, attempts
from kiel.exc import AuthorizationError, BrokerError, KielError
from kiel.protocol import errors
from kiel.protocol.coordinator import GroupCoordinatorRequest
from kiel.protocol.describe_configs import DescribeConfigsRequest, all_configs_request
from kiel.protocol.fetch import FetchRequest
from kiel.protocol.metadata import OFFSETS_TOPIC, MetadataRequest, MetadataRequestTopic
from kiel.runtime import clock

# Looking up a group's coordinator does not create the group.
GROUP = "kiel-doctor"
RETRY_SECONDS = 0.25

TOPIC_RESOURCE = 2

# This version of Fetch came with Kafka 3.7, which never requires more in-sync replicas than a partition has replicas.
CAPS_MIN_ISR = 16

UNAVAILABLE = (
    "Kafka cannot create the topic __consumer_offsets while offsets.topic.replication.factor (default: 3) exceeds the "
    "number of running brokers (%d). On a single broker, set it to 1 (in Docker, "
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1). If the topic exists, check that its partitions have leaders: "
    "kiel topics describe __consumer_offsets"
)
UNWRITABLE = (
    "Groups whose offsets are in those partitions cannot commit. Restart the brokers that hold the replicas, add "
    "replicas, or lower min.insync.replicas of that topic. To see the replicas: kiel topics describe __consumer_offsets"
)
UNCHECKED = (
    "Kafka before 0.11 does not report min.insync.replicas. Commits fail if that exceeds the in-sync replicas of "
    "__consumer_offsets; see kiel topics describe __consumer_offsets"
)
DENIED = "To check the coordinator, allow Describe on the group %s." % GROUP


@gen.coroutine
def check(address: tuple[str, int], settings: Settings, broker_count: int) -> Any:
    """Ask a usable broker. Return {"ok", "broker": the coordinator's id}, or {"ok", "problem", "advice"}.

    "ok" is None if an ACL prevents the check, which says nothing about the application's own groups. A coordinator
    that cannot store commits has all four keys, and one that is too old to tell has "advice".
    """
    try:
        connection = yield attempts.connect(address[0], address[1], settings, set())
        with contextlib.closing(connection):
            broker_id = yield _find_coordinator(connection, settings)
            if DescribeConfigsRequest.key not in connection.versions:
                return {"ok": True, "broker": broker_id, "advice": UNCHECKED}
            shortage = yield _replica_shortage(connection)
    except KielError as error:
        problem = error_rewriting.with_flags(str(error))
        finding = {"ok": False, "problem": problem, "advice": "Check the broker log."}
        if isinstance(error, AuthorizationError):
            finding.update(ok=None, advice=DENIED)
        elif isinstance(error, BrokerError) and error.name == "COORDINATOR_NOT_AVAILABLE":
            finding.update(advice=UNAVAILABLE % broker_count)
        return finding
    if shortage is not None:
        return {"ok": False, "broker": broker_id, "problem": shortage, "advice": UNWRITABLE}
    return {"ok": True, "broker": broker_id}


@gen.coroutine
def _find_coordinator(connection: Connection, settings: Settings) -> Any:
    """Retry for one request timeout, because a cluster's first lookup only starts to create __consumer_offsets."""
    deadline = clock.now() + settings.request_timeout
    while True:
        is_last_attempt = clock.now() >= deadline
        response = yield connection.send(GroupCoordinatorRequest(coordinator_keys=[GROUP]))
        found = response.coordinator(GROUP)
        if not found.error_code:
            return found.node_id
        if is_last_attempt or not errors.lookup(found.error_code).retriable:
            raise errors.exception(found.error_code, text=found.error_message)
        yield gen.sleep(RETRY_SECONDS)


@gen.coroutine
def _replica_shortage(connection: Connection) -> Any:
    """Describe the partitions of __consumer_offsets that reject writes. None: there are none, or that is unknown."""
    try:
        configs = yield connection.send(all_configs_request(TOPIC_RESOURCE, [OFFSETS_TOPIC]))
        required = _min_insync_replicas(configs)
        if required is None:
            return
        metadata = yield connection.send(MetadataRequest(topics=[MetadataRequestTopic(name=OFFSETS_TOPIC)]))
    except KielError:
        # The lookup has succeeded, and a server or proxy need not describe an internal topic.
        return
    partitions = [each for topic in metadata.topics for each in topic.partitions]
    short = [each for each in partitions if len(each.isr_nodes) < required]
    _, fetch_version = connection.versions.get(FetchRequest.key, (0, 0))
    if fetch_version >= CAPS_MIN_ISR:
        short = [each for each in short if len(each.isr_nodes) < len(each.replica_nodes)]
    if short:
        text = "%d of %d partitions of %s have fewer in-sync replicas than its min.insync.replicas (%d)"
        return text % (len(short), len(partitions), OFFSETS_TOPIC, required)


def _min_insync_replicas(response: Any) -> int | None:
    """Without the DescribeConfigs ACL, the response has no configs."""
    for result in response.results:
        for config in result.configs:
            if config.name == "min.insync.replicas" and config.value:
                return int(config.value)
    return None
