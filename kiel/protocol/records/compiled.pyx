# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False, cdivision=True
"""What ``pure`` does, compiled. Its docstrings hold here too, and the same tests.

Records are looked through in one go, which checks them, and of each it is noted where its parts are. Bytes and
numbers are made of them only when somebody asks for that column.
"""

cimport cython
from cpython.buffer cimport PyBuffer_FillInfo
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_New, PyList_SET_ITEM
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.mem cimport PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.object cimport PyObject_RichCompare
from cpython.ref cimport Py_INCREF
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from kiel import exc
from kiel.protocol.records import pure

# Many at a time, since each step costs as much as some fifty records; but no more bytes than take a millisecond.
STEP = 2000
cdef enum:
    STEP_BYTES = 1024 * 1024
    NO_TIMESTAMP = -1
    # The most bytes that a varint of 32 and of 64 bits takes.
    INT32_BYTES = 5
    INT64_BYTES = 10
    # Of a record: three lengths, the number of headers and an offset of at most 5 bytes each, a timestamp of at most
    # 10, the attributes.
    MOST_OVERHEAD_BYTES = 36
    # MurmurHash2's
    MULTIPLIER = 0x5BD1E995
    SEED = 0x9747B28C


cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void *)


cdef struct Row:
    int64_t timestamp
    int64_t offset
    Py_ssize_t key
    Py_ssize_t value
    Py_ssize_t key_size
    Py_ssize_t value_size


@cython.freelist(1000)
cdef class Record:
    """Record(topic, partition, offset, timestamp, timestamp_type, key, value, headers)

    A consumed record. It can be used like a named tuple.

    :ivar topic: the topic name
    :ivar partition: the partition number
    :ivar offset: the offset within the partition
    :ivar timestamp: milliseconds since 1970 (UTC), or -1 if the record has no timestamp
    :ivar timestamp_type: "create" if the producer set the timestamp, "append" if the broker did
    :ivar key: bytes or None
    :ivar value: the deserialized value, or None for a tombstone
    :ivar headers: a list of (name, value) pairs; a name is a string, and a value is bytes or None
    """

    cdef readonly object topic, partition, timestamp_type, key, value
    cdef int64_t _offset, _timestamp
    cdef object _headers

    _fields = pure.Record._fields

    def __init__(self, topic, partition, offset, timestamp, timestamp_type, key, value, headers):
        self.topic, self.partition, self.timestamp_type = topic, partition, timestamp_type
        self._offset, self._timestamp = offset, timestamp
        self.key, self.value, self._headers = key, value, headers

    @property
    def offset(self):
        return self._offset

    @property
    def timestamp(self):
        return self._timestamp

    @property
    def headers(self):
        if type(self._headers) is not list:
            self._headers = list(self._headers or ())
        return self._headers

    cdef _tuple(self):
        return pure.Record(
            self.topic, self.partition, self._offset, self._timestamp, self.timestamp_type, self.key, self.value,
            self.headers,
        )

    def __repr__(self):
        return repr(self._tuple())

    def __len__(self):
        return len(self._fields)

    def __getitem__(self, index):
        return self._tuple()[index]

    def __iter__(self):
        return iter(self._tuple())

    def __richcmp__(self, other, int operation):
        return PyObject_RichCompare(self._tuple(), tuple(other) if isinstance(other, Record) else other, operation)

    def __hash__(self):
        return hash(self._tuple())

    def __reduce__(self):
        # Wherever it is read, the implementation there makes it.
        from kiel.protocol.records import chosen

        return chosen.record, tuple(self)

    @classmethod
    def _make(cls, iterable):
        return cls(*iterable)

    def _asdict(self):
        return self._tuple()._asdict()

    def _replace(self, **fields):
        return Record(*self._tuple()._replace(**fields))


