# Decodes a run of consecutive record batches in one call. Part of compiled.pyx.
#
# This is a fast path. A run ends before any batch that is large, invalid or in an older format. ``Batch`` and
# ``MessageSet`` read those, so errors are diagnosed in one place.

cdef extern from "crc32c.h":
    bint kiel_crc32c_init()
    uint32_t kiel_crc32c(uint32_t value, const uint8_t *data, size_t size)

cdef enum:
    # The layout of ``batch.HEADER``
    LENGTH_FROM = 12
    CRC_FROM = 21
    HEADER_BYTES = 61
    CODEC_BITS = 0x07
    APPEND_TIME_BIT = 0x08
    TRANSACTIONAL_BIT = 0x10
    CONTROL_BIT = 0x20
    LEAST_RECORD_BYTES = 7
    # These limits keep a call below about a millisecond. RUN_BYTES applies before and after decompression.
    RUN_BYTES = 256 * 1024
    RUN_DECOMPRESSIONS = 100
    COMPRESSED_BATCH_BYTES = 64 * 1024
    MEASURED_BATCHES = 10000

cdef bint _has_crc32c = kiel_crc32c_init()


@cython.binding(False)
def _hardware_crc32c(data, uint32_t value=0):
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    value = kiel_crc32c(value, <const uint8_t *>view.buf, view.len)
    PyBuffer_Release(&view)
    return value


hardware_crc32c = _hardware_crc32c if _has_crc32c else None


cdef inline uint32_t _uint32(const uint8_t *at) noexcept:
    return <uint32_t>at[0] << 24 | <uint32_t>at[1] << 16 | <uint32_t>at[2] << 8 | at[3]


cdef inline int64_t _int64(const uint8_t *at) noexcept:
    return <int64_t>(<uint64_t>_uint32(at) << 32 | _uint32(at + 4))


cdef inline bint _read_header(bytes data, Py_ssize_t position, Py_ssize_t end, Header *header) noexcept:
    """Fill `header`. Return whether a complete record batch with valid offsets starts at `position`."""
    if position < 0 or not position <= end <= PyBytes_GET_SIZE(data) or end - position < HEADER_BYTES:
        return False
    cdef const uint8_t *at = <const uint8_t *>PyBytes_AS_STRING(data) + position
    cdef int32_t length = <int32_t>_uint32(at + 8), delta = <int32_t>_uint32(at + 23)
    if at[16] != 2 or not HEADER_BYTES - LENGTH_FROM <= length <= end - position - LENGTH_FROM:
        return False
    header.base_offset = _int64(at)
    if delta < 0 or not 0 <= header.base_offset < INT64_MAX - delta:
        return False
    header.last_offset = header.base_offset + delta
    header.size = <Py_ssize_t>length + LENGTH_FROM
    header.leader_epoch = <int32_t>_uint32(at + 12)
    header.crc = _uint32(at + 17)
    header.attributes = at[22]
    header.has_append_time = header.attributes & APPEND_TIME_BIT != 0
    header.base_timestamp, header.max_timestamp = _int64(at + 27), _int64(at + 35)
    header.producer_id = _int64(at + 43)
    header.count = <int32_t>_uint32(at + 57)
    return True


def measure_run(bytes data not None, Py_ssize_t position, Py_ssize_t end):
    """Return (size, next offset, last leader epoch) of some complete batches at `position`, or None."""
    cdef Header header
    cdef int64_t next_offset = 0
    cdef int32_t leader_epoch = -1
    cdef Py_ssize_t count = 0, start = position
    while count < MEASURED_BATCHES and _read_header(data, position, end, &header):
        next_offset, leader_epoch = max(next_offset, header.last_offset + 1), header.leader_epoch
        position += header.size
        count += 1
    return (position - start, next_offset, leader_epoch) if count else None


def decode_run(
    bytes data not None, Py_ssize_t position, Py_ssize_t end, int64_t offset, aborted, limit, double budget,
    double ratio, crc32c,
):
    """Return the Run at `position`, or None. See ``spans.next_run`` for the arguments."""
    cdef Header header
    cdef Run run = Run(data, offset, aborted, min(limit, RUN_BYTES), ratio, crc32c)
    while not run._is_full(budget) and _read_header(data, position, end, &header) and run._add(&header, position):
        position += header.size
    return run if run.size else None


