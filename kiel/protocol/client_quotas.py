"""DescribeClientQuotas and AlterClientQuotas (KIP-546)."""

from kiel.protocol.primitives import Array, Boolean, Float64, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct

# Values of match_type
MATCH_NAME = 0
MATCH_DEFAULT = 1


class QuotaEntityPart(Struct):
    """``entity_name=None`` is the default entity of its type."""

    parts = (
        Field("entity_type", String),
        Field("entity_name", Nullable(String), default=""),
    )


class QuotaValue(Struct):
    parts = (
        Field("key", String),
        Field("value", Float64),
    )


class QuotaEntry(Struct):
    parts = (
        Field("entity", Array(QuotaEntityPart)),
        Field("values", Array(QuotaValue)),
    )


class DescribeClientQuotasResponse(Response):
    api = "describe_client_quotas"
    key = 48
    versions = (0, 1)
    flexible_from = 1
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("entries", Nullable(Array(QuotaEntry)), default=()),
    )


class QuotaFilterComponent(Struct):
    parts = (
        Field("entity_type", String),
        Field("match_type", Int8),
        Field("match", Nullable(String), default=""),
    )


class DescribeClientQuotasRequest(Request):
    api = "describe_client_quotas"
    key = 48
    versions = (0, 1)
    flexible_from = 1
    kafka = "2.6"
    response = DescribeClientQuotasResponse
    throttle_from = 0
    parts = (
        Field("components", Array(QuotaFilterComponent)),
        Field("strict", Boolean),
    )


class QuotaAlterationResult(Struct):
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("entity", Array(QuotaEntityPart)),
    )


class AlterClientQuotasResponse(Response):
    api = "alter_client_quotas"
    key = 49
    versions = (0, 1)
    flexible_from = 1
    parts = (
        Field("throttle_time_ms", Int32),
        Field("entries", Array(QuotaAlterationResult)),
    )


class QuotaOperation(Struct):
    parts = (
        Field("key", String),
        Field("value", Float64),
        Field("remove", Boolean),
    )


class QuotaAlteration(Struct):
    parts = (
        Field("entity", Array(QuotaEntityPart)),
        Field("ops", Array(QuotaOperation)),
    )


class AlterClientQuotasRequest(Request):
    api = "alter_client_quotas"
    key = 49
    versions = (0, 1)
    flexible_from = 1
    kafka = "2.6"
    response = AlterClientQuotasResponse
    throttle_from = 0
    parts = (
        Field("entries", Array(QuotaAlteration)),
        Field("validate_only", Boolean),
    )