cdef class Columns:
    """Records as parallel lists: see ``pure.Columns``."""

    cdef readonly Py_ssize_t count
    cdef readonly list headers
    cdef bytes _data
    cdef Row *_rows
    cdef list _offsets, _timestamps, _keys, _values

    def __dealloc__(self):
        PyMem_Free(self._rows)

    @property
    def offsets(self):
        if self._offsets is None:
            self._offsets = [self._rows[index].offset for index in range(self.count)]
        return self._offsets

    @property
    def timestamps(self):
        if self._timestamps is None:
            self._timestamps = [self._rows[index].timestamp for index in range(self.count)]
        return self._timestamps

    @property
    def keys(self):
        if self._keys is None:
            self._keys = self._bytes(True)
        return self._keys

    @property
    def values(self):
        if self._values is None:
            self._values = self._bytes(False)
        return self._values

    def offset(self, Py_ssize_t index):
        self._check(index)
        return self._rows[index].offset

    def find(self, int64_t offset):
        cdef Py_ssize_t low = 0, high = self.count, middle
        while low < high:
            middle = (low + high) // 2
            if self._rows[middle].offset < offset:
                low = middle + 1
            else:
                high = middle
        return low

    def records(self, topic, partition, timestamp_type, Py_ssize_t start, list values):
        cdef Py_ssize_t index = start
        cdef list made = [], keys = self.keys
        cdef Record record
        if start < 0 or start + len(values) > self.count:
            raise IndexError("index out of range for %d records" % self.count)
        for value in values:
            record = Record.__new__(Record)
            record.topic, record.partition, record.timestamp_type = topic, partition, timestamp_type
            record._offset, record._timestamp = self._rows[index].offset, self._rows[index].timestamp
            record.key, record.value = keys[index], value
            if self.headers is not None:
                record._headers = self.headers[index]
            if value is None or type(value) is bytes:
                # It can't be in a cycle. Looking at each would take the garbage collector as long as all the rest.
                PyObject_GC_UnTrack(<void *>record)
            made.append(record)
            index += 1
        return made

    cdef int _check(self, Py_ssize_t index) except -1:
        if not 0 <= index < self.count:
            raise IndexError("index out of range for %d records" % self.count)
        return 0

    cdef list _bytes(self, bint are_keys):
        cdef Py_ssize_t index, size
        cdef const char *data = PyBytes_AS_STRING(self._data)
        cdef Row *row = self._rows
        cdef list made = PyList_New(self.count)
        for index in range(self.count):
            size = row.key_size if are_keys else row.value_size
            each = None if size < 0 else PyBytes_FromStringAndSize(data + (row.key if are_keys else row.value), size)
            Py_INCREF(each)
            PyList_SET_ITEM(made, index, each)
            row += 1
        return made


cdef class Blank:
    """Bytes that are yet to come: see ``pure.Blank``. They are read into the very object that ``data`` is."""

    cdef readonly bytes data

    def __cinit__(self, Py_ssize_t size):
        self.data = PyBytes_FromStringAndSize(NULL, size)

    def __getbuffer__(self, Py_buffer *buffer, int flags):
        PyBuffer_FillInfo(buffer, self, PyBytes_AS_STRING(self.data), PyBytes_GET_SIZE(self.data), 0, flags)


def decode(batch, bytes data not None, Py_ssize_t position, Py_ssize_t end, Py_ssize_t step):
    cdef Py_ssize_t done = 0, count = batch.count
    cdef Columns columns
    if position < 0 or end > PyBytes_GET_SIZE(data):
        raise exc.ProtocolError("a record extends past the end of the batch")
    while done < count:
        columns = Columns.__new__(Columns)
        columns._data = data
        position = _look_through(columns, batch, position, end, min(step, count - done), step)
        done += columns.count
        if done == count and position != end:
            raise exc.ProtocolError("%d bytes follow the last record" % (end - position))
        yield columns


