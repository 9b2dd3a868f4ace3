"""Message sets, as Kafka had them before 0.11 (magic 0 and 1): reading them.

A message is its offset (64 bits), the length of what follows (32), the CRC-32 of what follows that (32), magic (8),
attributes (8), in magic 1 a timestamp (64), then the key and the value, each after its length (32 bits; -1: null).
One whose attributes name a codec is a wrapper: its value is a message set, compressed. What is inside a wrapper of
magic 0 has the offsets of the log. Inside one of magic 1 they count from any number, and the last one stands for the
wrapper's own (KIP-31).
"""

import struct
import zlib

from kiel import compression, exc
from kiel.protocol.records import chosen
from kiel.protocol.records.batch import (
    APPEND_TIME,
    APPEND_TIME_BIT,
    CODEC_BITS,
    CREATE_TIME,
    LENGTH_FROM,
    MAX_DECOMPRESSED_BYTES,
)
from kiel.protocol.records.pure import NO_TIMESTAMP, STEP, Columns

# Where the bytes under the CRC begin.
CRC_FROM = 16

# Of each magic: the length of a message without key and value.
_LEAST_LENGTH = {0: 14, 1: 22}
# Of each magic: offset, length, CRC, kind (magic and attributes), timestamp, length of the key. "0s" is no bytes, so
# that both give six fields.
_FIELDS = (struct.Struct(">qiIH0si"), struct.Struct(">qiIHqi"))
# Offset, length, kind: what there is to know of a message that isn't read yet.
_HEAD = struct.Struct(">qi4xH")
_LENGTH = struct.Struct(">i")
_TIMESTAMP = struct.Struct(">q")
_TIMESTAMP_AT = 18

_MOST_OFFSET = 2**63 - 1
# Messages are read together up to so many and so many bytes: about a millisecond's work.
MOST_MESSAGES = 500
_MOST_BYTES = 512 * 1024
# Wrappers in a wrapper: Java's client reads none, and its old brokers any.
_MOST_NESTED = 4


def first(data, position, end, most=MOST_MESSAGES):
    """The MessageSet that begins at ``position``, of up to ``most`` messages; None if the first is cut off.

    Whatever can't be right behind the first message ends the set, and is for the next call to find.
    """
    if end - position < _HEAD.size:
        return None
    offset, length, kind = _HEAD.unpack_from(data, position)
    least = _LEAST_LENGTH.get(kind >> 8)
    if least is None:
        raise exc.ProtocolError("unsupported message magic %d" % (kind >> 8), position=position)
    if length < least:
        raise exc.ProtocolError("invalid message length %d" % length, position=position)
    behind = position + LENGTH_FROM + length
    if behind > end:
        return None
    if not 0 <= offset < _MOST_OFFSET:
        raise exc.ProtocolError("invalid message offset %d" % offset, position=position)
    if kind & CODEC_BITS or behind == end:
        return MessageSet(data, position, behind, kind, offset, offset, 1)
    last, count = offset, 1
    end = min(end, position + _MOST_BYTES)
    last_head = end - _HEAD.size
    unpack = _HEAD.unpack_from
    while count < most and behind <= last_head:
        following, length, its_kind = unpack(data, behind)
        its_end = behind + LENGTH_FROM + length
        if its_kind != kind or length < least or its_end > end or not last < following < _MOST_OFFSET:
            break
        behind, last = its_end, following
        count += 1
    return MessageSet(data, position, behind, kind, offset, last, count)


