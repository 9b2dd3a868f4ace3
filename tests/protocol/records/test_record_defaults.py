"""A unit test can build a Record from only the fields that it needs."""

import pytest

import kiel
from kiel.protocol.records import pure


@pytest.mark.parametrize("kind", [kiel.Record, pure.Record], ids=["chosen", "pure"])
def test_fields_have_defaults(kind):
    assert tuple(kind(value=5)) == ("", 0, 0, -1, "create", None, 5, [])
    assert tuple(kind("orders", offset=7, key=b"k")) == ("orders", 0, 7, -1, "create", b"k", None, [])
    kind().headers.append(("by", b"ann"))
    assert kind().headers == []
