"""Metadata: the brokers of a cluster, and the partitions of topics with their leaders."""
from kiel.protocol import errors
from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct

# the authorized operations where none were asked for
NOT_ASKED = -2147483648

# The first version that can disable topic auto-creation
CAN_FORBID_CREATION = 4

# The only internal topic before Kafka 0.10, whose responses do not mark it
OFFSETS_TOPIC = "__consumer_offsets"

_UNKNOWN = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code


class MetadataResponseBroker(Struct):
    parts = (
        Field("node_id", Int32),
        Field("host", String),
        Field("port", Int32),
        Field("rack", Nullable(String), since=1, ignorable=True),
    )


class MetadataResponsePartition(Struct):
    parts = (
        Field("error_code", Int16),
        Field("partition_index", Int32),
        Field("leader_id", Int32),
        Field("leader_epoch", Int32, since=7, default=-1, ignorable=True),
        Field("replica_nodes", Array(Int32)),
        Field("isr_nodes", Array(Int32)),
        Field("offline_replicas", Array(Int32), since=5, ignorable=True),
    )


class MetadataResponseTopic(Struct):
    parts = (
        Field("error_code", Int16),
        Field("name", String, nullable_since=12),
        Field("topic_id", Uuid, since=10, ignorable=True),
        Field("is_internal", Boolean, since=1, ignorable=True),
        Field("partitions", Array(MetadataResponsePartition)),
        Field("topic_authorized_operations", Int32, since=8, default=NOT_ASKED),
    )


class MetadataResponse(Response):
    api, key, versions, flexible_from = "metadata", 3, (0, 13), 9
    parts = (
        Field("throttle_time_ms", Int32, since=3, ignorable=True),
        Field("brokers", Array(MetadataResponseBroker)),
        Field("cluster_id", Nullable(String), since=2, ignorable=True),
        Field("controller_id", Int32, since=1, default=-1, ignorable=True),
        Field("topics", Array(MetadataResponseTopic)),
        Field("cluster_authorized_operations", Int32, since=8, until=10, default=NOT_ASKED),
        Field("error_code", Int16, since=13, ignorable=True),
    )

    def attach_request(self, request):
        # type: (Request) -> None
        """Mark the internal topic in version 0, and reduce a substituted listing to the requested topics."""
        self.request = request
        if self.decoded_version == 0:
            for topic in self.topics:
                topic.is_internal = topic.name == OFFSETS_TOPIC
        if request.topics and request.lists_all(self.decoded_version):
            listed = {topic.name: topic for topic in self.topics}
            self.topics = [
                listed.get(each.name) or MetadataResponseTopic(error_code=_UNKNOWN, name=each.name)
                for each in request.topics
            ]


class MetadataRequestTopic(Struct):
    parts = (
        Field("topic_id", Uuid, since=10, ignorable=True),
        Field("name", String, nullable_since=10),
    )


class MetadataRequest(Request):
    """`topics` None asks for all topics, [] for none; in version 0 [] asks for all.

    ``may_list_all``: a version that cannot disable auto-creation asks for all topics instead, which creates none.
    """

    may_list_all = False

    api, key, versions, flexible_from = "metadata", 3, (0, 13), 9
    kafka = "0.8"
    response = MetadataResponse
    throttle_from = 6
    parts = (
        Field("topics", Array(MetadataRequestTopic), nullable_since=1),
        Field("allow_auto_topic_creation", Boolean, since=4, default=True),
        Field("include_cluster_authorized_operations", Boolean, since=8, until=10),
        Field("include_topic_authorized_operations", Boolean, since=8),
    )

    def least_version(self):
        """Earlier versions cannot disable topic auto-creation."""
        if self.allow_auto_topic_creation or self.may_list_all:
            return 0, self.kafka
        return CAN_FORBID_CREATION, "0.11"

    def lists_all(self, version):
        # type: (int) -> bool
        """Whether a request for all topics replaces this one in `version`."""
        return self.may_list_all and version < CAN_FORBID_CREATION

    def for_version(self, version):
        # type: (int) -> MetadataRequest
        if self.lists_all(version):
            return MetadataRequest(topics=[] if version == 0 else None)
        return self
