"""Remedies for requests that the brokers do not support. A connection's own error names only API versions."""

from __future__ import annotations

from kiel.clients.admin.per_resource_results import Results
from kiel.exc import UnsupportedVersionError

NO_CREATE_TOPICS = (
    "these brokers cannot create topics on request (Kafka 0.10.1 or later is required); run `kafka-topics.sh "
    "--zookeeper HOSTS --create --topic NAME --partitions N --replication-factor N`"
)
NO_TOPIC_DEFAULTS = (
    "pass both partitions= (--partitions) and replication= (--replication-factor); "
    "Kafka 2.4 or later is required only for the brokers' defaults"
)
NO_OFFSET_LISTING = "listing the offsets of group %s requires Kafka 0.10.2 or later; pass topics= (--topic)"
NO_ZOOKEEPER_OFFSETS = (
    "these brokers cannot store offsets in ZooKeeper, which requires Kafka 3 or earlier in ZooKeeper mode; "
    "omit offset_storage (--offset-storage)"
)


def reword(results: Results, text: str) -> Results:
    """Replace the message of each UnsupportedVersionError."""
    unsupported = [resource for resource, each in results.items() if isinstance(each, UnsupportedVersionError)]
    return {**results, **{resource: UnsupportedVersionError(text) for resource in unsupported}}
