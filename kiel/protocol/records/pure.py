"""The records inside a batch, read and written in pure Python, for where ``compiled`` isn't there.

A record is (varints unless said): its length, attributes (one byte, unused), timestamp delta (64 bits),
offset delta, key length (-1: null), key, value length (-1: null), value, number of headers, and for each of
these the name's length, name, value's length (-1: null), value.
"""

import bisect
import collections
import itertools
import struct

from kiel import exc, generic_classes
from kiel.protocol.records import varints
from kiel.protocol.records.conversion import to_bytes

# A record of no key, no value and no headers; and of a header with an empty name and no value.
LEAST_RECORD_BYTES = 7
_LEAST_HEADER_BYTES = 2

# A header takes two bytes or more on the wire, but some seventy as a tuple: what a small, highly compressed
# batch could make of itself is bounded here. No broker's message.max.bytes is near to this many.
_MOST_HEADERS = 1000000

# Of a record with neither key, value nor headers, at its largest: length, attributes, timestamp, offset,
# key's length, value's length, number of headers.
_MOST_OVERHEAD_BYTES = 5 + 1 + 10 + 5 + 5 + 5 + 5

# The varints that are needed most: sizes, and the offsets and timestamps of a batch that is filled within a
# second.
_ENCODED_COUNT = 2048
_ENCODED = [varints.encode(number) for number in range(_ENCODED_COUNT)]


# How many records are read at a step: less than a millisecond's work.
STEP = 500

NO_TIMESTAMP = -1
_MOST_INT64 = 2**63 - 1
# Sums of timestamps up to here have 64 bits. Others lose what is above, as in Java's client.
_FAR = 2**62

_new_tuple = tuple.__new__


class Record(
    collections.namedtuple(
        "Record", ("topic", "partition", "offset", "timestamp", "timestamp_type", "key", "value", "headers")
    )
):
    """Record(topic, partition, offset, timestamp, timestamp_type, key, value, headers)

    A consumed record. It can be used like a named tuple.

    For unit tests, every field has a default: ``Record(value=order)`` has the topic "", partition and offset 0, and no
    timestamp, key or headers.

    :ivar topic: the topic name
    :ivar partition: the partition number
    :ivar offset: the offset within the partition
    :ivar timestamp: milliseconds since 1970 (UTC), or -1 if the record has no timestamp
    :ivar timestamp_type: "create" if the producer set the timestamp, "append" if the broker did
    :ivar key: bytes, the result of the consumer's `key_deserializer`, or None
    :ivar value: the deserialized value, or None for a tombstone
    :ivar headers: a list of (name, value) pairs; a name is a string, and a value is bytes or None
    """

    __slots__ = ()
    __class_getitem__ = classmethod(generic_classes.subscript)

    def __new__(
        cls, topic="", partition=0, offset=0, timestamp=NO_TIMESTAMP, timestamp_type="create", key=None, value=None,
        headers=None,
    ):  # fmt: skip
        return _new_tuple(
            cls, (topic, partition, offset, timestamp, timestamp_type, key, value, [] if headers is None else headers)
        )


class Columns(object):
    """Records as parallel lists.

    ``keys`` and ``values`` are bytes or None, ``timestamps`` milliseconds. ``headers`` is None if no record
    has any, else for each record a tuple of (name as text, value as bytes or None). ``count`` is the number of records.
    """

    __slots__ = ("count", "offsets", "timestamps", "keys", "values", "headers")

    kind = Record

    def __init__(self, offsets, timestamps, keys, values, headers):
        self.count = len(offsets)
        self.offsets, self.timestamps, self.keys, self.values, self.headers = offsets, timestamps, keys, values, headers

    def extend(self, other):
        """Append the records of other Columns."""
        if other.headers and not self.headers:
            self.headers = [()] * self.count + other.headers
        elif self.headers:
            self.headers += other.headers or [()] * other.count
        self.count += other.count
        self.offsets += other.offsets
        self.timestamps += other.timestamps
        self.keys += other.keys
        self.values += other.values

    def headers_from(self, start, end):
        """Return ``headers[start:end]``, or None if it is known that these records have no headers."""
        return self.headers and self.headers[start:end]

    def offset(self, index):
        """The same as ``offsets[index]``, without making a list."""
        return self.offsets[index]

    def find(self, offset):
        """The index of the first record at `offset` or behind it."""
        return bisect.bisect_left(self.offsets, offset)

    def records(self, topic, partition, timestamp_type, start, values):
        """A list of Records from index `start` on: as many as there are `values`, which stand in for their own."""
        taken = slice(start, start + len(values))
        columns = (
            itertools.repeat(topic), itertools.repeat(partition), self.offsets[taken], self.timestamps[taken],
            itertools.repeat(timestamp_type), self.keys[taken], values,
            [list(each) for each in self.headers[taken]] if self.headers else [[] for _ in values],
        )  # fmt: skip
        return list(map(self.kind, *columns))


