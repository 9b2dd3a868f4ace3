"""Every public attribute of a client is either a setting or documented in the API reference."""

import glob
import os
import re

import pytest

import kiel
from kiel import settings
from tests.docs import blocks

CLIENTS = [
    kiel.SingleConsumer("localhost"),
    kiel.ManagedConsumer("localhost", "g", ["t"]),
    kiel.GroupedConsumer("localhost", "g", "localhost"),
    kiel.Producer("localhost"),
]
CLIENTS += [kiel.Admin("localhost"), kiel.ShareConsumer("localhost", "g", ["t"])]
CLIENTS += [kiel.BlockingProducer("localhost")]


def documented():
    """Return the class members and attributes that docs/api_*.rst list."""
    text = "\n".join(blocks.page(path) for path in glob.glob(os.path.join(blocks.ROOT, "docs", "api_*.rst")))
    listed = re.findall(r":members:((?: *[\w, ]+\n)+)", text) + re.findall(r"\.\. attribute::((?: *\w+\n)+)", text)
    return {name for names in listed for name in re.findall(r"\w+", names)}


def public(client):
    return {name for name in dir(client) if not name.startswith("_")}


@pytest.mark.parametrize("client", CLIENTS, ids=lambda client: type(client).__name__)
def test_every_public_client_attribute_is_documented(client):
    assert public(client) - settings.names(type(client)) - documented() == set()


@pytest.mark.parametrize("name", ["Admin", "BlockingProducer", "GroupedConsumer", "ShareConsumer", "Table"])
def test_optional_client_is_available_from_kiel_clients(name):
    assert getattr(kiel.clients, name) is getattr(kiel, name)


def test_api_page_parser_finds_known_members():
    assert {"consume", "produce", "allocation", "closing"} <= documented()
