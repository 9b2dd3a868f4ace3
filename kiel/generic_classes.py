"""Lets a class that the stubs declare generic be subscripted at run time, as in ``Record[Order]``."""

import types
from typing import Any


def subscript(cls: type, parameters: Any) -> types.GenericAlias:
    """A ``__class_getitem__``."""
    return types.GenericAlias(cls, parameters)