def decode(batch, data, position, end, step):
    """Yields Columns of at most ``step`` of the records of ``batch``, which fill ``data[position:end]``.

    They are fewer where they have more than ``step`` headers in all, so that the work for each Columns stays
    bounded. Offsets needn't be dense (compaction removes records), but must be within the batch's own.
    ProtocolError for anything else.
    """
    octets = data
    done = 0
    while done < batch.count:
        most = min(step, batch.count - done)
        try:
            columns, position = _decode(batch, octets, data, position, most, step)
        except IndexError:
            raise exc.ProtocolError("a record extends past the end of the batch")
        if position > end:
            raise exc.ProtocolError("a record extends past the end of the batch")
        done += columns.count
        if batch.timestamp_type:
            columns.timestamps = [batch.max_timestamp] * columns.count
        if done == batch.count and position != end:
            raise exc.ProtocolError("%d bytes follow the last record" % (end - position))
        yield columns


def _decode(batch, octets, data, position, count, enough_headers):
    # One long function without calls, since in CPython a call costs about as much as reading a field. A
    # varint of one or two bytes is read on the spot. That a record keeps to its length is checked when it is
    # read, and that the last one keeps to the end of the batch after the loop: until then nothing but work is
    # lost.
    offsets, timestamps, keys, values, headers = [], [], [], [], None
    add_offset, add_timestamp = offsets.append, timestamps.append
    add_key, add_value = keys.append, values.append
    decode_raw, long_bytes = varints.decode_raw, varints.INT64_BYTES
    base_offset, base_timestamp = batch.base_offset, batch.base_timestamp
    last_raw = (batch.last_offset - base_offset) << 1
    is_far = not -_FAR < base_timestamp < _FAR
    for index in range(count):
        length = octets[position]
        position += 1
        if length > 127:
            high = octets[position]
            if high < 128:
                length += (high << 7) - 128
                position += 1
            else:
                length, position = decode_raw(octets, position - 1)
        start = position

        raw = octets[position + 1]
        position += 2
        if raw > 127:
            high = octets[position]
            if high < 128:
                raw += (high << 7) - 128
                position += 1
            else:
                raw, position = decode_raw(octets, position - 1, long_bytes)
                is_far = is_far or raw >> 62
        add_timestamp(base_timestamp + ((raw >> 1) ^ -(raw & 1)))

        raw = octets[position]
        position += 1
        if raw > 127:
            high = octets[position]
            if high < 128:
                raw += (high << 7) - 128
                position += 1
            else:
                raw, position = decode_raw(octets, position - 1)
        if raw & 1 or raw > last_raw:
            raise exc.ProtocolError("a record's offset is outside the batch's offset range")
        add_offset(base_offset + (raw >> 1))

        raw = octets[position]
        position += 1
        if raw > 127:
            high = octets[position]
            if high < 128:
                raw += (high << 7) - 128
                position += 1
            else:
                raw, position = decode_raw(octets, position - 1)
        if raw & 1:
            if raw > 1:
                raise exc.ProtocolError("a key's length is negative")
            add_key(None)
        else:
            behind = position + (raw >> 1)
            add_key(data[position:behind])
            position = behind

        raw = octets[position]
        position += 1
        if raw > 127:
            high = octets[position]
            if high < 128:
                raw += (high << 7) - 128
                position += 1
            else:
                raw, position = decode_raw(octets, position - 1)
        if raw & 1:
            if raw > 1:
                raise exc.ProtocolError("a value's length is negative")
            add_value(None)
        else:
            behind = position + (raw >> 1)
            add_value(data[position:behind])
            position = behind

        raw = octets[position]
        position += 1
        if raw:
            if headers is None:
                headers = [()] * count
            headers[index], position = decode_headers(octets, data, position - 1, start + (length >> 1))
            enough_headers -= len(headers[index])
        if (position - start) << 1 != length:
            raise exc.ProtocolError("a record's length does not match its fields")
        if enough_headers < 0:
            break
    if headers is not None:
        del headers[len(offsets) :]
    if is_far:
        timestamps = [(each + 2 * _FAR) % (4 * _FAR) - 2 * _FAR for each in timestamps]
    return Columns(offsets, timestamps, keys, values, headers), position


