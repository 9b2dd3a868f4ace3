"""Refuses a call that would bypass a subclass's override, which may filter, redact or commit records."""

import functools
from collections.abc import Callable

from kiel.exc import UsageError


def _refuse(client_class: type, call: str, *methods: str) -> None:
    """Raise UsageError if the class overrides one of `methods`, which `call` does not use.

    A class that also overrides `call` has decided what that call does.
    """
    if _is_overridden(client_class, call):
        return
    for method in methods:
        if _is_overridden(client_class, method):
            name = client_class.__name__
            raise UsageError(f"{call}() would bypass {name}.{method}(); call {method}(), or override {call}() too")


# Every consume() calls this.
refuse: Callable[..., None] = functools.lru_cache(256)(_refuse)


def _is_overridden(client_class: type, method: str) -> bool:
    owner = next(each for each in client_class.__mro__ if method in vars(each))
    return not owner.__module__.startswith("kiel.")
