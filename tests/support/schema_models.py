"""Defines a model class with each supported library."""

import dataclasses

import msgspec
import pydantic
import pytest


def dataclass(name, **fields):
    return dataclasses.make_dataclass(name, list(fields.items()))


def struct(name, **fields):
    return msgspec.defstruct(name, list(fields.items()), tag=True)


def base_model(name, **fields):
    return pydantic.create_model(name, **{key: (kind, ...) for key, kind in fields.items()})


each_library = pytest.mark.parametrize("define", [dataclass, struct, base_model])
