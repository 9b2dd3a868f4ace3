"""snappy, by the package python-snappy, in the framing of xerial's snappy-java, which Kafka's own clients write.

Such a stream is a header of 16 bytes (a magic, the version of the format and the oldest one that it goes with), and
then blocks of raw snappy, each behind its length in bytes. Some clients write one raw block and no framing.
Like snappy-java, kiel reads concatenated streams as one.
"""

import struct

from kiel import exc, libraries, settings

_MAGIC = b"\x82SNAPPY\0"
_HEADER = _MAGIC + struct.pack(">ii", 1, 1)
_LENGTH = struct.Struct(">i")
_BLOCK_BYTES = 32 * 1024

# The best that snappy has is three bytes that stand for 64: a block can't hold more than that.
_MOST_PLAIN_BYTES_A_BYTE = 22


def check_level(level):
    """snappy has no levels: None is the only one."""
    if level is not None:
        raise exc.ConfigurationError(
            "snappy has no levels; compression_level must be None, not %s" % settings.describe(level)
        )
    _library()


def compress_pieces(data, level=None, magic=2):
    """Yields the header, and then one block at a time."""
    compress = _library().compress
    yield _HEADER
    for start in range(0, len(data), _BLOCK_BYTES):
        block = compress(data[start:start + _BLOCK_BYTES])
        yield _LENGTH.pack(len(block)) + block


def compressor(level):
    """Small data fits in one block."""
    compress_block = _library().compress

    def compress(data):
        block = compress_block(data)
        return b"".join((_HEADER, _LENGTH.pack(len(block)), block))

    return compress


def pieces(data, start, end, limit, library=None):
    """Yields the plain bytes of ``data[start:end]`` a block at a time, framed or one raw block.

    A block that is damaged or cut short, and more than ``limit`` bytes in all, end in a ProtocolError; nothing tells
    that whole blocks are missing at the end.
    """
    library = library or _library()
    if data[start:min(start + len(_MAGIC), end)] != _MAGIC:
        yield _plain(library, data[start:end], limit)
        return
    while start < end:
        # As a block length, the magic would be negative.
        if data[start:min(start + len(_MAGIC), end)] == _MAGIC:
            start += len(_HEADER)
            if start > end:
                raise exc.ProtocolError("snappy: the compressed data is truncated")
            continue
        if end - start < _LENGTH.size:
            raise exc.ProtocolError("snappy: the compressed data is truncated")
        length, = _LENGTH.unpack_from(data, start)
        start += _LENGTH.size
        if not 0 <= length <= end - start:
            raise exc.ProtocolError("snappy: block length is %d, but only %d bytes remain" % (length, end - start))
        piece = _plain(library, data[start:start + length], limit)
        start += length
        limit -= len(piece)
        yield piece


def decompressor(limit):
    """A stream of one block takes a single call; ``pieces`` handles everything else."""
    library = _library()
    start = len(_HEADER) + _LENGTH.size

    def decompress(data):
        if data.startswith(_HEADER + _LENGTH.pack(len(data) - start)):
            return _plain(library, data[start:], limit)
        return b"".join(pieces(data, 0, len(data), limit, library))

    return decompress


def _library():
    with libraries.required("python-snappy"):
        import snappy
    return snappy


def _plain(library, block, limit):
    """What a raw block holds. Its length, which the library allocates, is checked first."""
    length = _plain_length(block)
    if length > limit:
        raise exc.DecompressionLimitError(
            "snappy: %d more bytes exceed the remaining limit of %d; raise max_decompressed_bytes" % (length, limit)
        )
    if length > len(block) * _MOST_PLAIN_BYTES_A_BYTE:
        raise exc.ProtocolError(
            "snappy: decompressed length %d is impossible for a block of %d bytes" % (length, len(block))
        )
    try:
        return library.uncompress(block)
    except library.UncompressError:
        raise exc.ProtocolError("snappy: corrupt block of %d bytes" % len(block))


def _plain_length(block):
    """A raw block begins with the length of what it holds, seven bits a byte, the lowest first."""
    length = 0
    for place, byte in enumerate(block[:5]):
        length |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return length
    raise exc.ProtocolError("snappy: the block has no valid length prefix")