class MessageSet(object):
    """Some messages that follow each other and are alike, or a single wrapper; to be read as a Batch is.

    What a Batch has and messages don't (a producer, transactions, a leader's epoch) is there as in a Batch without.

    How many records a wrapper has, and where they begin, isn't known before it is decompressed. Until ``columns`` has
    given the first of them, ``count`` is 1 and ``base_offset`` the same as ``last_offset``; from then on both are
    right (a wrapper in the wrapper counts as one record).

    Magic 0 has no timestamps: they are -1.
    """

    __slots__ = (
        "base_offset", "last_offset", "next_offset", "magic", "codec", "timestamp_type", "count", "size",
        "decompressed_size", "_data", "_start",
    )  # fmt: skip

    leader_epoch = producer_id = producer_epoch = base_sequence = -1
    is_transactional = is_control = False
    delete_horizon = None

    def __init__(self, data, start, end, kind, base_offset, last_offset, count):
        self._data, self._start, self.size, self.decompressed_size = data, start, end - start, 0
        self.base_offset, self.last_offset, self.next_offset = base_offset, last_offset, last_offset + 1
        self.magic, self.codec, self.count = kind >> 8, kind & CODEC_BITS, count
        self.timestamp_type = APPEND_TIME if self.magic and kind & APPEND_TIME_BIT else CREATE_TIME

    def __repr__(self):
        return "<MessageSet of magic %d, offsets %d to %d>" % (self.magic, self.base_offset, self.last_offset)

    @property
    def max_timestamp(self):
        """The highest timestamp; a wrapper says it of what is inside."""
        if not self.magic:
            return NO_TIMESTAMP
        highest, position = NO_TIMESTAMP, self._start
        while position < self._start + self.size:
            highest = max(highest, _TIMESTAMP.unpack_from(self._data, position + _TIMESTAMP_AT)[0])
            position += LENGTH_FROM + _HEAD.unpack_from(self._data, position)[1]
        return highest

    def control_type(self):
        """None: there were no control batches yet."""
        return None

    def columns(self, step=STEP, max_decompressed_bytes=MAX_DECOMPRESSED_BYTES):
        """Yields Columns and None as ``Batch.columns`` does, and raises the same errors."""
        if step < 1:
            raise exc.UsageError("step must be at least one record, not %r" % (step,))
        reading = _Reading(step, max_decompressed_bytes)
        for columns in self._read(reading, 0, None, 0):
            self.decompressed_size = max_decompressed_bytes - reading.bytes_left
            yield columns

    def decode_small(self, max_records, decompress):
        """See ``Batch.decode_small``. It leaves a wrapper of nested or mixed messages to ``columns``."""
        if self.count > max_records:
            return None
        data, start, end = self._data, self._start, self._start + self.size
        if not self.codec:
            return _decode(data, start, self.magic, self.count, 0, False)[0]
        fields = _FIELDS[self.magic]
        _, _, crc, _, timestamp, key_size = fields.unpack_from(data, start)
        if key_size < -1 or zlib.crc32(data[start + CRC_FROM : end]) != crc:
            return None
        value_at = start + fields.size + max(key_size, 0) + _LENGTH.size
        if value_at > end or _LENGTH.unpack_from(data, value_at - _LENGTH.size)[0] != end - value_at:
            return None
        plain = decompress(data[value_at:end])
        self.decompressed_size = len(plain)
        inner = first(plain, 0, len(plain), max_records)
        if inner is None or inner.codec or inner.size != len(plain) or inner.last_offset > self.last_offset:
            return None
        shift = self.last_offset - inner.last_offset if self.magic else 0
        columns, _ = _decode(plain, 0, inner.magic, inner.count, shift, False)
        if self.timestamp_type:
            columns.timestamps = [timestamp] * inner.count
        return columns

    def _read(self, reading, shift, append_time, depth):
        """As ``columns``; ``shift`` is added to offsets, and ``append_time`` (unless None) is every record's time."""
        is_checked = self.size > _MOST_BYTES
        for _ in self._check_crc() if is_checked else ():
            yield None
        position, left = self._start, self.count
        if self.codec != compression.NONE:
            wrapper, _ = _decode(self._data, position, self.magic, 1, 0, is_checked)
            if self.timestamp_type and append_time is None:
                append_time = wrapper.timestamps[0]
            for columns in self._unwrap(wrapper.values[0], reading, shift, append_time, depth):
                yield columns
            return
        while left:
            count = min(left, reading.step)
            columns, position = _decode(self._data, position, self.magic, count, shift, is_checked)
            left -= count
            if append_time is not None:
                columns.timestamps = [append_time] * count
            yield columns

    def _unwrap(self, packed, reading, shift, append_time, depth):
        if packed is None:
            raise self._error("the compressed message has a null value")
        if depth == _MOST_NESTED:
            raise self._error("compression is nested in more than %d wrappers" % _MOST_NESTED)
        plain = []
        for piece in compression.pieces(self.codec, packed, reading.bytes_left):
            plain.append(piece)
            reading.bytes_left -= len(piece)
            yield None
        plain = b"".join(plain)
        # All has to be looked through to find the last offset, by which the others are known.
        base, last, count = None, -1, 0
        for inner in self._inside(plain):
            if inner.base_offset < last:
                raise self._error("inner offsets are out of order: %d follows %d" % (inner.base_offset, last))
            base, last = inner.base_offset if base is None else base, inner.last_offset
            count += inner.count
            yield None
        if not count:
            raise self._error("the compressed message set is empty")
        if last > self.last_offset:
            raise self._error("inner offset %d exceeds the wrapper's offset" % last)
        if self.magic:
            shift += self.last_offset - last
        self.base_offset, self.count = base + shift, count
        for inner in self._inside(plain):
            for columns in inner._read(reading, shift, append_time, depth + 1):
                yield columns

    def _inside(self, plain):
        position, end = 0, len(plain)
        while position < end:
            inner = first(plain, position, end)
            if inner is None:
                raise self._error("the last inner message is truncated")
            yield inner
            position += inner.size

    def _check_crc(self):
        """Of a single long message, in steps of a bounded length."""
        data, end = self._data, self._start + self.size
        _, _, crc, _, _, _ = _FIELDS[self.magic].unpack_from(data, self._start)
        value = 0
        for position in range(self._start + CRC_FROM, end, _MOST_BYTES):
            value = zlib.crc32(data[position : min(position + _MOST_BYTES, end)], value)
            yield
        if value != crc:
            raise _wrong_crc(self.last_offset, self._start, crc, value)

    def _error(self, reason):
        return _error(self.last_offset, self._start, reason)


