"""DescribeConfigs: topic and broker configs, and their sources."""

from collections.abc import Iterable

from kiel.protocol.primitives import Array, Boolean, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class DescribeConfigsSynonym(Struct):
    parts = (
        Field("name", String, since=1),
        Field("value", Nullable(String), since=1, default=""),
        Field("source", Int8, since=1),
    )


class DescribeConfigsResourceResult(Struct):
    parts = (
        Field("name", String),
        Field("value", Nullable(String), default=""),
        Field("read_only", Boolean),
        Field("is_default", Boolean, until=0),
        Field("config_source", Int8, since=1, default=-1, ignorable=True),
        Field("is_sensitive", Boolean),
        Field("synonyms", Array(DescribeConfigsSynonym), since=1, ignorable=True),
        Field("config_type", Int8, since=3, ignorable=True),
        Field("documentation", Nullable(String), since=3, default="", ignorable=True),
    )


class DescribeConfigsResult(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("configs", Array(DescribeConfigsResourceResult)),
    )


class DescribeConfigsResponse(Response):
    api = "describe_configs"
    key = 32
    versions = (0, 4)
    flexible_from = 4
    parts = (
        Field("throttle_time_ms", Int32),
        Field("results", Array(DescribeConfigsResult)),
    )


class DescribeConfigsResource(Struct):
    parts = (
        Field("resource_type", Int8),
        Field("resource_name", String),
        Field("configuration_keys", Nullable(Array(String)), default=()),
    )


class DescribeConfigsRequest(Request):
    api = "describe_configs"
    key = 32
    versions = (0, 4)
    flexible_from = 4
    kafka = "0.11"
    response = DescribeConfigsResponse
    throttle_from = 2
    parts = (
        Field("resources", Array(DescribeConfigsResource)),
        Field("include_synonyms", Boolean, since=1),
        Field("include_documentation", Boolean, since=3),
    )


def all_configs_request(resource_type: int, names: Iterable[str]) -> DescribeConfigsRequest:
    """Return a request for every config of these resources. The caller picks those that it needs.

    Some servers mishandle ``configuration_keys``; Kafka itself had such a bug (KAFKA-12235).
    """
    resources = [
        DescribeConfigsResource(resource_type=resource_type, resource_name=name, configuration_keys=None)
        for name in names
    ]
    return DescribeConfigsRequest(resources=resources)
