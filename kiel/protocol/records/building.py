"""Building record batches and message sets, for Produce requests."""

import struct
import zlib

from kiel import compression, exc
from kiel.protocol.records import batch, chosen, crc32c, pure

# The two parts of a header: what is before the bytes under the CRC, and what is of them.
_BEFORE_CRC = struct.Struct(">qiibI")
_AFTER_CRC = struct.Struct(">hiqqqhii")

_NO_LEADER_EPOCH = -1
_HEADER_BYTES = batch.HEADER.size
_EMPTY_LENGTH = _HEADER_BYTES - batch.LENGTH_FROM

# Of each magic before 2, a message's fields as ``message_set`` has them: all up to the CRC, from there to the key's
# length, and the value's length. "0s" takes a timestamp and writes none.
_MESSAGE_START = struct.Struct(">qiI")
_MESSAGE_REST = (struct.Struct(">bb0si"), struct.Struct(">bbqi"))
_LENGTH = struct.Struct(">i")
_NULL = _LENGTH.pack(-1)


def builder(magic, codec=compression.NONE, compression_level=None):
    """An empty BatchBuilder (magic 2) or MessageSetBuilder (magic 0 and 1)."""
    if magic == 2:
        return BatchBuilder(codec, compression_level)
    return MessageSetBuilder(magic, codec, compression_level)


class _Builder(object):
    """What both have beside ``append``: ``magic`` is the message format, ``codec`` the compression."""

    __slots__ = ()

    def _begin(self, magic, codec, compression_level):
        self.magic = magic
        self.codec = codec
        self._level = compression_level
        self._payload = None
        self._payload_count = 0

    def like(self, magic):
        """An empty builder for another message format, with the same compression."""
        return builder(magic, self.codec, self._level)

    def prepare(self):
        """Compresses what there is so far, so that ``build`` is quick. A generator, for who has other things to do.

        Each step is short; nothing may be appended before the last.
        """
        if not self.codec or self._payload_count == self.count:
            return
        pieces = []
        for piece in compression.compress_pieces(self.codec, self.encoded(), self._level, self.magic):
            pieces.append(piece)
            yield
        self._payload = b"".join(pieces)
        self._payload_count = self.count

    def _prepared(self):
        if not self.count:
            raise exc.ProtocolError("cannot build a record batch with no records")
        if not self.codec:
            return self.encoded()
        for _ in self.prepare():
            pass
        return self._payload


class BatchBuilder(chosen.Encoder, _Builder):
    """Collects records by ``append``, and makes a batch of them.

    ``codec`` is a number of ``kiel.compression``'s and ``compression_level`` one of its levels (None: its
    default); UnsupportedCodecError and ConfigurationError for others. ``count`` is the number of records so
    far and ``size`` the bytes of the batch so far, uncompressed.
    """

    __slots__ = ("magic", "codec", "_level", "_payload", "_payload_count", "_compress")

    def __init__(self, codec=compression.NONE, compression_level=None, compress=None):
        chosen.Encoder.__init__(self, _HEADER_BYTES)
        self._compress = compress or compression.compressor(codec, compression_level)
        self._begin(2, codec, compression_level)

    def like(self, magic):
        """Batch builders share their compressor, which saves checking the codec and creating a context."""
        return BatchBuilder(self.codec, self._level, self._compress) if magic == 2 else _Builder.like(self, magic)

    def build(self, producer_id=-1, producer_epoch=-1, base_sequence=-1, transactional=False):
        """The batch's bytes, at base offset 0.

        May be called again, say with another producer id; only a small batch is compressed again. ProtocolError for
        a batch of no records, or of too many bytes.
        """
        count = self.count
        is_small = count and self.size <= compression.SMALL_BYTES
        payload = self._compress(self.encoded()) if is_small else self._prepared()
        attributes = self.codec | (batch.TRANSACTIONAL_BIT if transactional else 0)
        try:
            covered = _AFTER_CRC.pack(
                attributes, count - 1, self.base_timestamp, self.max_timestamp, producer_id,
                producer_epoch, base_sequence, count,
            )  # fmt: skip
            crc = crc32c.crc32c(payload, crc32c.crc32c(covered))
            before = _BEFORE_CRC.pack(0, _EMPTY_LENGTH + len(payload), _NO_LEADER_EPOCH, 2, crc)
        except struct.error as error:
            raise exc.ProtocolError("cannot encode the record batch header: %s" % error)
        return b"".join((before, covered, payload))


class MessageSetBuilder(_Builder):
    """Collects records and makes a message set of them, for brokers before Kafka 0.11: used as a BatchBuilder is.

    ``magic`` is 1 for Kafka 0.10, and 0, which has no timestamps, for those before. With a codec all records are in
    one wrapper. ``size`` is the bytes of the set so far, uncompressed, with the wrapper.
    """

    def __init__(self, magic, codec=compression.NONE, compression_level=None):
        if magic not in (0, 1):
            raise exc.UsageError("a message set must have magic 0 or 1, not %r" % (magic,))
        if codec == compression.ZSTD:
            raise exc.UnsupportedVersionError("zstd requires Kafka 2.1 or later; use another compression type")
        compression.check(codec, compression_level)
        self._begin(magic, codec, compression_level)
        self.count, self.size = 0, len(_message(magic, 0, 0, 0, None, None)) if codec else 0
        self._records, self._max_timestamp = [], pure.NO_TIMESTAMP

    def append(self, timestamp, key, value, headers=None):
        """Adds a record, as BatchBuilder does; UnsupportedVersionError if it has headers."""
        pure.check_timestamp(timestamp)
        pure.check_bytes(key)
        pure.check_bytes(value)
        if headers:
            pure.checked_headers(headers)
            raise exc.UnsupportedVersionError("record headers require Kafka 0.11 or later; produce without headers")
        record = _message(self.magic, 0, self.count, timestamp, key, value)
        self._records.append(record)
        self.count += 1
        self.size += len(record)
        if timestamp > self._max_timestamp:
            self._max_timestamp = timestamp
        return self.size

    def encoded(self):
        """The bytes of all records."""
        return b"".join(self._records)

    def build(self, producer_id=-1, producer_epoch=-1, base_sequence=-1, transactional=False):
        """The message set's bytes, the first record at offset 0. May be called again.

        The arguments are a BatchBuilder's, and mean nothing here. ProtocolError for a set of no records, or of too
        many bytes.
        """
        payload = self._prepared()
        if self.codec == compression.NONE:
            return payload
        return _message(self.magic, self.codec, self.count - 1, self._max_timestamp, None, payload)


def _message(magic, attributes, offset, timestamp, key, value):
    try:
        rest = _MESSAGE_REST[magic].pack(
            magic, attributes, timestamp if magic else b"", -1 if key is None else len(key)
        )  # fmt: skip
        body = b"".join(
            (rest, key or b"", _NULL if value is None else _LENGTH.pack(len(value)), value or b"")
        )  # fmt: skip
        return _MESSAGE_START.pack(offset, len(body) + 4, zlib.crc32(body)) + body
    except struct.error as error:
        raise exc.ProtocolError("cannot encode the message: %s" % error)