class _Columns(Columns):
    """Read in Python always, but with the Records that all others have."""

    __slots__ = ()

    kind = chosen.Record


class _Reading(object):
    """What holds for all wrappers in a wrapper together."""

    __slots__ = ("step", "bytes_left")

    def __init__(self, step, bytes_left):
        self.step, self.bytes_left = step, bytes_left


def _decode(data, position, magic, count, shift, is_checked):
    """(Columns of the next ``count`` messages, the position behind them); ``first`` has seen that they are there."""
    # In CPython a call costs about as much as the rest of what is done for a message: there are four of them.
    offsets, timestamps, keys, values = [], [], [], []
    add_offset, add_timestamp = offsets.append, timestamps.append
    add_key, add_value = keys.append, values.append
    unpack, key_at = _FIELDS[magic].unpack_from, _FIELDS[magic].size
    unpack_length, crc32 = _LENGTH.unpack_from, zlib.crc32
    for _ in range(count):
        offset, length, crc, _, timestamp, size = unpack(data, position)
        end = position + LENGTH_FROM + length
        if not is_checked:
            found = crc32(data[position + CRC_FROM : end])
            if found != crc:
                raise _wrong_crc(offset + shift, position, crc, found)
        at = position + key_at
        if size == -1:
            add_key(None)
        else:
            at += size
            if size < 0 or at + 4 > end:
                raise _error(offset + shift, position, "invalid key length %d" % size)
            add_key(data[at - size : at])
        (size,) = unpack_length(data, at)
        at += 4
        if at + size == end:
            add_value(data[at:end])
        elif size == -1 and at == end:
            add_value(None)
        else:
            raise _error(offset + shift, position, "invalid value length %d" % size)
        add_offset(offset + shift)
        add_timestamp(timestamp)
        position = end
    if not magic:
        timestamps = [NO_TIMESTAMP] * count
    return _Columns(offsets, timestamps, keys, values, None), position


def _wrong_crc(offset, position, crc, found):
    return _error(offset, position, "checksum mismatch: stored 0x%08x, computed 0x%08x" % (crc, found))


def _error(offset, position, reason):
    return exc.ProtocolError("the message at offset %d: %s" % (offset, reason), position=position)
