"""An annotation that the stub allows can also be evaluated."""

import ast
import pathlib
import typing

import pytest

import kiel
from kiel.clients.consumer import BaseConsumer
from kiel.protocol.records import pure


def generic_classes():
    package = pathlib.Path(kiel.__file__).parent
    paths = sorted([*package.glob("clients/*.pyi"), *package.glob("**/__init__.py"), package / "share/consumer.py"])
    classes = [each for path in paths for each in ast.parse(path.read_bytes()).body if isinstance(each, ast.ClassDef)]
    generic = [each.name for each in classes if any(isinstance(base, ast.Subscript) for base in each.bases)]
    return [getattr(kiel, name) for name in generic if name in kiel.__all__] + [BaseConsumer]


def test_stub_parser_finds_generic_classes():
    assert {kiel.Record, kiel.GroupedConsumer, kiel.Table} <= set(generic_classes())


@pytest.mark.parametrize("kind", generic_classes() + [pure.Record])
@pytest.mark.parametrize("parameters", [(int,), (int, str)])
def test_generic_class_can_be_subscripted(kind, parameters):
    alias = kind[parameters]
    assert typing.get_args(alias | None) == (alias, type(None))
    assert (typing.get_origin(alias), typing.get_args(alias)) == (kind, parameters)


def test_subscripted_class_can_be_called_and_subclassed():
    class Orders(kiel.SingleConsumer[int]):
        pass

    assert isinstance(Orders("localhost"), kiel.SingleConsumer)
    assert type(kiel.Table[str, int]("localhost", "prices")) is kiel.Table
    assert kiel.Record[int]("t", 0, 0, 0, "create", None, 7, []).value == 7