@cython.final
cdef class Run:
    """Consecutive batches with one leader epoch and timestamp type, read like a single ``Batch``.

    It contains only visible records: no control records, aborted records or batches before the starting offset.
    """

    cdef readonly Py_ssize_t size, count
    cdef readonly int64_t next_offset
    cdef readonly int leader_epoch, timestamp_type
    cdef bytes _data
    cdef Columns _columns
    cdef Py_ssize_t _plain_size, _decompressions
    cdef double _ratio
    cdef list _pending_aborts
    cdef set _aborted_producers
    cdef dict _decompressors
    cdef object _limit, _crc32c

    def __cinit__(self, bytes data not None, int64_t offset, aborted, limit, double ratio, crc32c):
        self._data, self.next_offset, self._limit, self._ratio = data, offset, limit, ratio
        self._pending_aborts, self._aborted_producers = aborted.pending, aborted.producers
        self._crc32c = None if _has_crc32c and crc32c is hardware_crc32c else crc32c
        self._columns, self._decompressors = Columns(data), {}

    @property
    def decompressed_size(self):
        return self._plain_size if self._decompressions else 0

    def columns(self, max_decompressed_bytes=None):
        return (self._columns,) if self.count else ()

    cdef inline bint _is_full(self, double budget) noexcept:
        return (
            max(self.size, self._plain_size) >= RUN_BYTES
            or self._decompressions >= RUN_DECOMPRESSIONS
            or (self._decompressions > 0 and self._plain_size >= budget)
            or self._columns._header_count >= STEP_RECORDS
        )

    cdef bint _add(self, Header *header, Py_ssize_t position) except -1:
        """Add the batch at `position`, or return False if the run must end before it."""
        if header.count < 0 or self.size and header.leader_epoch != self.leader_epoch:
            return False
        if not header.attributes & CODEC_BITS and header.count > (header.size - HEADER_BYTES) // LEAST_RECORD_BYTES:
            return False
        # The same rules as in ``AbortedTransactions.hide``
        while self._pending_aborts and self._pending_aborts[len(self._pending_aborts) - 1][1] <= header.last_offset:
            self._aborted_producers.add(self._pending_aborts.pop()[0])
        cdef bint is_aborted = len(self._aborted_producers) > 0 and header.producer_id in self._aborted_producers
        if header.attributes & CONTROL_BIT:
            if is_aborted and not self._apply_marker(header, position):
                return False
        elif header.last_offset >= self.next_offset and not (is_aborted and header.attributes & TRANSACTIONAL_BIT):
            if header.base_offset < self.next_offset or self.count and header.has_append_time != self.timestamp_type:
                return False
            if not self._decode(header, position):
                return False
            self.count, self.timestamp_type = self._columns.count, header.has_append_time
        self.size += header.size
        self.next_offset, self.leader_epoch = max(self.next_offset, header.last_offset + 1), header.leader_epoch
        return True

    cdef bint _apply_marker(self, Header *header, Py_ssize_t position) except -1:
        """End the producer's aborted transaction if this control batch is an abort marker."""
        if header.count != 1 or not self._decode(header, position):
            return False
        self._columns.count = self.count
        cdef Row *marker = self._columns._rows + self.count
        if marker.key_size < 4:
            return False
        # The key is a 16-bit version and a 16-bit type, which is 0 for an abort.
        if _uint32(marker.key) & 0xFFFF == 0:
            self._aborted_producers.remove(header.producer_id)
        return True

    cdef bint _decode(self, Header *header, Py_ssize_t position) except -1:
        """Append all of the batch's records to the columns, or none."""
        cdef int codec = header.attributes & CODEC_BITS
        cdef Py_ssize_t start = position + HEADER_BYTES, end = position + header.size
        cdef bytes data = self._data
        if header.count > STEP_RECORDS - self.count or header.size > RUN_BYTES:
            return False
        # ``Batch`` would have to repeat the work on a batch that turns out to be too large.
        if codec and (header.size > COMPRESSED_BATCH_BYTES or header.size * self._ratio > RUN_BYTES):
            return False
        if self._checksum(position + CRC_FROM, end) != header.crc:
            return False
        if not header.count:
            return True
        try:
            if codec:
                data = self._decompress(codec, data[start:end])
                start, end = 0, len(data)
            position = _look_through(self._columns, header, data, start, end, header.count, STEP_RECORDS)
        except exc.KielError:
            position = -1  # ``Batch`` raises the error after the preceding records are delivered.
        if position != end or self._columns.count != self.count + header.count:
            self._columns.count = self.count
            return False
        if codec:
            self._columns._buffers.append(data)
            self._decompressions += 1
        self._plain_size += end - start
        return True

    cdef int64_t _checksum(self, Py_ssize_t start, Py_ssize_t end) except -1:
        if self._crc32c is None and _has_crc32c:
            return kiel_crc32c(0, <const uint8_t *>PyBytes_AS_STRING(self._data) + start, end - start)
        return self._crc32c(self._data[start:end])

    cdef bytes _decompress(self, codec, bytes data):
        if codec not in self._decompressors:
            self._decompressors[codec] = compression.decompressor(codec, self._limit)
        return self._decompressors[codec](data)
