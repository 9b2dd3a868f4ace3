"""Finds out whether an application has replaced a method."""

from typing import Any


def function_of(method: Any) -> Any:
    """Return the function of a bound method. Anything else, such as a property, is its own function."""
    return getattr(method, "__func__", method)


def is_inherited(method: Any, function: Any) -> bool:
    """Whether calling `method` runs `function`, and not a subclass's override or a patch of the class or instance."""
    return function_of(method) is function


def is_defined_by_subclass(client_class: type, name: str) -> bool:
    """Whether an application's class defines the method. A tracing agent's patch of kiel's own class does not count."""
    owner = next(each for each in client_class.__mro__ if name in vars(each))
    return not owner.__module__.startswith("kiel.")
