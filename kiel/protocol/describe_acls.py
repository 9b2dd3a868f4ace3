"""DescribeAcls: list the ACLs that match a filter."""

from kiel.protocol.primitives import Array, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct

# The first version with resource pattern types (KIP-290).
WITH_PATTERNS = 1

# Kafka's code for the prefixed pattern type.
PREFIXED = 4


class AclDescription(Struct):
    parts = (
        Field("principal", String),
        Field("host", String),
        Field("operation", Int8),
        Field("permission_type", Int8),
    )


class DescribeAclsResource(Struct):
    parts = (
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("pattern_type", Int8, since=1, default=3),
        Field("acls", Array(AclDescription)),
    )


class DescribeAclsResponse(Response):
    api = "describe_acls"
    key = 29
    versions = (0, 3)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("resources", Array(DescribeAclsResource)),
    )


class DescribeAclsRequest(Request):
    api = "describe_acls"
    key = 29
    versions = (0, 3)
    flexible_from = 2
    kafka = "0.11"
    response = DescribeAclsResponse
    throttle_from = 1
    parts = (
        Field("resource_type_filter", Int8),
        Field("resource_name_filter", Nullable(String), default=""),
        Field("pattern_type_filter", Int8, since=1, default=3),
        Field("principal_filter", Nullable(String), default=""),
        Field("host_filter", Nullable(String), default=""),
        Field("operation", Int8),
        Field("permission_type", Int8),
    )

    def for_version(self, version: int) -> DescribeAclsRequest:
        return self if version >= WITH_PATTERNS else without_patterns(self)


def without_patterns[Filter: Struct](acl_filter: Filter) -> Filter:
    """Adapt a filter for brokers with only literal and wildcard ACLs, where all but "prefixed" are equivalent."""
    if acl_filter.pattern_type_filter == PREFIXED:
        return acl_filter
    values = {
        field.name: getattr(acl_filter, field.name) for field in acl_filter.parts if field.name != "pattern_type_filter"
    }
    return type(acl_filter)(**values)
