"""zstd (RFC 8878), by the package zstandard.

The library's streams give all the output there is for an input, and don't tell a frame that was cut short. But no
block of a frame holds more than 128 KiB: they are found here by their headers, and the library is given one or a few at
a time.
"""

import struct

from kiel import exc, libraries, settings

_MAGIC = b"\x28\xb5\x2f\xfd"
_DEFAULT_LEVEL = 3
_FASTEST_LEVEL, _SMALLEST_LEVEL = -131072, 22

# Of a frame's descriptor; the last two bits are the dictionary's.
_SINGLE_SEGMENT_BIT, _CHECKSUM_BIT = 0x20, 0x04
_DICTIONARY_ID_BYTES = (0, 1, 2, 4)
_CONTENT_SIZE_BYTES = (0, 2, 4, 8)
_CHECKSUM_BYTES = 4

_BLOCK_HEADER = struct.Struct("<HB")
_RAW, _REPEATED, _COMPRESSED, _RESERVED = range(4)
_MOST_BLOCK_BYTES = 128 * 1024

# How much is compressed at a step. The library compresses a full block at once, which takes levels above the quick ones
# up to 100 ms: theirs are smaller blocks, for about a hundredth more bytes.
_STEP_BYTES = 32 * 1024
_QUICK_LEVEL, _SLOW_STEP_BYTES = 9, 16 * 1024
# A step reads blocks until they are so many bytes, or may hold so many: it yields at most a block more than that.
_CHUNK_BYTES = 16 * 1024
_PIECE_BYTES = 128 * 1024


def check_level(level):
    """Levels are -131072 (fastest) to 22 (smallest), as in Kafka; None is 3."""
    if level is not None and not (
        isinstance(level, int) and _FASTEST_LEVEL <= level <= _SMALLEST_LEVEL
    ):
        raise exc.ConfigurationError(
            "zstd's compression_level must be %d to %d, or None, not %s"
            % (_FASTEST_LEVEL, _SMALLEST_LEVEL, settings.describe(level))
        )
    _library()


def compress_pieces(data, level=None, magic=2):
    """Yields one frame, a bounded piece of work at a time."""
    library = _library()
    level = _DEFAULT_LEVEL if level is None else level
    # Told the size, zstd takes no more memory than that needs.
    stream = library.ZstdCompressor(level=level).compressobj(size=len(data))
    slow = level > _QUICK_LEVEL
    step = _SLOW_STEP_BYTES if slow else _STEP_BYTES
    for start in range(0, len(data), step):
        yield stream.compress(data[start:start + step])
        if slow:
            yield stream.flush(library.COMPRESSOBJ_FLUSH_BLOCK)
    yield stream.flush()


def compressor(level):
    """The calls share one context, which costs more to create than a small frame does to compress."""
    return _library().ZstdCompressor(level=_DEFAULT_LEVEL if level is None else level).compress


def pieces(data, start, end, limit, context=None):
    """Yields the plain bytes of the frames in ``data[start:end]``, a bounded piece at a time.

    A frame that is damaged or cut short, anything that isn't a frame, and more than ``limit`` bytes in all end in a
    ProtocolError.
    """
    context = context or _library().ZstdDecompressor()
    if start == end:
        raise exc.ProtocolError("zstd: the compressed data is empty")
    total = 0
    while start < end:
        stream = context.decompressobj()
        for following in _steps(data, start, end):
            try:
                piece = stream.decompress(data[start:following])
            except _library().ZstdError as error:
                if "Allocation error" in str(error):  # the package exposes no error code
                    raise MemoryError(str(error))
                raise exc.ProtocolError("zstd: %s" % error)
            start = following
            total += len(piece)
            if total > limit:
                raise exc.DecompressionLimitError(
                    "zstd: data exceeds the limit of %d bytes; raise max_decompressed_bytes" % limit
                )
            yield piece


def decompressor(limit):
    """The calls share one context, which costs more to create than a small frame does to decompress."""
    context = _library().ZstdDecompressor()
    return lambda data: b"".join(pieces(data, 0, len(data), limit, context))


def _library():
    with libraries.required("zstandard"):
        import zstandard
    return zstandard


def _steps(data, start, end):
    """Yields where to stop reading the frame at ``start``, so that each step is bounded; the last is its end."""
    position, descriptor = _blocks_start(data, start, end)
    last = False
    while not last:
        most = 0
        while not last and most < _PIECE_BYTES and position - start < _CHUNK_BYTES:
            if end - position < _BLOCK_HEADER.size:
                raise exc.ProtocolError("zstd: the compressed data is truncated")
            low, high = _BLOCK_HEADER.unpack_from(data, position)
            last, kind, size = low & 1, low >> 1 & 3, low >> 3 | high << 13
            if kind == _RESERVED or size > _MOST_BLOCK_BYTES:
                raise exc.ProtocolError("zstd: invalid block type or size")
            most += _MOST_BLOCK_BYTES if kind == _COMPRESSED else size
            position += _BLOCK_HEADER.size + (1 if kind == _REPEATED else size)
        if last and descriptor & _CHECKSUM_BIT:
            position += _CHECKSUM_BYTES
        if position > end:
            raise exc.ProtocolError("zstd: the compressed data is truncated")
        yield position
        start = position


def _blocks_start(data, start, end):
    """(where the blocks of the frame at ``start`` begin, the frame's descriptor)"""
    if data[start:min(start + len(_MAGIC), end)] != _MAGIC:
        raise exc.ProtocolError("zstd: invalid frame magic number")
    position = start + len(_MAGIC)
    if position == end:
        raise exc.ProtocolError("zstd: the compressed data is truncated")
    descriptor = data[position]
    size_bytes = _CONTENT_SIZE_BYTES[descriptor >> 6]
    # A window's size, or at least one byte of the content's.
    one_more = not descriptor & _SINGLE_SEGMENT_BIT or not size_bytes
    return position + 1 + one_more + _DICTIONARY_ID_BYTES[descriptor & 3] + size_bytes, descriptor
