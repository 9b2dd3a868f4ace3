"""DeleteGroups: delete empty consumer groups and their offsets."""

from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class DeletableGroupResult(Struct):
    parts = (
        Field("group_id", String),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), since=3, ignorable=True),
    )


class DeleteGroupsResponse(Response):
    api = "delete_groups"
    key = 42
    versions = (0, 3)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("results", Array(DeletableGroupResult)),
    )


class DeleteGroupsRequest(Request):
    api = "delete_groups"
    key = 42
    versions = (0, 3)
    flexible_from = 2
    kafka = "1.1"
    response = DeleteGroupsResponse
    throttle_from = 1
    parts = (Field("groups_names", Array(String)),)
