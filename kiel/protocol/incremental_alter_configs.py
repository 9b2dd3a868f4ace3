"""IncrementalAlterConfigs: change individual topic and broker configs (KIP-339)."""

from kiel.protocol.primitives import Array, Boolean, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class AlterConfigsResourceResponse(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("resource_type", Int8),
        Field("resource_name", String),
    )


class IncrementalAlterConfigsResponse(Response):
    api = "incremental_alter_configs"
    key = 44
    versions = (0, 1)
    flexible_from = 1
    parts = (
        Field("throttle_time_ms", Int32),
        Field("responses", Array(AlterConfigsResourceResponse)),
    )


class AlterableConfig(Struct):
    parts = (
        Field("name", String),
        Field("config_operation", Int8),
        Field("value", Nullable(String), default="", sensitive=True),
    )


class AlterConfigsResource(Struct):
    parts = (
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("configs", Array(AlterableConfig)),
    )


class IncrementalAlterConfigsRequest(Request):
    api = "incremental_alter_configs"
    key = 44
    versions = (0, 1)
    flexible_from = 1
    kafka = "2.3"
    response = IncrementalAlterConfigsResponse
    throttle_from = 0
    parts = (
        Field("resources", Array(AlterConfigsResource)),
        Field("validate_only", Boolean),
    )
