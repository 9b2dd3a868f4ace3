"""AlterUserScramCredentials: set or delete SCRAM credentials (KIP-554)."""

from kiel.protocol.primitives import Array, Bytes, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class AlterUserScramCredentialsResult(Struct):
    parts = (
        Field("user", String),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
    )


class AlterUserScramCredentialsResponse(Response):
    api = "alter_user_scram_credentials"
    key = 51
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("results", Array(AlterUserScramCredentialsResult)),
    )


class ScramCredentialDeletion(Struct):
    parts = (
        Field("name", String),
        Field("mechanism", Int8),
    )


class ScramCredentialUpsertion(Struct):
    parts = (
        Field("name", String),
        Field("mechanism", Int8),
        Field("iterations", Int32),
        Field("salt", Bytes),
        Field("salted_password", Bytes),
    )


class AlterUserScramCredentialsRequest(Request):
    api = "alter_user_scram_credentials"
    key = 51
    versions = (0, 0)
    flexible_from = 0
    kafka = "2.7"
    response = AlterUserScramCredentialsResponse
    throttle_from = 0
    parts = (
        Field("deletions", Array(ScramCredentialDeletion)),
        Field("upsertions", Array(ScramCredentialUpsertion)),
    )
