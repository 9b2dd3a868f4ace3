"""Lets a class that the stubs declare generic be subscripted at run time, as in ``Record[Order]``."""

import types

if False:  # Python 2.7 has no typing module.
    from typing import Any  # noqa: F401


def subscript(cls, parameters):
    # type: (type, Any) -> Any
    """A ``__class_getitem__``. Unlike that of ``typing.Generic``, it allows omitting parameters that have defaults."""
    alias = getattr(types, "GenericAlias", None)  # Python 3.9
    return cls if alias is None else alias(cls, parameters)
