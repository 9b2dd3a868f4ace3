"""lz4 in its frame format, by the package lz4.

Java's client reads independent blocks only, and has frames of its own making for message format 0: there the
header's checksum is taken over the frame's magic as well (KAFKA-3160, KIP-57).
"""

from __future__ import absolute_import

import functools
import struct

import six

from kiel import exc, libraries, settings

_MAGIC = b"\x04\x22\x4d\x18"
_CONTENT_SIZE_BIT, _DICTIONARY_BIT = 0x08, 0x01

# A block is compressed by itself, so that this is also a step's work.
_BLOCK_BYTES = 64 * 1024
# Input is given to the library by the chunk, since it copies whatever it leaves unread for now.
_CHUNK_BYTES = 64 * 1024
_PIECE_BYTES = 256 * 1024

_WORD = struct.Struct("<I")
_PRIMES = (0x9E3779B1, 0x85EBCA77, 0xC2B2AE3D, 0x27D4EB2F, 0x165667B1)


def check_level(level):
    """Levels are 1 (fastest) to 17 (smallest), as in Kafka; None is the fastest."""
    if level is not None and not (isinstance(level, six.integer_types) and 1 <= level <= 17):
        raise exc.ConfigurationError(
            "lz4's compression_level must be 1 to 17, or None, not %s" % settings.describe(level)
        )
    _library()


def compress_pieces(data, level=None, magic=2):
    """Yields one frame, a block at a time."""
    library = _library()
    compressor = library.LZ4FrameCompressor(
        block_size=library.BLOCKSIZE_MAX64KB, block_linked=False, compression_level=level or 0, auto_flush=True
    )
    header = compressor.begin()
    yield header if magic else header[:-1] + _checksum(header[:-1])
    for start in range(0, len(data), _BLOCK_BYTES):
        yield compressor.compress(data[start:start + _BLOCK_BYTES])
    yield compressor.flush()


def compressor(level):
    library = _library()
    return functools.partial(
        library.compress, compression_level=level or 0, block_size=library.BLOCKSIZE_MAX64KB, block_linked=False,
        store_size=False,
    )  # fmt: skip


def pieces(data, start, end, limit):
    """Yields the plain bytes of the frame that is ``data[start:end]``, a bounded piece at a time.

    A frame that is damaged or cut short, anything after it, and more than ``limit`` bytes end in a ProtocolError.
    """
    stream = _library().LZ4FrameDecompressor()
    header, start = _header(data, start, end)
    first_chunk = data[start:min(start + _CHUNK_BYTES, end)]
    pending, start, total = header + first_chunk, start + len(first_chunk), 0
    while not stream.eof:
        try:
            piece = stream.decompress(pending, min(_PIECE_BYTES, limit - total + 1))
        except RuntimeError as error:
            raise exc.ProtocolError("lz4: %s" % error)
        total += len(piece)
        if total > limit:
            raise exc.DecompressionLimitError(
                "lz4: data exceeds the limit of %d bytes; raise max_decompressed_bytes" % limit
            )
        yield piece
        pending = b""
        if stream.needs_input and not stream.eof:
            # At the end of the input there may still be output, which the library doesn't tell.
            if start == end and not piece:
                raise exc.ProtocolError("lz4: the compressed data is truncated")
            pending = data[start:min(start + _CHUNK_BYTES, end)]
            start += len(pending)
    if stream.unused_data or start < end:
        raise exc.ProtocolError("lz4: unexpected data after the frame")


def decompressor(limit):
    """A standard frame takes a single call with a shared context; ``pieces`` handles everything else."""
    library = _library()
    context = library.create_decompression_context()

    def decompress(data):
        if data.startswith(_MAGIC) and len(data) > len(_MAGIC) and not data[len(_MAGIC)] & _DICTIONARY_BIT:
            try:
                plain, used, is_complete = library.decompress_chunk(context, data, limit)
            except RuntimeError:
                is_complete = False  # It may only have Kafka's old header checksum.
            if is_complete and used == len(data):
                return plain
            library.reset_decompression_context(context)
        return b"".join(pieces(data, 0, len(data), limit))

    return decompress


def _library():
    with libraries.required("lz4"):
        import lz4.frame
    return lz4.frame


def _header(data, start, end):
    """(a frame's header as the format wants it, where its blocks start), whichever checksum it came with."""
    if data[start:min(start + len(_MAGIC), end)] != _MAGIC:
        raise exc.ProtocolError("lz4: invalid frame magic number")
    flags = six.byte2int(data[start + 4:start + 5] or b"\0")
    if flags & _DICTIONARY_BIT:
        raise exc.ProtocolError("lz4: frames that require a dictionary are not supported")
    checksum = start + (14 if flags & _CONTENT_SIZE_BIT else 6)
    if checksum >= end:
        raise exc.ProtocolError("lz4: the compressed data is truncated")
    header, given = data[start:checksum], data[checksum:checksum + 1]
    return header + (_checksum(header[len(_MAGIC):]) if given == _checksum(header) else given), checksum + 1


def _checksum(data):
    """The second byte of the xxHash32 of fewer than 16 bytes."""
    first, second, third, fourth, fifth = _PRIMES
    value = fifth + len(data)
    words = len(data) & ~3
    for place in range(0, words, 4):
        value = _rotated(value + _WORD.unpack_from(data, place)[0] * third, 17) * fourth
    for byte in six.iterbytes(data[words:]):
        value = _rotated(value + byte * fifth, 11) * first
    value &= 0xFFFFFFFF
    value = (value ^ value >> 15) * second & 0xFFFFFFFF
    value = (value ^ value >> 13) * third & 0xFFFFFFFF
    return six.int2byte((value ^ value >> 16) >> 8 & 0xFF)


def _rotated(value, bits):
    value &= 0xFFFFFFFF
    return value << bits | value >> 32 - bits
