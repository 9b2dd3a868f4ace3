"""Lets a class that the stubs declare generic be subscripted at run time, as in ``Record[Order]``."""

import types
from typing import Any


def subscript(cls: type, parameters: Any) -> Any:
    """A ``__class_getitem__``. Unlike that of ``typing.Generic``, it allows omitting parameters that have defaults."""
    alias = getattr(types, "GenericAlias", None)  # Python 3.9
    return cls if alias is None else alias(cls, parameters)
