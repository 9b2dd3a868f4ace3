# Encodes records and hashes keys. Part of compiled.pyx.
#
# Input of an unusual type goes to the Python implementation, which converts it or raises the error.
# Without binding, a function is a built-in, which the interpreter calls faster.

from cpython.unicode cimport PyUnicode_AsUTF8AndSize

from kiel.protocol.records import conversion


cdef class Encoder:
    """Records one after the other, as they are in a batch: see ``pure.Encoder``."""

    cdef readonly Py_ssize_t count, size
    cdef readonly int64_t base_timestamp, max_timestamp
    cdef Py_ssize_t _header_size, _room
    cdef uint8_t *_buffer

    def __cinit__(self):
        self.base_timestamp = self.max_timestamp = NO_TIMESTAMP

    def __init__(self, Py_ssize_t header_size):
        self.size = self._header_size = header_size

    def __dealloc__(self):
        PyMem_Free(self._buffer)

    @cython.binding(False)
    def append(self, timestamp, key, value, headers=None):
        cdef int overflow = 0
        cdef int64_t time, delta
        cdef Py_ssize_t size, name_size, headers_size, count = 0
        cdef const char *text
        cdef uint8_t *at
        time = PyLong_AsLongLongAndOverflow(timestamp, &overflow) if type(timestamp) is int else NO_TIMESTAMP - 1
        if overflow or time < NO_TIMESTAMP:
            pure.check_timestamp(timestamp)
            time = timestamp
        _check(key)
        _check(value)
        delta = time - self.base_timestamp if self.count else 0
        size = 1 + _varint_size(_zigzag(delta)) + _varint_size(<uint64_t>self.count << 1)
        size += _bytes_size(key) + _bytes_size(value)
        if headers:
            headers_size = _headers_size(headers, True)
            if headers_size < 0:
                headers = _plain_headers(headers)
                headers_size = _headers_size(headers, True)
            count = len(<list>headers)
            size += headers_size
        size += _varint_size(<uint64_t>count << 1)
        at = self._make_room(_varint_size(<uint64_t>size << 1) + size)
        at = _write(at, <uint64_t>size << 1)
        at[0] = 0
        at = _write(at + 1, _zigzag(delta))
        at = _write(at, <uint64_t>self.count << 1)
        at = _write_bytes(at, key)
        at = _write_bytes(at, value)
        at = _write(at, <uint64_t>count << 1)
        if count:
            for header in <list>headers:
                text = PyUnicode_AsUTF8AndSize((<tuple>header)[0], &name_size)
                at = _write(at, <uint64_t>name_size << 1)
                memcpy(at, text, name_size)
                at = _write_bytes(at + name_size, (<tuple>header)[1])
        if not self.count:
            self.base_timestamp = time
        if time > self.max_timestamp:
            self.max_timestamp = time
        self.size = self._header_size + (at - self._buffer)
        self.count += 1
        return self.size

    def encoded(self):
        return PyBytes_FromStringAndSize(<char *>self._buffer, self.size - self._header_size)

    cdef uint8_t *_make_room(self, Py_ssize_t size) except NULL:
        """Where the next `size` bytes go."""
        cdef Py_ssize_t used = self.size - self._header_size
        cdef uint8_t *buffer
        if self._room - used < size:
            self._room = max(2 * self._room, used + size, 1024)
            buffer = <uint8_t *>PyMem_Realloc(self._buffer, self._room)
            if buffer == NULL:
                self._room = used if self._buffer != NULL else 0
                raise MemoryError()
            self._buffer = buffer
        return self._buffer + used


cdef inline int _check(content) except -1:
    """ProtocolError for what isn't bytes or None, though it may say that it is."""
    if content is not None and not isinstance(content, bytes):
        pure.check_bytes(content)
        raise exc.ProtocolError("expected bytes, not a proxy for bytes (%s)" % type(content).__name__)
    return 0


cdef inline uint64_t _zigzag(int64_t number) noexcept:
    return (<uint64_t>number << 1) ^ <uint64_t>(number >> 63)


cdef inline Py_ssize_t _varint_size(uint64_t raw) noexcept:
    cdef Py_ssize_t size = 1
    while raw > 127:
        raw >>= 7
        size += 1
    return size


cdef inline Py_ssize_t _bytes_size(content):
    if content is None:
        return 1
    return _varint_size(<uint64_t>PyBytes_GET_SIZE(content) << 1) + PyBytes_GET_SIZE(content)


