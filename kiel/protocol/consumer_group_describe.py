"""ConsumerGroupDescribe: state and members of consumer groups with broker-side assignment (KIP-848)."""

from kiel.protocol.primitives import Array, Boolean, Int8, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class TopicPartitions(Struct):
    parts = (
        Field("topic_id", Uuid),
        Field("topic_name", String),
        Field("partitions", Array(Int32)),
    )


class Assignment(Struct):
    parts = (Field("topic_partitions", Array(TopicPartitions)),)


class Member(Struct):
    parts = (
        Field("member_id", String),
        Field("instance_id", Nullable(String)),
        Field("rack_id", Nullable(String)),
        Field("member_epoch", Int32),
        Field("client_id", String),
        Field("client_host", String),
        Field("subscribed_topic_names", Array(String)),
        Field("subscribed_topic_regex", Nullable(String)),
        Field("assignment", Assignment),
        Field("target_assignment", Assignment),
        Field("member_type", Int8, since=1, default=-1, ignorable=True),
    )


class DescribedGroup(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("group_id", String),
        Field("group_state", String),
        Field("group_epoch", Int32),
        Field("assignment_epoch", Int32),
        Field("assignor_name", String),
        Field("members", Array(Member)),
        Field("authorized_operations", Int32, default=-2147483648),
    )


class ConsumerGroupDescribeResponse(Response):
    api = "consumer_group_describe"
    key = 69
    versions = (0, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("groups", Array(DescribedGroup)),
    )


class ConsumerGroupDescribeRequest(Request):
    api = "consumer_group_describe"
    key = 69
    versions = (0, 1)
    flexible_from = 0
    kafka = "3.7"
    response = ConsumerGroupDescribeResponse
    throttle_from = 0
    parts = (
        Field("group_ids", Array(String)),
        Field("include_authorized_operations", Boolean),
    )
