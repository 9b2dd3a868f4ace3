"""ShareGroupDescribe: the state and members of share groups (KIP-932)."""

from kiel.protocol.consumer_group_describe import Assignment, ConsumerGroupDescribeRequest
from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class DescribedShareMember(Struct):
    parts = (
        Field("member_id", String),
        Field("rack_id", Nullable(String)),
        Field("member_epoch", Int32),
        Field("client_id", String),
        Field("client_host", String),
        Field("subscribed_topic_names", Array(String)),
        Field("assignment", Assignment),
    )


class DescribedShareGroup(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("group_id", String),
        Field("group_state", String),
        Field("group_epoch", Int32),
        Field("assignment_epoch", Int32),
        Field("assignor_name", String),
        Field("members", Array(DescribedShareMember)),
        Field("authorized_operations", Int32, default=-2147483648),
    )


class ShareGroupDescribeResponse(Response):
    api = "share_group_describe"
    key = 77
    versions = (1, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("groups", Array(DescribedShareGroup)),
    )


class ShareGroupDescribeRequest(Request):
    api = "share_group_describe"
    key = 77
    versions = (1, 1)
    flexible_from = 0
    kafka = "4.1"
    response = ShareGroupDescribeResponse
    throttle_from = 0
    parts = ConsumerGroupDescribeRequest.parts
