"""DescribeUserScramCredentials: list the users with SCRAM credentials (KIP-554)."""

from kiel.protocol.primitives import Array, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class CredentialInfo(Struct):
    parts = (
        Field("mechanism", Int8),
        Field("iterations", Int32),
    )


class DescribeUserScramCredentialsResult(Struct):
    parts = (
        Field("user", String),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("credential_infos", Array(CredentialInfo)),
    )


class DescribeUserScramCredentialsResponse(Response):
    api = "describe_user_scram_credentials"
    key = 50
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("results", Array(DescribeUserScramCredentialsResult)),
    )


class UserName(Struct):
    parts = (Field("name", String),)


class DescribeUserScramCredentialsRequest(Request):
    """``users=None`` selects all users."""

    api = "describe_user_scram_credentials"
    key = 50
    versions = (0, 0)
    flexible_from = 0
    kafka = "2.7"
    response = DescribeUserScramCredentialsResponse
    throttle_from = 0
    parts = (Field("users", Nullable(Array(UserName)), default=()),)
