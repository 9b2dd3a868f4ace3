"""The subclassing reference lists the response handlers that each client has."""

import re

import pytest

import kiel
from tests.docs import blocks


def documented_handlers(client: str) -> set:
    table = blocks.page("docs/extending_reference.rst").partition(".. _response-handlers:")[2]
    found = set()
    for clients, apis in re.findall(r"\* - (.+)\n((?: {5}.+\n)+)", table):
        if client in clients.split(", "):
            found.update(re.findall(r"``(\w+)``", apis))
    return found


@pytest.mark.parametrize(
    "client", ["SingleConsumer", "GroupedConsumer", "ManagedConsumer", "ShareConsumer", "Producer", "Admin"]
)
def test_every_response_handler_is_listed(client: str) -> None:
    attributes = " ".join(dir(getattr(kiel, client)))
    assert documented_handlers(client) == set(re.findall(r"\bhandle_(\w+)_response\b", attributes))
