"""Admin operations for ACLs and SCRAM credentials."""

import asyncio
import hashlib
import os
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kiel import settings
from kiel.clients.admin.argument_validation import texts
from kiel.clients.admin.per_resource_results import checked, error_of, first_error
from kiel.clients.admin.request_router import RequestRouter
from kiel.exc import BrokerError, ConfigurationError
from kiel.protocol import errors
from kiel.protocol.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from kiel.protocol.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from kiel.protocol.delete_acls import DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse
from kiel.protocol.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from kiel.protocol.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from kiel.protocol.structs import Struct
from kiel.sasl.scram import HASHES, LEAST_ITERATIONS

# Kafka's protocol codes. In a filter, ANY matches every value.
ANY = 1
RESOURCES = {
    "topic": 2,
    "group": 3,
    "cluster": 4,
    "transactional-id": 5,
    "delegation-token": 6,
    "user": 7,
}
OPERATIONS = {
    "all": 2,
    "read": 3,
    "write": 4,
    "create": 5,
    "delete": 6,
    "alter": 7,
    "describe": 8,
    "cluster-action": 9,
    "describe-configs": 10,
    "alter-configs": 11,
    "idempotent-write": 12,
    "create-tokens": 13,
    "describe-tokens": 14,
    "two-phase-commit": 15,
}
PATTERNS = {"match": 2, "literal": 3, "prefixed": 4}
PERMISSIONS = {"deny": 2, "allow": 3}

# The fixed name of the cluster resource.
CLUSTER = "kafka-cluster"

NOT_FOUND = errors.named("RESOURCE_NOT_FOUND").code

MECHANISMS = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
# Kafka accepts at most 16384 iterations.
ITERATIONS = 8192
MOST_ITERATIONS = 16384
SALT_BYTES = 24


class Acl(NamedTuple):
    """An access control list (ACL) entry.

    :param principal: type and name, such as "User:ann"
    :param operation: "read", "write", "all" or another Kafka operation
    :param resource: "topic", "group", "cluster", "transactional-id", "delegation-token" or "user"
    :param name: the resource name, or "*" for all
    :param pattern: "literal", or "prefixed" to treat `name` as a prefix
    :param host: the client's address, or "*" for all
    :param permission: "allow" or "deny"
    """

    principal: str
    operation: str
    resource: str
    name: str = CLUSTER
    pattern: str = "literal"
    host: str = "*"
    permission: str = "allow"


class AclAndUserAdmin(RequestRouter):
    """Lists, creates and deletes ACLs and SCRAM credentials."""

    async def list_acls(
        self,
        principal: str | None = None,
        operation: str | None = None,
        resource: str | None = None,
        name: str | None = None,
        pattern: str | None = None,
        host: str | None = None,
        permission: str | None = None,
    ) -> list[Acl]:
        """Return each :class:`Acl` that matches the filter. None or, for a fixed choice, "any" matches all.

        ``pattern="match"`` selects all literal, wildcard and prefixed ACLs that apply to `name`.
        """
        wanted = _filter(principal, operation, resource, name, pattern, host, permission)
        found: list[Acl] = await self._ask("ACLs", self._at_any, DescribeAclsRequest(**wanted))
        return found

    def handle_describe_acls_response(self, response: DescribeAclsResponse) -> dict[str, Any]:
        """Return {"ACLs": [Acl], or BrokerError}."""
        if response.error_code:
            return {"ACLs": error_of(response, "ACLs")}
        found = [_acl(each, resource) for resource in response.resources for each in resource.acls]
        return {"ACLs": sorted(found, key=lambda acl: (acl.resource, acl.name, acl))}

    async def create_acls(self, acls: Acl | Iterable[Acl]) -> None:
        """Create one :class:`Acl` or several."""
        wanted = list(acls) if isinstance(acls, Iterable) and not isinstance(acls, Acl) else [acls]
        if not all(isinstance(acl, Acl) for acl in wanted):
            raise ConfigurationError("acls must be a kiel.Acl or a list of them")
        parts = {acl: _creation(acl) for acl in wanted}

        def request(these: list[Acl]) -> CreateAclsRequest:
            return CreateAclsRequest(creations=[parts[acl] for acl in these])

        checked(await self._request_each(wanted, self._at_controller, request, True))

    def handle_create_acls_response(self, response: CreateAclsResponse) -> dict[Acl, BrokerError | None]:
        """Return {Acl: None or BrokerError}."""
        created = [_acl(each, each) for each in response.request.creations]
        return {acl: error_of(each, acl.principal) for acl, each in zip(created, response.results)}

    async def delete_acls(
        self,
        principal: str | None = None,
        operation: str | None = None,
        resource: str | None = None,
        name: str | None = None,
        pattern: str | None = None,
        host: str | None = None,
        permission: str | None = None,
    ) -> list[Acl]:
        """Delete and return the ACLs that ``list_acls()`` would match.

        At least one argument is required. To delete all ACLs, pass ``resource="any"``.
        """
        given = (principal, operation, resource, name, pattern, host, permission)
        if all(each is None for each in given):
            raise ConfigurationError('delete_acls() would delete all ACLs; pass a filter, or resource="any"')
        request = DeleteAclsRequest(filters=[DeleteAclsFilter(**_filter(*given))])
        results = await self._ask("ACLs", self._at_controller, request, True)
        return list(checked(results, first_error(results)))

    def handle_delete_acls_response(self, response: DeleteAclsResponse) -> dict[str, Any]:
        """Return {"ACLs": {matching Acl: None or BrokerError}, or BrokerError}."""
        (result,) = response.filter_results
        matches = {_acl(each, each): error_of(each, each.principal) for each in result.matching_acls}
        return {"ACLs": error_of(result, "ACLs") or matches}

    async def scram_users(self, users: str | Iterable[str] | None = None) -> dict[str, dict[str, int]]:
        """Return {user: {mechanism: iterations}} for users with SCRAM credentials. Requires Kafka 2.7."""
        # An empty list selects all users. So does null, but a broker that denies that request never responds.
        names = [] if users is None else [UserName(name=name) for name in texts("users", users)]
        if users is not None and not names:
            return {}
        results = await self._ask("users", self._at_controller, DescribeUserScramCredentialsRequest(users=names))
        return checked(results, first_error(results))

    def handle_describe_user_scram_credentials_response(
        self, response: DescribeUserScramCredentialsResponse
    ) -> dict[str, Any]:
        """Return {"users": {user: {mechanism: iterations} or BrokerError}, or BrokerError}."""
        users = {
            each.user: error_of(each, each.user)
            or {_name(MECHANISMS, info.mechanism): info.iterations for info in each.credential_infos}
            for each in sorted(response.results, key=lambda each: each.user)
            if each.error_code != NOT_FOUND
        }
        return {"users": error_of(response, "users") or users}

    async def set_scram_password(
        self, user: str, password: str, mechanism: str = "SCRAM-SHA-256", iterations: int = ITERATIONS
    ) -> None:
        """Set a user's SCRAM password. Only a salted hash is sent to the broker. Requires Kafka 2.7."""
        settings.one_of("mechanism", mechanism, sorted(MECHANISMS))
        settings.whole("iterations", iterations, LEAST_ITERATIONS, MOST_ITERATIONS)
        salt = os.urandom(SALT_BYTES)
        encoded = settings.secret("password", password).encode("utf-8")
        # Hashing would block the event loop for milliseconds.
        salted = await asyncio.get_running_loop().run_in_executor(
            None, hashlib.pbkdf2_hmac, HASHES[mechanism]().name, encoded, salt, iterations
        )
        upsertion = ScramCredentialUpsertion(
            name=settings.secret("user", user),
            mechanism=MECHANISMS[mechanism],
            iterations=iterations,
            salt=salt,
            salted_password=salted,
        )
        await self._ask(user, self._at_controller, AlterUserScramCredentialsRequest(upsertions=[upsertion]), True)

    async def delete_scram_password(self, user: str, mechanism: str = "SCRAM-SHA-256") -> None:
        """Delete a user's credentials for a SCRAM mechanism. Requires Kafka 2.7."""
        number = MECHANISMS[settings.one_of("mechanism", mechanism, sorted(MECHANISMS))]
        deletion = ScramCredentialDeletion(name=settings.text("user", user), mechanism=number)
        await self._ask(user, self._at_controller, AlterUserScramCredentialsRequest(deletions=[deletion]), True)

    def handle_alter_user_scram_credentials_response(
        self, response: AlterUserScramCredentialsResponse
    ) -> dict[str, BrokerError | None]:
        """Return {user: None or BrokerError}."""
        return {each.user: error_of(each, each.user) for each in response.results}


