"""Selects the compiled struct codec if available. It delegates unusual cases to the pure-Python codec.

KIEL_PURE=1 forces the pure-Python codec.
"""

from collections.abc import Callable
from typing import Any

from kiel.protocol import codec
from kiel.protocol.primitives import Array, Bytes, Fixed, Records, String
from kiel.protocol.records import implementation
lazy from kiel.protocol.structs import Field, Struct

compiled: Any = None
if implementation == "compiled":
    try:
        from kiel.protocol import compiled  # type: ignore[attr-defined, no-redef]
    except ImportError:  # only the records extension was built
        pass

# Maps ``struct`` formats to the compiled codec's fixed-width type codes.
_CODES = {"?": "?", "b": "b", "h": "h", "H": "H", "i": "i", "I": "I", "q": "q", "16s": "s"}


def compile_plan(cls: type[Struct], version: int, compact: bool) -> codec.Plan:
    """Return a plan equivalent to that of codec.compile_plan."""
    slow = codec.compile_plan(cls, version, compact)
    if compiled is None:
        return slow
    return codec.Plan(_reader(cls, version, compact, slow.read).read, _writer(cls, version, compact, slow.write).write)


def short_reader(
    cls: type[Struct], version: int, compact: bool
) -> Callable[[bytes, int, int, int], tuple[Struct, int] | None] | None:
    """Return the compiled ``read_short`` function for a struct, or None if there is none."""
    return _reader(cls, version, compact).read_short if compiled is not None and _counts_items(cls) else None


def _counts_items(cls: type[Struct]) -> bool:
    """Whether the compiled codec reads all arrays itself. It delegates arrays of strings."""
    items = [field.kind.of for field in cls.parts if isinstance(field.kind, Array)]
    return all(_counts_items(item) if hasattr(item, "parts") else isinstance(item, Fixed) for item in items)


def _reader(cls: type[Struct], version: int, compact: bool, slow: Callable[..., Any] | None = None) -> Any:
    shared, fresh = codec.absent(cls, version)
    fields: list[Field] = list(cls.parts)
    parts = [_part(field, version, compact, _reader, codec.field_reader) for field in fields if field.in_body(version)]
    if compact:
        parts.append(compiled.Part(compiled.Kind.TAGS, None, other=codec.tags_reader(cls, version)))
    return compiled.Reader(cls, shared, fresh, parts, compact, slow)


def _writer(cls: type[Struct], version: int, compact: bool, slow: Callable[..., Any] | None = None) -> Any:
    fields: list[Field] = list(cls.parts)
    left_out = [(field.name, field.fresh()) for field in codec.never_left_out(cls, version)]
    parts = [
        _part(field, version, compact, _writer, lambda *about: codec.field_writer(cls, *about))
        for field in fields
        if field.in_body(version)
    ]
    if compact:
        tagged = [(field.name, field.fresh()) for field in fields if field.tagged_at(version)]
        parts.append(compiled.Part(compiled.Kind.TAGS, None, inner=tagged, other=codec.tags_writer(cls, version)))
    return compiled.Writer(left_out, parts, compact, slow)


def _part(
    field: Field,
    version: int,
    compact: bool,
    of_struct: Callable[..., Any],
    of_field: Callable[[Field, int, bool], Any],
) -> Any:
    """The Part for a field in a version's body."""
    kinds = compiled.Kind
    kind = field.kind
    nullable = field.nullable_at(version)
    item = kind.of if isinstance(kind, Array) else None
    if isinstance(kind, Fixed) and kind.code in _CODES:
        return compiled.Part(kinds.FIXED, field.name, _CODES[kind.code])
    if kind in (String, Bytes, Records) and not field.lenient:
        sized = {String: kinds.TEXT, Bytes: kinds.BYTES, Records: kinds.SPAN}[kind]
        return compiled.Part(sized, field.name, nullable=nullable)
    if isinstance(item, Fixed) and item.code in _CODES:
        return compiled.Part(kinds.NUMBERS, field.name, _CODES[item.code], nullable)
    if hasattr(item, "parts"):
        inner = of_struct(item, version, compact)
        return compiled.Part(kinds.STRUCTS, field.name, nullable=nullable, inner=inner, item=item)
    other = of_field(field, version, compact)
    if hasattr(kind, "parts") and not (nullable or field.lenient):
        return compiled.Part(kinds.STRUCT, field.name, inner=of_struct(kind, version, compact), other=other)
    return compiled.Part(kinds.OTHER, field.name, other=other)