def decode_headers(octets, data, position, end):
    """(the headers of a record, beginning with their number, as ``Columns`` has them; the position behind them)"""
    count, position = varints.decode(octets, position)
    if not 0 <= count * _LEAST_HEADER_BYTES <= end - position:
        raise exc.ProtocolError("%d headers cannot fit in %d bytes" % (count, end - position))
    if count > _MOST_HEADERS:
        raise exc.ProtocolError("%d headers exceed the limit of %d" % (count, _MOST_HEADERS))
    headers = []
    for _ in range(count):
        name, position = _decode_bytes(octets, data, position, end)
        if name is None:
            raise exc.ProtocolError("a header's name is null")
        # Some producers write any bytes as a name, and brokers accept them.
        name = name.decode("utf-8", "replace")
        value, position = _decode_bytes(octets, data, position, end)
        headers.append((name, value))
    return tuple(headers), position


def _decode_bytes(octets, data, position, end):
    size, position = varints.decode(octets, position)
    if size == -1:
        return None, position
    if not 0 <= size <= end - position:
        raise exc.ProtocolError("a header's length is %d, but %d bytes remain" % (size, end - position))
    return data[position : position + size], position + size


class Blank(bytearray):
    """So many bytes that are yet to come: they are read into it, and ``data`` are they, as ``bytes``."""

    @property
    def data(self):
        return bytes(self)


class Encoder(object):
    """Encodes records one after the other, as they are in a batch.

    ``count`` is their number, ``size`` their bytes and `header_size`, ``base_timestamp`` the first one's timestamp and
    ``max_timestamp`` the highest.
    """

    def __init__(self, header_size):
        self.count, self.size = 0, header_size
        self.base_timestamp = self.max_timestamp = NO_TIMESTAMP
        self._records = []

    def append(self, timestamp, key, value, headers=None):
        """Adds a record, and returns the new ``size``.

        ``timestamp`` is milliseconds since 1970 (-1: none), ``key`` and ``value`` are bytes or None, and
        ``headers`` is a list of (text, bytes or None), or None. ProtocolError for anything else, and nothing is
        changed.
        """
        if type(timestamp) is not int or not NO_TIMESTAMP <= timestamp <= _MOST_INT64:
            check_timestamp(timestamp)
        if type(value) is not bytes:
            check_bytes(value)
        count = self.count
        record = _encode(timestamp - self.base_timestamp if count else 0, count, key, value, headers)
        if not count:
            self.base_timestamp = timestamp
        self._records.append(record)
        self.count = count + 1
        self.size += len(record)
        if timestamp > self.max_timestamp:
            self.max_timestamp = timestamp
        return self.size

    def encoded(self):
        """The bytes of all records."""
        if len(self._records) > 1:
            self._records = [b"".join(self._records)]
        return self._records[0]


