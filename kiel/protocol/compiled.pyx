# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False, cdivision=True
# cython: freethreading_compatible=True
"""Reads and writes structs as ``codec`` does, compiled, for as long as all is as usual.

``compiled_codec`` describes a struct. Whatever is unusual (a value of another type, data that is cut off) is left to
codec's functions, from the beginning of the struct: they can do it, or say what is wrong.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.pyport cimport PY_SSIZE_T_MAX
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport int8_t, int16_t, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from kiel.exc import ProtocolError
from kiel.protocol.primitives import Span

cdef enum:
    LONGEST_STRING = 0x7FFF
    # What is longer isn't copied into the Sink.
    SINK_BYTES = 1024
    UVARINT_BYTES = 5
    # Lengths that aren't lengths
    NULL_LENGTH = -1
    UNUSUAL = -2

# What parts a struct may have. OTHER is for one of codec's functions.
cpdef enum Kind:
    FIXED, TEXT, BYTES, SPAN, STRUCT, STRUCTS, NUMBERS, TAGS, OTHER


@cython.final
cdef class Part:
    """One field: `code` is its format in the struct module ("s" for a Uuid), `inner` the Reader or Writer of items.

    `item` is the class of these, and `other` codec's function. The part TAGS has no name; for a Writer its `inner` is
    [(name, default)] of what may be tagged.
    """

    cdef Kind kind
    cdef object name, inner, item, other
    cdef char code
    cdef bint nullable

    def __init__(self, kind, name, code="b", nullable=False, inner=None, item=None, other=None):
        self.kind, self.name, self.code, self.nullable = kind, name, ord(code), nullable
        self.inner, self.item, self.other = inner, item, other


cdef inline uint64_t _big_endian(const uint8_t *start, int size) noexcept:
    cdef uint64_t value = 0
    cdef int index
    for index in range(size):
        value = value << 8 | start[index]
    return value


cdef inline int _size_of(char code) noexcept:
    if code == c"b" or code == c"?":
        return 1
    if code == c"h" or code == c"H":
        return 2
    if code == c"i" or code == c"I":
        return 4
    return 8 if code == c"q" else 16


cdef object _number(const uint8_t *start, char code):
    """A value of fixed size, of which all bytes are there."""
    if code == c"?":
        return start[0] != 0
    if code == c"b":
        return <int8_t>start[0]
    if code == c"h":
        return <int16_t>_big_endian(start, 2)
    if code == c"H":
        return <uint16_t>_big_endian(start, 2)
    if code == c"i":
        return <int32_t>_big_endian(start, 4)
    if code == c"I":
        return <uint32_t>_big_endian(start, 4)
    if code == c"q":
        return <int64_t>_big_endian(start, 8)
    return PyBytes_FromStringAndSize(<const char *>start, 16)


@cython.final
cdef class Reader:
    """``read(data, at, end)`` -> (struct, the next position), as codec's `slow` has it.

    `shared` and `fresh` are what a struct has that isn't in the data.
    """

    cdef type _cls
    cdef object _slow
    cdef dict _shared
    cdef list _fresh, _parts
    cdef bint _is_compact

    def __init__(self, cls, shared, fresh, parts, is_compact, slow):
        self._cls, self._fresh, self._parts = cls, fresh, parts
        # With every name in place, a copy never has to grow.
        self._shared = dict(dict.fromkeys(field.name for field in cls.parts), **shared)
        self._is_compact, self._slow = is_compact, slow

    @cython.binding(False)
    def read(self, data, at, end):
        return self.read_short(data, at, end, PY_SSIZE_T_MAX) or self._slow(data, at, end)

    cpdef read_short(self, data, at, end, Py_ssize_t max_items):
        """Like ``read``, but return None if the data is unusual, or its arrays hold more than `max_items` items."""
        cdef Py_ssize_t position = at
        made = None
        if type(data) is bytes and 0 <= at and end <= len(data):
            try:
                made = self._read(data, &position, end, &max_items)
            except ProtocolError:
                # There may be another fault before that one.
                pass
        return None if made is None else (made, position)

    cdef Py_ssize_t _length(self, const uint8_t *start, Py_ssize_t *at, Py_ssize_t end, bint is_short) noexcept:
        """The length before what lies there; NULL_LENGTH, or UNUSUAL."""
        cdef uint64_t value = 0
        cdef int size = 2 if is_short else 4, shift = 0
        cdef int64_t length
        if self._is_compact:
            while at[0] < end and shift < 7 * UVARINT_BYTES:
                value |= <uint64_t>(start[at[0]] & 0x7F) << shift
                at[0] += 1
                if start[at[0] - 1] < 0x80:
                    return <Py_ssize_t>value - 1 if value - 1 <= <uint64_t>(end - at[0]) or not value else UNUSUAL
                shift += 7
            return UNUSUAL
        if end - at[0] < size:
            return UNUSUAL
        value = _big_endian(start + at[0], size)
        length = <int16_t>value if is_short else <int32_t>value
        at[0] += size
        return length if NULL_LENGTH <= length <= end - at[0] else UNUSUAL

    cdef object _read(self, bytes data, Py_ssize_t *at, Py_ssize_t end, Py_ssize_t *items_left):
        """The struct at `at`, which moves behind it; None if anything is unusual."""
        cdef const uint8_t *start = <const uint8_t *>PyBytes_AS_STRING(data)
        cdef dict values = self._shared.copy()
        cdef Part part
        cdef Py_ssize_t length
        cdef int size
        cdef list items
        for name, make in self._fresh:
            values[name] = make()
        for part in self._parts:
            if part.kind == FIXED:
                size = _size_of(part.code)
                if end - at[0] < size:
                    return None
                values[part.name] = _number(start + at[0], part.code)
                at[0] += size
                continue
            if part.kind == TAGS:
                if at[0] < end and start[at[0]] == 0:
                    at[0] += 1
                else:
                    at[0] = part.other(values, data, at[0], end)
                continue
            if part.kind == STRUCT:
                item = values[part.name] = (<Reader>part.inner)._read(data, at, end, items_left)
                if item is None:
                    return None
                continue
            if part.kind == OTHER:
                values[part.name], at[0] = part.other(data, at[0], end)
                continue
            length = self._length(start, at, end, part.kind == TEXT)
            if length == UNUSUAL or (length == NULL_LENGTH and not part.nullable):
                return None
            if length > 0 and (part.kind == NUMBERS or part.kind == STRUCTS):
                items_left[0] -= length
                if items_left[0] < 0:
                    return None
            if length == NULL_LENGTH:
                values[part.name] = None
            elif part.kind == TEXT:
                try:
                    values[part.name] = PyUnicode_DecodeUTF8(<const char *>start + at[0], length, NULL)
                except UnicodeDecodeError:
                    return None
                at[0] += length
            elif part.kind == BYTES:
                values[part.name] = PyBytes_FromStringAndSize(<const char *>start + at[0], length)
                at[0] += length
            elif part.kind == SPAN:
                values[part.name] = Span(data, at[0], at[0] + length)
                at[0] += length
            elif part.kind == NUMBERS:
                size = _size_of(part.code)
                if length > (end - at[0]) // size:
                    return None
                items = []
                for _ in range(length):
                    items.append(_number(start + at[0], part.code))
                    at[0] += size
                values[part.name] = items
            else:
                items = []
                for _ in range(length):
                    item = (<Reader>part.inner)._read(data, at, end, items_left)
                    if item is None:
                        return None
                    items.append(item)
                values[part.name] = items
        made = self._cls.__new__(self._cls)
        made.__dict__ = values
        return made


@cython.final
cdef class Sink:
    """Gathers what is short, and appends it to the list `out` with what is long in between."""

    cdef list out
    cdef uint8_t _bytes[SINK_BYTES]
    cdef int _count

    def __cinit__(self, list out):
        self.out, self._count = out, 0

    cdef void flush(self):
        if self._count:
            self.out.append(PyBytes_FromStringAndSize(<const char *>self._bytes, self._count))
            self._count = 0

    cdef void put(self, uint64_t value, int size):
        cdef int index
        if self._count + size > SINK_BYTES:
            self.flush()
        for index in range(size):
            self._bytes[self._count + index] = <uint8_t>(value >> 8 * (size - 1 - index))
        self._count += size

    cdef void put_uvarint(self, uint64_t value):
        while value > 0x7F:
            self.put(value & 0x7F | 0x80, 1)
            value >>= 7
        self.put(value, 1)

    cdef void put_bytes(self, bytes value):
        cdef Py_ssize_t size = PyBytes_GET_SIZE(value)
        if self._count + size > SINK_BYTES:
            self.flush()
        if size > SINK_BYTES // 4:
            self.flush()
            self.out.append(value)
        else:
            memcpy(self._bytes + self._count, PyBytes_AS_STRING(value), size)
            self._count += <int>size


cdef bint _put_number(Sink sink, object value, char code) except -1:
    """Whether it is of the usual type, and fits."""
    cdef int overflow = 0, bits = 8 * _size_of(code)
    cdef int64_t number
    if code == c"?":
        if type(value) is not bool:
            return False
        sink.put(value is True, 1)
        return True
    if code == c"s":
        if type(value) is not bytes or PyBytes_GET_SIZE(value) != 16:
            return False
        sink.put_bytes(value)
        return True
    if type(value) is not int:
        return False
    number = PyLong_AsLongLongAndOverflow(value, &overflow)
    if overflow:
        return False
    if code == c"H" or code == c"I":
        if number < 0 or number >> bits:
            return False
    elif bits < 64 and not -(<int64_t>1 << bits - 1) <= number < <int64_t>1 << bits - 1:
        return False
    sink.put(<uint64_t>number, bits // 8)
    return True


@cython.final
cdef class Writer:
    """``write(out, struct)``, as codec's `slow` has it; `left_out` is [(name, default)] of what must not be set."""

    cdef object _slow
    cdef list _parts, _left_out
    cdef bint _is_compact

    def __init__(self, left_out, parts, is_compact, slow):
        self._left_out, self._parts = left_out, parts
        self._is_compact, self._slow = is_compact, slow

    @cython.binding(False)
    def write(self, list out, made):
        cdef Sink sink = Sink.__new__(Sink, out)
        cdef Py_ssize_t before = len(out)
        cdef bint is_usual = False
        try:
            is_usual = self._write(sink, made)
        except ProtocolError:
            pass
        if is_usual:
            sink.flush()
        else:
            del out[before:]
            self._slow(out, made)

    cdef void _put_length(self, Sink sink, int64_t length, bint is_short):
        if self._is_compact:
            sink.put_uvarint(<uint64_t>(length + 1))
        else:
            sink.put(<uint64_t>length, 2 if is_short else 4)

    cdef bint _write(self, Sink sink, object made) except -1:
        """Whether all was as usual."""
        cdef Part part
        cdef bint is_tagged
        for name, default in self._left_out:
            if getattr(made, name) != default:
                return False
        for part in self._parts:
            if part.kind == TAGS:
                is_tagged = False
                for name, default in part.inner:
                    value = getattr(made, name)
                    if value is not default and not _is_same(value, default):
                        is_tagged = True
                        break
                if is_tagged:
                    sink.flush()
                    part.other(sink.out, made)
                else:
                    sink.put(0, 1)
                continue
            value = getattr(made, part.name)
            if part.kind == FIXED:
                if not _put_number(sink, value, part.code):
                    return False
            elif part.kind == OTHER or part.kind == STRUCT:
                sink.flush()
                part.other(sink.out, value)
            elif value is None:
                if not part.nullable:
                    return False
                self._put_length(sink, NULL_LENGTH, part.kind == TEXT)
            elif part.kind == TEXT:
                if type(value) is not str:
                    return False
                try:
                    value = (<str>value).encode("utf-8")
                except UnicodeEncodeError:
                    return False
                if len(<bytes>value) > LONGEST_STRING:
                    return False
                self._put_length(sink, len(<bytes>value), True)
                sink.put_bytes(value)
            elif part.kind == BYTES or part.kind == SPAN:
                if type(value) is not bytes or len(<bytes>value) > 0x7FFFFFFF:
                    return False
                self._put_length(sink, len(<bytes>value), False)
                sink.put_bytes(value)
            else:
                if type(value) is not list and type(value) is not tuple:
                    return False
                self._put_length(sink, len(value), False)
                for item in value:
                    if part.kind == NUMBERS:
                        if not _put_number(sink, item, part.code):
                            return False
                    elif type(item) is not part.item or not (<Writer>part.inner)._write(sink, item):
                        return False
        return True


cdef bint _is_same(object value, object default) except -1:
    """Whether a value equals a field's default, which may be a struct."""
    if type(value) is not type(default):
        return value == default
    if hasattr(default, "parts"):
        return value.__dict__ == default.__dict__ or value == default
    return value == default
