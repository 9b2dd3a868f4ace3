"""The fake broker's request handlers, with one module per API family.

A handler takes the BrokerNode, the Call and an InjectedError. It returns a response, a Future of one, None for no
response, or ``produce.CLOSE_CONNECTION``. Each module's ``APIS`` lists (request class, highest version, handler). The
version is explicit so that extending kiel's codec does not advertise behaviour that the handler lacks.
"""

from collections.abc import Callable
from typing import Any

from kiel.testing.apis import (
    classic_groups,
    committed_offsets,
    configs,
    consumer_groups,
    discovery,
    elections_and_reassignments,
    fetch,
    groups,
    produce,
    share_fetch,
    share_groups,
    topics,
    transactions,
)
lazy from kiel.protocol.schema import Request

type Api = tuple[type[Request], int, Callable[..., Any]]

_FAMILIES = (
    classic_groups,
    configs,
    consumer_groups,
    fetch,
    groups,
    discovery,
    committed_offsets,
    produce,
    elections_and_reassignments,
    share_fetch,
    share_groups,
    topics,
    transactions,
)
_APIS: list[Api] = [api for family in _FAMILIES for api in family.APIS]

REQUESTS: dict[int, type[Request]] = {request.key: request for request, _, _ in _APIS if request.key is not None}
VERSIONS = {str(request.api): (request.versions[0], highest) for request, highest, _ in _APIS}
HANDLERS = {request.api: handler for request, _, handler in _APIS}