def _encode(timestamp_delta, offset_delta, key, value, headers):
    encoded, most = _ENCODED, _ENCODED_COUNT
    if key is None and value is not None and not headers:
        size = len(value)
        body = (
            b"\0",
            encoded[timestamp_delta] if 0 <= timestamp_delta < most else varints.encode(timestamp_delta),
            encoded[offset_delta] if offset_delta < most else varints.encode(offset_delta),
            b"\1",
            encoded[size] if size < most else varints.encode(size),
            value,
            b"\0",
        )
    else:
        headers = checked_headers(headers) if headers else ()
        body = [b"\0", varints.encode(timestamp_delta), varints.encode(offset_delta)]
        _encode_bytes(body, key)
        _encode_bytes(body, value)
        body.append(varints.encode(len(headers)))
        for name, content in headers:
            _encode_bytes(body, name)
            _encode_bytes(body, content)
    body = b"".join(body)
    size = len(body)
    return (encoded[size] if size < most else varints.encode(size)) + body


def _encode_bytes(pieces, content):
    if type(content) is not bytes:
        check_bytes(content)
    if content is None:
        pieces.append(b"\1")
    else:
        size = len(content)
        pieces += _ENCODED[size] if size < _ENCODED_COUNT else varints.encode(size), content


def checked_headers(headers):
    """[(name as UTF-8, value)] of [(name as text, value)] or None."""
    if not isinstance(headers, (list, tuple, type(None))):
        raise exc.ProtocolError("headers must be a list of (name, value), not %s" % type(headers).__name__)
    checked = []
    for header in headers or ():
        if not isinstance(header, (list, tuple)) or len(header) != 2:
            raise exc.ProtocolError("a header must be (name, value), not %s" % type(header).__name__)
        checked.append((_encode_name(header[0]), header[1]))
    return checked


def _encode_name(name):
    try:
        if isinstance(name, str):
            return name.encode("utf-8")
    except UnicodeError as error:
        raise exc.ProtocolError("a header's name cannot be encoded as UTF-8: %s" % error)
    raise exc.ProtocolError("a header's name must be a string, not %s" % type(name).__name__)


def check_timestamp(timestamp):
    """ProtocolError unless it can be a record's timestamp."""
    if not isinstance(timestamp, int) or not NO_TIMESTAMP <= timestamp <= _MOST_INT64:
        raise exc.ProtocolError("a timestamp must be milliseconds since 1970, or -1, not %r" % (timestamp,))


def check_bytes(content):
    """ProtocolError unless it can be a key, a value or a header's value."""
    if content is not None and not isinstance(content, bytes):
        kind = type(content).__name__
        raise exc.ProtocolError("keys, values and header values must be bytes or None, not %s" % kind)


def record_size(key, value, headers):
    """An upper bound of the bytes that a record adds to an uncompressed batch. Errors as of ``append``."""
    if type(value) is not bytes or key is not None and type(key) is not bytes:
        check_bytes(key)
        check_bytes(value)
    size = _MOST_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
    for name, content in checked_headers(headers) if headers else ():
        check_bytes(content)
        size += 2 * varints.INT32_BYTES + len(name) + len(content or b"")
    return size


_MULTIPLIER = 0x5BD1E995
_SEED = 0x9747B28C
_MASK = 0xFFFFFFFF


def keyed(key, partitions):
    """Return the partition that the Java client's default partitioner chooses for a key, from a sorted list."""
    return partitions[(murmur2(key if type(key) is bytes else to_bytes(key)) & 0x7FFFFFFF) % len(partitions)]


def murmur2(data):
    """The 32-bit MurmurHash2 of a key's bytes, by which Kafka's clients choose a partition."""
    length = len(data)
    words = length // 4
    result = _SEED ^ length
    for word in struct.unpack_from("<%dI" % words, data):
        word = word * _MULTIPLIER & _MASK
        result = (result * _MULTIPLIER ^ (word ^ word >> 24) * _MULTIPLIER) & _MASK
    rest = data[words * 4:]
    if rest:
        for index, octet in enumerate(rest):
            result ^= octet << 8 * index
        result = result * _MULTIPLIER & _MASK
    result = (result ^ result >> 13) * _MULTIPLIER & _MASK
    return result ^ result >> 15
