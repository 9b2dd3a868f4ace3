"""CreateAcls: add ACLs that allow or deny operations."""

from kiel.protocol.primitives import Array, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct

LITERAL = 3


class AclCreationResult(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
    )


class CreateAclsResponse(Response):
    api = "create_acls"
    key = 30
    versions = (0, 3)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("results", Array(AclCreationResult)),
    )


class AclCreation(Struct):
    parts = (
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("resource_pattern_type", Int8, since=1, default=3),
        Field("principal", String),
        Field("host", String),
        Field("operation", Int8),
        Field("permission_type", Int8),
    )


class CreateAclsRequest(Request):
    api = "create_acls"
    key = 30
    versions = (0, 3)
    flexible_from = 2
    kafka = "0.11"
    response = CreateAclsResponse
    throttle_from = 1
    parts = (Field("creations", Array(AclCreation)),)

    def least_version(self) -> tuple[int, str]:
        """Prefixed resource patterns require KIP-290."""
        if any(each.resource_pattern_type != LITERAL for each in self.creations):
            return 1, "2.0"
        return super().least_version()
