"""The API reference shows Record's fields with either implementation."""

import inspect

from kiel import Record
from kiel.protocol.records import pure


def test_docstring_lists_every_field():
    assert inspect.getdoc(Record) == inspect.getdoc(pure.Record)
    for field in Record._fields:
        assert ":ivar %s:" % field in Record.__doc__
