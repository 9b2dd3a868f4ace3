"""Selects the compiled struct codec if available. It delegates unusual cases to the pure-Python codec.

KIEL_PURE=1 forces the pure-Python codec.
"""

from kiel.protocol import codec
from kiel.protocol.primitives import Array, Bytes, Fixed, Records, String
from kiel.protocol.records import implementation

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, List, Optional, Tuple, Type  # noqa: F401

    from kiel.protocol.structs import Field, Struct  # noqa: F401

compiled = None  # type: Any
if implementation == "compiled":
    try:
        from kiel.protocol import compiled  # type: ignore[attr-defined, no-redef]
    except ImportError:  # only the records extension was built
        pass

# Maps ``struct`` formats to the compiled codec's fixed-width type codes.
_CODES = {"?": "?", "b": "b", "h": "h", "H": "H", "i": "i", "I": "I", "q": "q", "16s": "s"}


def compile_plan(cls, version, compact):
    # type: (Type[Struct], int, bool) -> codec.Plan
    """Return a plan equivalent to that of codec.compile_plan."""
    slow = codec.compile_plan(cls, version, compact)
    if compiled is None:
        return slow
    return codec.Plan(_reader(cls, version, compact, slow.read).read, _writer(cls, version, compact, slow.write).write)


def short_reader(cls, version, compact):
    # type: (Type[Struct], int, bool) -> Optional[Callable[[bytes, int, int, int], Optional[Tuple[Struct, int]]]]
    """Return the compiled ``read_short`` function for a struct, or None if there is none."""
    return _reader(cls, version, compact).read_short if compiled is not None and _counts_items(cls) else None


def _counts_items(cls):
    # type: (Type[Struct]) -> bool
    """Whether the compiled codec reads all arrays itself. It delegates arrays of strings."""
    items = [field.kind.of for field in cls.parts if isinstance(field.kind, Array)]
    return all(_counts_items(item) if hasattr(item, "parts") else isinstance(item, Fixed) for item in items)


def _reader(cls, version, compact, slow=None):
    # type: (Type[Struct], int, bool, Optional[Callable[..., Any]]) -> Any
    shared, fresh = codec.absent(cls, version)
    fields = list(cls.parts)  # type: List[Field]
    parts = [_part(field, version, compact, _reader, codec.field_reader) for field in fields if field.in_body(version)]
    if compact:
        parts.append(compiled.Part(compiled.Kind.TAGS, None, other=codec.tags_reader(cls, version)))
    return compiled.Reader(cls, shared, fresh, parts, compact, slow)


def _writer(cls, version, compact, slow=None):
    # type: (Type[Struct], int, bool, Optional[Callable[..., Any]]) -> Any
    fields = list(cls.parts)  # type: List[Field]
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


def _part(field, version, compact, of_struct, of_field):
    # type: (Field, int, bool, Callable[..., Any], Callable[[Field, int, bool], Any]) -> Any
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
