"""Scripted brokers that answer like old Kafka releases."""

from kiel.protocol.metadata import MetadataResponse, MetadataResponseTopic
from tests.support.scripted import KAFKA_0_10, Error

# Kafka 0.9. An ApiVersions request to it fails the test.
BEFORE_0_10 = dict(KAFKA_0_10, metadata=(0, 0), describe_groups=(0, 0))
del BEFORE_0_10["api_versions"]
KAFKA_0_8_2 = {api: versions for api, versions in BEFORE_0_10.items() if api != "join_group"}


def _empty_metadata(call):
    topics = [MetadataResponseTopic(name=each.name, error_code=3) for each in call.body.topics or ()]
    return MetadataResponse(brokers=[], topics=topics)


def begin_starting(broker):
    """Answer like a broker that its controller has not informed yet."""
    broker.on("metadata", _empty_metadata)
    broker.on("group_coordinator", Error(15))
    broker.on("offset_fetch", Error(3))


def finish_starting(broker):
    for api in "metadata", "group_coordinator", "offset_fetch":
        broker.on(api, None)