cdef inline uint8_t *_write(uint8_t *at, uint64_t raw) noexcept:
    while raw > 127:
        at[0] = <uint8_t>(raw & 127 | 128)
        raw >>= 7
        at += 1
    at[0] = <uint8_t>raw
    return at + 1


cdef inline uint8_t *_write_bytes(uint8_t *at, content):
    cdef Py_ssize_t size
    if content is None:
        at[0] = 1
        return at + 1
    size = PyBytes_GET_SIZE(content)
    at = _write(at, <uint64_t>size << 1)
    memcpy(at, PyBytes_AS_STRING(content), size)
    return at + size


cdef inline Py_ssize_t _plain_size(content) noexcept:
    """The length of bytes, 0 for None, and -1 for anything else."""
    if content is None:
        return 0
    return PyBytes_GET_SIZE(content) if isinstance(content, bytes) else -1


cdef Py_ssize_t _headers_size(headers, bint is_exact) except -2:
    """The encoded size of a list of valid (str, bytes or None) tuples, or an upper bound; -1 for anything else."""
    cdef Py_ssize_t name_size, content_size, size = 0
    if type(headers) is not list:
        return -1
    for header in <list>headers:
        if type(header) is not tuple or len(<tuple>header) != 2 or type((<tuple>header)[0]) is not str:
            return -1
        content_size = _plain_size((<tuple>header)[1])
        if content_size < 0:
            return -1
        try:
            PyUnicode_AsUTF8AndSize((<tuple>header)[0], &name_size)
        except UnicodeError:
            return -1
        size += name_size + content_size
        if is_exact:
            size += _varint_size(<uint64_t>name_size << 1) + _varint_size(<uint64_t>content_size << 1)
        else:
            size += 2 * INT32_BYTES
    return size


cdef list _plain_headers(headers):
    """Return headers in the form that `_headers_size` accepts, or raise ProtocolError."""
    cdef list plain = []
    for name, content in pure.checked_headers(headers):
        _check(name)
        _check(content)
        plain.append((PyUnicode_DecodeUTF8(PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name), NULL), content))
    return plain


@cython.binding(False)
def to_headers(headers):
    cdef list converted
    cdef Py_ssize_t index
    if type(headers) is dict:
        converted = list((<dict>headers).items())
    elif type(headers) is list or type(headers) is tuple:
        converted = list(headers)
    else:
        return conversion.to_headers(headers)
    for index in range(len(converted)):
        header = converted[index]
        if type(header) is not tuple or len(<tuple>header) != 2 or type((<tuple>header)[0]) is not str:
            return conversion.to_headers(headers)
        name, content = <tuple>header
        if type(content) is str:
            converted[index] = name, (<str>content).encode("utf-8")
        elif content is not None and type(content) is not bytes:
            return conversion.to_headers(headers)
    return converted


@cython.binding(False)
def record_size(key, value, headers):
    cdef Py_ssize_t key_size = _plain_size(key), value_size = _plain_size(value)
    cdef Py_ssize_t headers_size = _headers_size(headers, False) if headers else 0
    if key_size < 0 or value_size < 0 or headers_size < 0:
        return pure.record_size(key, value, headers)
    return MOST_OVERHEAD_BYTES + key_size + value_size + headers_size


@cython.binding(False)
def keyed(key, partitions):
    if type(key) is not bytes or type(partitions) is not list or not partitions:
        return pure.keyed(key, partitions)
    return (<list>partitions)[(_murmur2(key) & 0x7FFFFFFF) % len(<list>partitions)]


def murmur2(bytes data not None):
    return _murmur2(data)


cdef uint32_t _murmur2(bytes data) noexcept:
    cdef const uint8_t *at = <const uint8_t *>PyBytes_AS_STRING(data)
    cdef Py_ssize_t left = PyBytes_GET_SIZE(data)
    cdef uint32_t result = <uint32_t>SEED ^ <uint32_t>left, word
    while left >= 4:
        word = (at[0] | <uint32_t>at[1] << 8 | <uint32_t>at[2] << 16 | <uint32_t>at[3] << 24) * <uint32_t>MULTIPLIER
        result = result * <uint32_t>MULTIPLIER ^ (word ^ word >> 24) * <uint32_t>MULTIPLIER
        at += 4
        left -= 4
    if left:
        while left:
            left -= 1
            result ^= <uint32_t>at[left] << 8 * left
        result *= <uint32_t>MULTIPLIER
    result = (result ^ result >> 13) * <uint32_t>MULTIPLIER
    return result ^ result >> 15