def _number(what: str, value: str | None, numbers: Mapping[str, int]) -> int:
    return ANY if value in (None, "any") else numbers[settings.one_of(what, value, sorted(numbers))]


def _name(numbers: Mapping[str, int], number: int) -> str:
    return next((name for name, each in numbers.items() if each == number), str(number))


def _filter(
    principal: str | None,
    operation: str | None,
    resource: str | None,
    name: str | None,
    pattern: str | None,
    host: str | None,
    permission: str | None,
) -> dict[str, Any]:
    if isinstance(principal, (list, tuple)):
        raise ConfigurationError("ACLs are selected by principal, operation and other filters; for one Acl, pass *acl")
    for what, value in ("principal", principal), ("name", name), ("host", host):
        if value is not None:
            settings.text(what, value)
    return dict(
        resource_type_filter=_number("resource", resource, RESOURCES),
        resource_name_filter=name,
        pattern_type_filter=_number("pattern", pattern, PATTERNS),
        principal_filter=principal,
        host_filter=host,
        operation=_number("operation", operation, OPERATIONS),
        permission_type=_number("permission", permission, PERMISSIONS),
    )


def _creation(acl: Acl) -> AclCreation:
    if ":" not in settings.text("principal", acl.principal):
        raise ConfigurationError('an ACL principal must start with its type, as in "User:ann"')
    if acl.pattern == "match":
        raise ConfigurationError('cannot create an ACL with pattern "match"; use "literal" or "prefixed"')
    if {None, "any"} & {acl.operation, acl.resource, acl.pattern, acl.permission}:
        raise ConfigurationError('an ACL requires an operation, resource, pattern and permission; "any" is for filters')
    return AclCreation(
        resource_type=_number("resource", acl.resource, RESOURCES),
        resource_name=settings.text("name", acl.name),
        resource_pattern_type=_number("pattern", acl.pattern, PATTERNS),
        principal=acl.principal,
        host=settings.text("host", acl.host),
        operation=_number("operation", acl.operation, OPERATIONS),
        permission_type=_number("permission", acl.permission, PERMISSIONS),
    )


def _acl(each: Struct, resource: Struct) -> Acl:
    """Build an Acl from an entry struct and the struct that describes its resource."""
    pattern = getattr(resource, "pattern_type", None) or resource.resource_pattern_type
    return Acl(
        each.principal,
        _name(OPERATIONS, each.operation),
        _name(RESOURCES, resource.resource_type),
        resource.resource_name,
        _name(PATTERNS, pattern),
        each.host,
        _name(PERMISSIONS, each.permission_type),
    )
