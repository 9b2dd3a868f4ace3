"""Decodes large messages in short steps, so that the caller can yield to the event loop.

Arrays make a message large, so they are processed a few items at a time, including nested arrays. Everything else goes
through the codec's own readers, so results and errors are identical. Each generator yields None after a
step, and yields its result last.
"""

from collections.abc import Callable, Iterator
from typing import Any

from kiel.protocol import codec, compiled_codec
from kiel.protocol.primitives import Array, Fixed
lazy from kiel.protocol.structs import Field, Struct

type Reader = Callable[[bytes, int, int], Iterator[Any]]

# A step of this size takes a fraction of a millisecond for any item type.
ITEMS_A_STEP = 50


def finish(steps: Iterator[Any]) -> Any:
    """Run a step generator to completion and return its result."""
    result = None
    for result in steps:
        pass
    return result


def compile_steps(cls: type[Struct], version: int, compact: bool) -> Reader:
    """Return ``read(data, at, end)``, a generator that finally yields (struct, next position)."""
    read_short = compiled_codec.short_reader(cls, version, compact)
    read_long = _struct_reader(cls, version, compact)

    def read(data: bytes, at: int, end: int) -> Iterator[Any]:
        # A fetch response is usually large because of its records, which are not decoded here.
        result = read_short and read_short(data, at, end, ITEMS_A_STEP)
        return iter([result]) if result else read_long(data, at, end)

    return read


def _is_long(field: Field | None) -> bool:
    """Whether a field is an array that must be processed item by item."""
    if field is None or field.lenient:
        return False
    return isinstance(field.kind, Array) and not isinstance(field.kind.of, Fixed)


def _has_long(kind: object) -> bool:
    return any(_is_long(field) for field in getattr(kind, "parts", ()))


def _struct_reader(cls: type[Struct], version: int, compact: bool) -> Reader:
    parts: list[tuple[Callable[..., int], Any, Reader | None]] = [
        (step, field.name, _array_reader(field, version, compact)) if _is_long(field) else (step, None, None)
        for field, step in codec.reading_steps(cls, version, compact)
    ]

    def read(data: bytes, at: int, end: int) -> Iterator[Any]:
        struct = cls()
        values = vars(struct)
        for step, name, read_array in parts:
            if read_array is None:
                at = step(values, data, at, end)
                continue
            for result in read_array(data, at, end):
                if result is None:
                    yield None
            values[name], at = result
        yield struct, at

    return read


def _array_reader(field: Field, version: int, compact: bool) -> Reader:
    of = field.kind.of
    read_count, read_items = codec.array_readers(field, version, compact)
    read_item = _struct_reader(of, version, compact) if _has_long(of) else None

    def read(data: bytes, at: int, end: int) -> Iterator[Any]:
        left, at = read_count(data, at, end)
        if left is None:
            yield None, at
            return
        items: list[Any] = []
        while left:
            if read_item is None:
                count = min(left, ITEMS_A_STEP)
                some, at = read_items(data, at, end, count)
                items += some
                left -= count
            else:
                for result in read_item(data, at, end):
                    if result is None:
                        yield None
                item, at = result
                items.append(item)
                left -= 1
            yield None
        yield items, at

    return read
