"""ListConfigResources: the topics, brokers and groups that have configs (KIP-1142)."""

from kiel.protocol.primitives import Array, Int8, Int16, Int32, String
from kiel.protocol.schema import Field, Request, Response, Struct

# The only resource type that version 0 lists
CLIENT_METRICS = 16


class ConfigResource(Struct):
    parts = (
        Field("resource_name", String),
        Field("resource_type", Int8, since=1, default=CLIENT_METRICS, ignorable=True),
    )


class ListConfigResourcesResponse(Response):
    api = "list_config_resources"
    key = 74
    versions = (0, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("config_resources", Array(ConfigResource)),
    )


class ListConfigResourcesRequest(Request):
    """An empty ``resource_types`` selects all types."""

    api = "list_config_resources"
    key = 74
    versions = (0, 1)
    flexible_from = 0
    kafka = "3.7"
    response = ListConfigResourcesResponse
    throttle_from = 0
    parts = (Field("resource_types", Array(Int8), since=1),)
