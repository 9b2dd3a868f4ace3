# Encodes records and hashes keys. Part of compiled.pyx.

cdef class Encoder:
    """Records one after the other, as they are in a batch: see ``pure.Encoder``."""

    cdef readonly Py_ssize_t count, size
    cdef readonly int64_t base_timestamp, max_timestamp
    cdef Py_ssize_t _header_size, _room
    cdef uint8_t *_buffer

    def __cinit__(self, *arguments, **options):
        self.base_timestamp = self.max_timestamp = NO_TIMESTAMP

    def __init__(self, Py_ssize_t header_size):
        self.size = self._header_size = header_size

    def __dealloc__(self):
        PyMem_Free(self._buffer)

    def append(self, timestamp, key, value, headers=None):
        cdef int overflow = 0
        cdef int64_t time, delta
        cdef Py_ssize_t size, bound = MOST_OVERHEAD_BYTES
        cdef uint8_t *at
        cdef list named = None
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
            named = pure.checked_headers(headers)
            size += _varint_size(<uint64_t>len(named) << 1)
            for name, content in named:
                _check(name)
                _check(content)
                size += _bytes_size(name) + _bytes_size(content)
        else:
            size += 1
        at = self._make_room(_varint_size(<uint64_t>size << 1) + size)
        at = _write(at, <uint64_t>size << 1)
        at[0] = 0
        at = _write(at + 1, _zigzag(delta))
        at = _write(at, <uint64_t>self.count << 1)
        at = _write_bytes(at, key)
        at = _write_bytes(at, value)
        if named is None:
            at[0] = 0
            at += 1
        else:
            at = _write(at, <uint64_t>len(named) << 1)
            for name, content in named:
                at = _write_bytes(at, name)
                at = _write_bytes(at, content)
        if not self.count:
            self.base_timestamp = time
        if time > self.max_timestamp:
            self.max_timestamp = time
        self.size = self._header_size + (at - self._buffer)
        self.count += 1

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


def record_size(key, value, headers):
    cdef Py_ssize_t size
    if headers or type(value) is not bytes or key is not None and type(key) is not bytes:
        return pure.record_size(key, value, headers)
    size = MOST_OVERHEAD_BYTES + PyBytes_GET_SIZE(value)
    return size if key is None else size + PyBytes_GET_SIZE(key)


def murmur2(bytes data not None):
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
