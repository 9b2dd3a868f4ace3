"""Fields and structs: the declarations that the codecs compile, and that `schema` builds messages from."""

import functools
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from kiel.protocol.primitives import Array, Bytes, Nullable, Records

_UNSET = object()


class Field:
    """One field of a struct.

    :param since: the first version with the field
    :param until: the last version with the field, or None for no limit
    :param default: the value if none is given or the version lacks the field; otherwise 0, empty, or None if Nullable
    :param ignorable: versions that lack the field omit it, whatever its value
    :param nullable_since: the first version in which the value may be None
    :param tag: makes this a tagged field, from version `tagged_since` (`since` by default)
    :param lenient: decode an illegal null as the default; librdkafka's mock cluster sends these in error responses
    :param sensitive: the value may be a secret, so repr() hides it
    """

    def __init__(
        self,
        name: str,
        kind: Any,
        since: int = 0,
        until: int | None = None,
        default: Any = _UNSET,
        ignorable: bool = False,
        nullable_since: int | None = None,
        tag: int | None = None,
        tagged_since: int | None = None,
        lenient: bool = False,
        sensitive: bool = False,
    ) -> None:
        self.name = name
        self.since = since
        self.until = until
        self.ignorable = ignorable
        self.kind = kind.of if isinstance(kind, Nullable) else kind
        self.lenient = lenient
        self.sensitive = sensitive
        self.nullable_since = since if isinstance(kind, Nullable) else nullable_since
        self.tag = tag
        self.tagged_since = since if tagged_since is None else tagged_since
        if default is not _UNSET:
            self.default = default
        elif isinstance(kind, Nullable):
            self.default = None
        elif isinstance(self.kind, Array):
            self.default = ()
        else:
            self.default = getattr(self.kind, "default", _UNSET)
        is_struct = self.default is _UNSET
        self.mutable = is_struct or (isinstance(self.kind, Array) and self.default is not None)
        # Creates a mutable field's default.
        self.factory: Callable[[], Any] | None = None
        if self.mutable:
            self.factory = _default_factory(self.kind) if is_struct else functools.partial(list, self.default)

    def fresh(self) -> Any:
        """Return the default value, as a new object if it is mutable."""
        return self.default if self.factory is None else self.factory()

    def exists_at(self, version: int) -> bool:
        return self.since <= version and (self.until is None or version <= self.until)

    def tagged_at(self, version: int) -> bool:
        return self.tag is not None and self.exists_at(version) and version >= self.tagged_since

    def in_body(self, version: int) -> bool:
        """Whether the version has it as an ordinary field, not a tagged one."""
        return self.exists_at(version) and not self.tagged_at(version)

    def nullable_at(self, version: int) -> bool:
        return self.nullable_since is not None and version >= self.nullable_since

    def __repr__(self) -> str:
        return "Field(%r, %r)" % (self.name, self.kind)


def _default_factory(cls: type[Struct]) -> Callable[[], Struct]:
    """Return a factory for default instances of `cls`. It copies a prototype if all the values are immutable.

    That saves an awaited produce() 1% of its instructions. Every partition in a Fetch response has three such structs.
    """
    if any(field.mutable for field in cls.parts):
        return cls
    values = vars(cls())
    new = cls.__new__

    def make() -> Struct:
        struct = new(cls)
        struct.__dict__ = values.copy()
        return struct

    return make


def constructor(cls: type[Struct]) -> Callable[..., Any]:
    """Return a function that creates a `cls` from all its fields. It saves an awaited produce() 4% in instructions.

    Like a named tuple's, its source is generated, so that the interpreter binds the arguments.
    """
    names = [field.name for field in cls.parts]
    lines = ["def create(%s):" % ", ".join(names), "_struct = _new(_cls)"]
    lines += ["_struct.%s = %s" % (name, name) for name in names] + ["return _struct"]
    scope: Any = {"_new": object.__new__, "_cls": cls}
    exec("\n    ".join(lines), scope)
    create: Callable[..., Any] = scope["create"]
    return create


class Struct:
    """Holds the fields that `parts` declares. Omitted fields get their defaults."""

    parts: tuple[Field, ...] = ()
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, **values: Any) -> None:
        for field in self.parts:
            if field.name not in values:
                values[field.name] = field.fresh()
        if len(values) > len(self.parts):
            unknown = set(values) - {field.name for field in self.parts}
            raise TypeError("%s has no field %s" % (type(self).__name__, ", ".join(sorted(unknown))))
        self.__dict__.update(values)

    # Type checkers cannot see the attributes that `parts` declares. At run time, these would slow down every access.
    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...

        def __setattr__(self, name: str, value: Any) -> None: ...

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        return all(getattr(self, field.name) == getattr(other, field.name) for field in self.parts)

    def __repr__(self) -> str:
        return "%s(%s)" % (type(self).__name__, ", ".join(self._describe_fields()))

    def _describe_fields(self) -> Iterator[str]:
        """Yield the non-default fields. Long lists and bytes, which may be secret, show only their length."""
        for field in self.parts:
            value = getattr(self, field.name)
            if value == field.fresh():
                continue
            if field.sensitive:
                yield "%s=<hidden>" % field.name
            elif value is not None and field.kind in (Bytes, Records):
                yield "%s=<%d bytes>" % (field.name, len(value))
            elif value is not None and isinstance(field.kind, Array) and len(value) > 3:
                yield "%s=<%d>" % (field.name, len(value))
            else:
                yield "%s=%r" % (field.name, value)
