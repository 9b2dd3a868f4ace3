"""AlterConfigs: replace all configs of a topic, broker or group (KIP-133). IncrementalAlterConfigs supersedes it."""

from kiel.protocol.incremental_alter_configs import AlterConfigsResourceResponse
from kiel.protocol.primitives import Array, Boolean, Int8, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class AlterConfigsResponse(Response):
    api = "alter_configs"
    key = 33
    versions = (0, 2)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("responses", Array(AlterConfigsResourceResponse)),
    )


class AlterableConfig(Struct):
    parts = (
        Field("name", String),
        Field("value", Nullable(String), default="", sensitive=True),
    )


class AlterConfigsResource(Struct):
    parts = (
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("configs", Array(AlterableConfig)),
    )


class AlterConfigsRequest(Request):
    """Configs that a resource omits revert to their defaults."""

    api = "alter_configs"
    key = 33
    versions = (0, 2)
    flexible_from = 2
    kafka = "0.11"
    response = AlterConfigsResponse
    throttle_from = 1
    parts = (
        Field("resources", Array(AlterConfigsResource)),
        Field("validate_only", Boolean),
    )