cdef Py_ssize_t _look_through(
    Columns columns, batch, Py_ssize_t position, Py_ssize_t end, Py_ssize_t most, Py_ssize_t enough_headers
) except -1:
    cdef const uint8_t *data = <const uint8_t *>PyBytes_AS_STRING(columns._data)
    cdef int64_t base_offset = batch.base_offset, last_offset = batch.last_offset
    cdef uint64_t base_timestamp = <int64_t>batch.base_timestamp
    cdef int64_t max_timestamp = batch.max_timestamp
    cdef bint has_append_time = batch.timestamp_type
    cdef uint64_t length, raw, last_raw = <uint64_t>(last_offset - base_offset) << 1
    cdef Py_ssize_t start, first = position
    cdef Row *row
    columns._rows = row = <Row *>PyMem_Malloc(most * sizeof(Row))
    if row == NULL:
        raise MemoryError()
    while columns.count < most:
        position = _read(data, position, end, INT32_BYTES, &length)
        start = position
        position = _read(data, position + 1, end, INT64_BYTES, &raw)
        row.timestamp = max_timestamp if has_append_time else <int64_t>(base_timestamp + <uint64_t>_unzigzag(raw))
        position = _read(data, position, end, INT32_BYTES, &raw)
        if raw & 1 or raw > last_raw:
            raise exc.ProtocolError("a record's offset is outside the batch's offset range")
        row.offset = base_offset + <int64_t>(raw >> 1)
        position = _read(data, position, end, INT32_BYTES, &raw)
        row.key, row.key_size = position, _size(raw, end - position, "a key's length is negative")
        if row.key_size > 0:
            position += row.key_size
        position = _read(data, position, end, INT32_BYTES, &raw)
        row.value, row.value_size = position, _size(raw, end - position, "a value's length is negative")
        if row.value_size > 0:
            position += row.value_size
        _need(position, end)
        if data[position]:
            if columns.headers is None:
                columns.headers = [()] * columns.count
            try:
                headers, position = pure.decode_headers(
                    columns._data, columns._data, position, min(end, start + <Py_ssize_t>(length >> 1))
                )
            except IndexError:
                raise exc.ProtocolError("a record extends past the end of the batch")
            columns.headers.append(headers)
            enough_headers -= len(headers)
        else:
            position += 1
            if columns.headers is not None:
                columns.headers.append(())
        if <uint64_t>(position - start) << 1 != length:
            raise exc.ProtocolError("a record's length does not match its fields")
        columns.count += 1
        row += 1
        if enough_headers < 0 or position - first > STEP_BYTES:
            break
    return position


cdef inline int _need(Py_ssize_t position, Py_ssize_t end) except -1:
    if position >= end:
        raise exc.ProtocolError("a record extends past the end of the batch")
    return 0


cdef inline int64_t _unzigzag(uint64_t raw) noexcept:
    return <int64_t>(raw >> 1) ^ -<int64_t>(raw & 1)


cdef inline Py_ssize_t _size(uint64_t raw, Py_ssize_t left, str negative) except -2:
    """The length that was read, or -1 for null."""
    if raw & 1:
        if raw > 1:
            raise exc.ProtocolError(negative)
        return -1
    if <Py_ssize_t>(raw >> 1) > left:
        raise exc.ProtocolError("a record extends past the end of the batch")
    return <Py_ssize_t>(raw >> 1)


cdef inline Py_ssize_t _read(
    const uint8_t *data, Py_ssize_t position, Py_ssize_t end, int most, uint64_t *raw
) except -1:
    """Read a varint's zigzag number, and give the position behind it."""
    cdef uint64_t octet
    cdef int place
    # Most have one or two bytes.
    if end - position > 1:
        octet = data[position]
        if octet < 128:
            raw[0] = octet
            return position + 1
        if data[position + 1] < 128:
            raw[0] = octet & 127 | <uint64_t>data[position + 1] << 7
            return position + 2
    raw[0] = 0
    for place in range(most):
        _need(position + place, end)
        octet = data[position + place]
        raw[0] |= (octet & 127) << 7 * place
        if octet < 128:
            if most == INT32_BYTES and raw[0] >> 32 or place == INT64_BYTES - 1 and octet > 1:
                break
            return position + place + 1
    raise exc.ProtocolError("a varint overflows its maximum of %d bytes" % most, position=position)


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
