"""A read-only Mapping of a dict that can be replaced, with the speed and the thread safety of the dict itself.

``list(mapping.items())`` is atomic only if no Python code runs once the iterator exists, because the interpreter could
switch threads there. ``list`` asks for the length at that point, and ``dict`` looks up each key. Those special methods
are therefore properties that return the dict's own methods, by way of ``attrgetter``, which is written in C.
"""

import operator
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import TYPE_CHECKING, Any, NoReturn

from kiel.exc import UsageError


def _forward(path: str) -> Any:
    return property(operator.attrgetter(path))


class _NotLoaded:
    """Stands for the dict and its views until there is one."""

    def __init__(self, message: str) -> None:
        self._message = message

    def _raise(self, *arguments: object) -> NoReturn:
        raise UsageError(self._message)

    __getitem__ = __iter__ = __len__ = __contains__ = get = copy = _raise


class DictProxy[K, V](Mapping[K, V]):
    """Reads raise UsageError with `message` until the first ``_serve``. Views follow a replacement of the dict."""

    def __init__(self, message: str) -> None:
        self._dict: Any = _NotLoaded(message)
        self._keys: Any = self._dict
        self._values: Any = self._dict
        self._items: Any = self._dict

    def _serve(self, new: Mapping[K, V]) -> None:
        self._dict, self._keys, self._values, self._items = new, new.keys(), new.values(), new.items()

    if TYPE_CHECKING:

        def __getitem__(self, key: K) -> V: ...
        def __iter__(self) -> Iterator[K]: ...
        def __len__(self) -> int: ...

    else:
        __getitem__ = _forward("_dict.__getitem__")
        __iter__ = _forward("_dict.__iter__")
        __len__ = _forward("_dict.__len__")

        # Type checkers use the overloads of Mapping.get.
        def get[T](self, key: K, default: T | None = None) -> V | T | None:
            """Return the key's value, or `default`."""
            return self._dict.get(key, default)

    def __contains__(self, key: object) -> bool:
        return key in self._dict

    def copy(self) -> dict[K, V]:
        """Return the current contents as a new dict. The values are shared."""
        copied: dict[K, V] = self._dict.copy()
        return copied

    def keys(self) -> KeysView[K]:
        return _Keys(self)

    def values(self) -> ValuesView[V]:
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        return _Items(self)


def _unwrap(operand: Any) -> Any:
    return operand.current if isinstance(operand, _SetOperators) else operand


def _binary(function: Callable[[Any, Any], Any]) -> Any:
    return lambda view, other: function(view.current, _unwrap(other))


def _reflected(function: Callable[[Any, Any], Any]) -> Any:
    return lambda view, other: function(other, view.current)


class _SetOperators:
    """The inherited operators would iterate in Python."""

    current: Any

    __eq__ = _binary(operator.eq)
    __lt__ = _binary(operator.lt)
    __le__ = _binary(operator.le)
    __gt__ = _binary(operator.gt)
    __ge__ = _binary(operator.ge)
    __and__ = _binary(operator.and_)
    __or__ = _binary(operator.or_)
    __sub__ = _binary(operator.sub)
    __xor__ = _binary(operator.xor)
    __rand__ = _reflected(operator.and_)
    __ror__ = _reflected(operator.or_)
    __rsub__ = _reflected(operator.sub)
    __rxor__ = _reflected(operator.xor)
    isdisjoint = _binary(lambda view, other: view.isdisjoint(other))


class _View:
    """``current`` is the view of the dict that is served now."""

    current: Any

    __iter__ = _forward("current.__iter__")
    __len__ = _forward("current.__len__")

    def __contains__(self, item: object) -> bool:
        return item in self.current


class _Keys(_View, _SetOperators, KeysView[Any]):
    current = _forward("_mapping._keys")


class _Values(_View, ValuesView[Any]):
    current = _forward("_mapping._values")


class _Items(_View, _SetOperators, ItemsView[Any, Any]):
    current = _forward("_mapping._items")
