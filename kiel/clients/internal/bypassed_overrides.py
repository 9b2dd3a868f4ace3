"""Refuses a call that would bypass a subclass's override, which may filter, redact or commit records."""

import functools
from collections.abc import Callable

from kiel.exc import UsageError
from kiel.runtime.overrides import is_defined_by_subclass


def _refuse(client_class: type, call: str, *methods: str) -> None:
    """Raise UsageError if the class overrides one of `methods`, which `call` does not use.

    A class that also overrides `call` has decided what that call does.
    """
    if is_defined_by_subclass(client_class, call):
        return
    for method in methods:
        if is_defined_by_subclass(client_class, method):
            name = client_class.__name__
            raise UsageError(f"{call}() would bypass {name}.{method}(); call {method}(), or override {call}() too")


# Every consume() calls this.
refuse: Callable[..., None] = functools.lru_cache(256)(_refuse)
