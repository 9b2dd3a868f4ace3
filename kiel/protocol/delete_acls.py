"""DeleteAcls: delete all ACLs that match a filter."""

from kiel.protocol.describe_acls import WITH_PATTERNS, DescribeAclsRequest, without_patterns
from kiel.protocol.primitives import Array, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class DeleteAclsMatchingAcl(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("pattern_type", Int8, since=1, default=3),
        Field("principal", String),
        Field("host", String),
        Field("operation", Int8),
        Field("permission_type", Int8),
    )


class DeleteAclsFilterResult(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("matching_acls", Array(DeleteAclsMatchingAcl)),
    )


class DeleteAclsResponse(Response):
    api = "delete_acls"
    key = 31
    versions = (0, 3)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("filter_results", Array(DeleteAclsFilterResult)),
    )


class DeleteAclsFilter(Struct):
    parts = DescribeAclsRequest.parts


class DeleteAclsRequest(Request):
    api = "delete_acls"
    key = 31
    versions = (0, 3)
    flexible_from = 2
    kafka = "0.11"
    response = DeleteAclsResponse
    throttle_from = 1
    parts = (Field("filters", Array(DeleteAclsFilter)),)

    def for_version(self, version: int) -> DeleteAclsRequest:
        if version >= WITH_PATTERNS:
            return self
        return DeleteAclsRequest(filters=[without_patterns(each) for each in self.filters])
