"""lz4's frame format. ``lz4_blocks`` compresses the blocks, one per step.

Java's client reads independent blocks only, and has frames of its own making for message format 0: there the
header's checksum is taken over the frame's magic as well (KAFKA-3160, KIP-57).

A frame's optional block and content checksums are skipped, because Kafka's own CRC covers the compressed bytes.
"""

import struct

from kiel import exc, settings
from kiel.compression import lz4_blocks

_MAGIC = b"\x04\x22\x4d\x18"
# The frame descriptor's flags. The version is 1, and the reserved bit is 0.
_FIXED_BITS, _VERSION = 0xC2, 0x40
_INDEPENDENT_BIT, _BLOCK_CHECKSUM_BIT, _CONTENT_CHECKSUM_BIT = 0x20, 0x10, 0x04
_CONTENT_SIZE_BIT, _DICTIONARY_BIT = 0x08, 0x01
# The descriptor's second byte gives the maximum block size.
_BLOCK_SIZES = {0x40: 64 * 1024, 0x50: 256 * 1024, 0x60: 1024 * 1024, 0x70: 4096 * 1024}

# kiel writes independent blocks of up to 64 KiB.
_HEADER = _MAGIC + b"\x60\x40\x82"
_BLOCK_BYTES = 64 * 1024
# A block's size word has this bit if the block is uncompressed.
_STORED_BIT = 0x80000000
_END_MARK = b"\0\0\0\0"
# A linked block may refer to this many preceding bytes.
_WINDOW_BYTES = 64 * 1024

_WORD = struct.Struct("<I")
_CONTENT_SIZE = struct.Struct("<Q")
_PRIMES = (0x9E3779B1, 0x85EBCA77, 0xC2B2AE3D, 0x27D4EB2F, 0x165667B1)


def check_level(level):
    """Levels are 1 (fastest) to 17 (smallest), as in Kafka; None is the fastest."""
    if level is not None and not (isinstance(level, int) and 1 <= level <= 17):
        raise exc.ConfigurationError(
            "lz4's compression_level must be 1 to 17, or None, not %s" % settings.describe(level)
        )
    lz4_blocks.library()


def compress_pieces(data, level=None, magic=2):
    """Yields one frame, a block at a time."""
    encode = lz4_blocks.encoder(level)
    yield _HEADER if magic else _HEADER[:-1] + _checksum(_HEADER[:-1])
    view = memoryview(data)
    for start in range(0, len(data), _BLOCK_BYTES):
        yield _block(encode, view[start:start + _BLOCK_BYTES])
    yield _END_MARK


def compressor(level):
    """Small data fits in one block."""
    encode = lz4_blocks.encoder(level)
    return lambda data: b"".join((_HEADER, _block(encode, data) if data else b"", _END_MARK))


def _block(encode, plain):
    block = encode(plain)
    if len(block) < len(plain):
        return _WORD.pack(len(block)) + block
    return _WORD.pack(len(plain) | _STORED_BIT) + plain


def pieces(data, start, end, limit, decoder=None):
    """Yields the plain bytes of the frame that is ``data[start:end]``, a block at a time.

    A frame that is damaged or cut short, anything after it, and more than ``limit`` bytes end in a ProtocolError.
    """
    decoder = decoder or _BlockDecoder()
    flags, block_bytes, content_size, start = _read_header(data, start, end)
    total = 0
    history = b""
    while True:
        _need(start + _WORD.size, end)
        word, = _WORD.unpack_from(data, start)
        start += _WORD.size
        if not word:
            break
        size = word & ~_STORED_BIT
        if size > block_bytes:
            raise exc.ProtocolError("lz4: a block exceeds the frame's block size of %d bytes" % block_bytes)
        _need(start + size, end)
        piece = data[start:start + size]
        start += size + (_WORD.size if flags & _BLOCK_CHECKSUM_BIT else 0)
        if not word & _STORED_BIT:
            piece = decoder.decode(piece, block_bytes, history)
        total += len(piece)
        if total > limit:
            raise exc.DecompressionLimitError(
                "lz4: data exceeds the limit of %d bytes; raise max_decompressed_bytes" % limit
            )
        if not flags & _INDEPENDENT_BIT:
            history = (history + piece)[-_WINDOW_BYTES:]
        yield piece
    start += _WORD.size if flags & _CONTENT_CHECKSUM_BIT else 0
    _need(start, end)
    if start < end:
        raise exc.ProtocolError("lz4: unexpected data after the frame")
    if content_size and content_size != total:
        raise exc.ProtocolError("lz4: the frame declares %d bytes, but holds %d" % (content_size, total))


def decompressor(limit):
    """A frame with one small block and a common header takes a single call; ``pieces`` handles everything else."""
    decoder = _BlockDecoder()
    decode = decoder.decode_small
    max_bytes = min(limit, _BLOCK_BYTES)
    header_bytes = len(_HEADER)
    start = header_bytes + _WORD.size
    unpack_word = _WORD.unpack_from

    def decompress(data):
        trailer_bytes = _TRAILER_BYTES.get(data[:header_bytes])
        end = len(data) - trailer_bytes if trailer_bytes else 0
        if start < end <= _BLOCK_BYTES and data.startswith(_END_MARK, end):
            word, = unpack_word(data, header_bytes)
            if word & ~_STORED_BIT == end - start:
                try:
                    plain = data[start:end] if word & _STORED_BIT else decode(data[start:end])
                    if len(plain) <= max_bytes:
                        return plain
                except exc.ProtocolError:
                    pass  # The block may only need a larger buffer.
        return b"".join(pieces(data, 0, len(data), limit, decoder))

    return decompress


