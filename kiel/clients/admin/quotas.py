"""Admin operations for client quotas."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from kiel import settings
from kiel.clients.admin.argument_validation import check_mapping
from kiel.clients.admin.per_resource_results import checked, error_of
from kiel.clients.admin.request_router import RequestRouter
from kiel.exc import BrokerError, ConfigurationError
from kiel.protocol import client_quotas

# The name of the default user, client id or IP address, as Kafka's tools print it.
DEFAULT_ENTITY = "<default>"

# Kafka's names for the fields of QuotaEntity.
_ENTITY_TYPES = ("user", "client-id", "ip")


class QuotaEntity(NamedTuple):
    """The subject of a quota: a ``user``, a ``client_id``, both, or an ``ip`` address.

    The name "<default>" (``DEFAULT_ENTITY``) covers all that have no quota of their own.
    """

    user: str | None = None
    client_id: str | None = None
    ip: str | None = None


class QuotaAdmin(RequestRouter):
    """Describes and alters client quotas."""

    async def describe_quotas(
        self, user: str | None = None, client_id: str | None = None, ip: str | None = None
    ) -> dict[QuotaEntity, dict[str, float]]:
        """Return {:class:`QuotaEntity`: {quota name: value}}. Requires Kafka 2.6.

        The arguments are filters, and None matches any value.
        """
        components = [
            client_quotas.QuotaFilterComponent(
                entity_type=part.entity_type,
                match_type=client_quotas.MATCH_DEFAULT if part.entity_name is None else client_quotas.MATCH_NAME,
                match=part.entity_name,
            )
            for part in _parts(QuotaEntity(user, client_id, ip))
        ]
        request = client_quotas.DescribeClientQuotasRequest(components=components)
        found = await self._ask("quotas", self._at_any, request)
        return {entity: found[entity] for entity in sorted(found, key=lambda each: [name or "" for name in each])}

    def handle_describe_client_quotas_response(
        self, response: client_quotas.DescribeClientQuotasResponse
    ) -> dict[str, Any]:
        """Return {"quotas": {QuotaEntity: {quota name: value}}, or BrokerError}."""
        found = {
            _entity(entry.entity): dict(sorted((each.key, each.value) for each in entry.values))
            for entry in response.entries or ()
        }
        return {"quotas": error_of(response, "quotas") or found}

    async def alter_quotas(
        self, changes: Mapping[QuotaEntity, Mapping[str, float | None]], validate_only: bool = False
    ) -> None:
        """Apply {:class:`QuotaEntity`: {quota name: value}}. None removes a quota. Requires Kafka 2.6.

        Kafka's quotas are "producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"
        and, for IP addresses, "connection_creation_rate". `validate_only` checks the request without applying it.
        """
        check_mapping("changes", changes, "{QuotaEntity: {quota name: value}}", Mapping)
        entries = {entity: _alteration(entity, quotas) for entity, quotas in changes.items()}

        def request(entities: list[QuotaEntity]) -> client_quotas.AlterClientQuotasRequest:
            return client_quotas.AlterClientQuotasRequest(
                entries=[entries[each] for each in entities], validate_only=validate_only
            )

        checked(await self._request_each(entries, self._at_controller, request, not validate_only))

    def handle_alter_client_quotas_response(
        self, response: client_quotas.AlterClientQuotasResponse
    ) -> dict[QuotaEntity, BrokerError | None]:
        """Return {QuotaEntity: None or BrokerError}."""
        return {_entity(each.entity): error_of(each, str(_entity(each.entity))) for each in response.entries}


def _alteration(entity: QuotaEntity, quotas: Mapping[str, float | None]) -> client_quotas.QuotaAlteration:
    if not isinstance(entity, QuotaEntity) or entity == QuotaEntity():
        raise ConfigurationError("each key of changes must be a QuotaEntity with a user, client_id or ip")
    operations = [
        client_quotas.QuotaOperation(
            key=settings.text("a quota name", name),
            value=0.0 if value is None else float(settings.number("a quota", value)),
            remove=value is None,
        )
        for name, value in quotas.items()
    ]
    return client_quotas.QuotaAlteration(entity=_parts(entity), ops=operations)


def _parts(entity: QuotaEntity) -> list[client_quotas.QuotaEntityPart]:
    return [
        client_quotas.QuotaEntityPart(
            entity_type=kind, entity_name=None if name == DEFAULT_ENTITY else settings.text(kind, name)
        )
        for kind, name in zip(_ENTITY_TYPES, entity)
        if name is not None
    ]


def _entity(parts: list[client_quotas.QuotaEntityPart]) -> QuotaEntity:
    names = {each.entity_type: DEFAULT_ENTITY if each.entity_name is None else each.entity_name for each in parts}
    return QuotaEntity(*map(names.get, _ENTITY_TYPES))
