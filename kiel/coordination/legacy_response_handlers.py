"""Lets handlers that were written for kiel 0.9 see the responses to a member's own offset and coordinator requests.

Such a handler expects the layout of version 0, and returns flags instead of calling the inherited handler.
"""

from tornado import gen

from kiel.exc import KielError
from kiel.protocol.coordinator import Coordinator

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable  # noqa: F401

    from kiel.consuming.consumer_interface import GroupMember  # noqa: F401
    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.protocol.schema import Response  # noqa: F401


@gen.coroutine
def call(group, name, default, response):
    # type: (GroupContext, str, Callable[[GroupMember, Response], object], Response) -> Any
    """Call the override `name`. Unless it returns what `default` would, `default` reads the response afterwards."""
    overrides = group.assignment.overrides
    result = None
    if response.api == "group_coordinator":
        _fill_original_fields(response, group.name)
    try:
        result = yield overrides.call(name, response)
    except Exception as error:  # the override may raise anything
        overrides.warnings.warn(name, "%s() raised %r; kiel reads the response itself", name, error)
    raise gen.Return(result if isinstance(result, (dict, Coordinator, KielError)) else default(group.client, response))


def _fill_original_fields(response, group_name):
    # type: (Response, str) -> None
    found = response.coordinator(group_name)
    response.error_code = found.error_code
    response.node_id = found.node_id
    response.host = found.host
    response.port = found.port