class _BlockDecoder(object):
    """Grows its buffer on demand, because some clients declare blocks of 4 MiB for every batch."""

    def __init__(self):
        self._capacity = lz4_blocks.CAPACITY_UNIT
        self.decode_small = self._decode = lz4_blocks.decoder(self._capacity)

    def decode(self, block, block_bytes, history):
        """Return the plain bytes of a block, which may refer to `history`."""
        if history:
            block = _with_history(block, history)
        max_capacity = block_bytes + (_WINDOW_BYTES if history else 0)
        while True:
            try:
                plain = self._decode(block)[len(history):]
                break
            except exc.ProtocolError:
                # cramjam does not distinguish a full buffer from a corrupt block.
                if self._capacity >= max_capacity:
                    raise
                self._capacity = min(4 * self._capacity, max_capacity)
                self._decode = lz4_blocks.decoder(self._capacity)
        if len(plain) > block_bytes:
            raise exc.ProtocolError("lz4: a block exceeds the frame's block size of %d bytes" % block_bytes)
        return plain


def _with_history(block, history):
    """Make a linked block independent, by prepending `history` to its first literals. cramjam takes no dictionary.

    A block starts with a token whose high four bits are the number of literals. 15 means that the following bytes
    add to it, up to and including the first byte below 255.
    """
    token = block[0]
    count = token >> 4
    rest = block[1:]
    if count == 15:
        last = rest.lstrip(b"\xff")
        if not last:
            raise exc.ProtocolError("lz4: corrupt block of %d bytes" % len(block))
        count += 255 * (len(rest) - len(last)) + last[0]
        rest = last[1:]
    count += len(history)
    extra = b"\xff" * ((count - 15) // 255) + bytes([(count - 15) % 255]) if count >= 15 else b""
    return b"".join((bytes([min(count, 15) << 4 | token & 15]), extra, history, rest))


def _need(position, end):
    if position > end:
        raise exc.ProtocolError("lz4: the compressed data is truncated")


def _read_header(data, start, end):
    """Return (flags, maximum block size, content size or 0, position of the first block)."""
    if data[start:min(start + len(_MAGIC), end)] != _MAGIC:
        raise exc.ProtocolError("lz4: invalid frame magic number")
    _need(start + len(_HEADER), end)
    flags, size_code = data[start + 4:start + 6]
    if flags & _DICTIONARY_BIT:
        raise exc.ProtocolError("lz4: frames that require a dictionary are not supported")
    if flags & _FIXED_BITS != _VERSION or size_code not in _BLOCK_SIZES:
        raise exc.ProtocolError("lz4: invalid frame descriptor")
    blocks = start + len(_HEADER) + (_CONTENT_SIZE.size if flags & _CONTENT_SIZE_BIT else 0)
    _need(blocks, end)
    if data[start:blocks] not in _TRAILER_BYTES:
        header, given = data[start:blocks - 1], data[blocks - 1:blocks]
        if given != _checksum(header[len(_MAGIC):]) and given != _checksum(header):
            raise exc.ProtocolError("lz4: invalid frame header checksum")
    content_size = _CONTENT_SIZE.unpack_from(data, start + 6)[0] if flags & _CONTENT_SIZE_BIT else 0
    return flags, _BLOCK_SIZES[size_code], content_size, blocks


def _checksum(data):
    """The second byte of the xxHash32 of fewer than 16 bytes."""
    first, second, third, fourth, fifth = _PRIMES
    value = fifth + len(data)
    words = len(data) & ~3
    for place in range(0, words, 4):
        value = _rotated(value + _WORD.unpack_from(data, place)[0] * third, 17) * fourth
    for byte in data[words:]:
        value = _rotated(value + byte * fifth, 11) * first
    value &= 0xFFFFFFFF
    value = (value ^ value >> 15) * second & 0xFFFFFFFF
    value = (value ^ value >> 13) * third & 0xFFFFFFFF
    return bytes([(value ^ value >> 16) >> 8 & 0xFF])


def _rotated(value, bits):
    value &= 0xFFFFFFFF
    return value << bits | value >> 32 - bits


def _common_headers():
    """Yield (header, number of bytes after the last block) for frames without a content size or block checksums."""
    for size_code in _BLOCK_SIZES:
        for flags, trailer_bytes in (_INDEPENDENT_BIT, 4), (_INDEPENDENT_BIT | _CONTENT_CHECKSUM_BIT, 8):
            descriptor = struct.pack("BB", _VERSION | flags, size_code)
            yield _MAGIC + descriptor + _checksum(descriptor), trailer_bytes


_TRAILER_BYTES = dict(_common_headers())
