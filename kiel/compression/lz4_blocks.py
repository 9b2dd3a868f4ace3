"""Compresses and decompresses single lz4 blocks, with cramjam."""

import functools
import struct
from collections.abc import Callable
from typing import Any

from kiel import exc, libraries

# A decoder's capacity is a multiple of this.
CAPACITY_UNIT = 64 * 1024
# Lower levels use the fast algorithm, as in liblz4's frame API.
_HIGH_COMPRESSION_LEVEL = 3


@functools.cache
def library() -> Any:
    """Return cramjam. Raise MissingDependencyError if it does not load, as in a subinterpreter."""
    with libraries.required("cramjam"):
        import cramjam
    return cramjam


def encoder(level: int | None) -> Callable[[bytes], bytes]:
    """Return a function that compresses one block."""
    compress_block = library().lz4.compress_block
    if level is None or level < _HIGH_COMPRESSION_LEVEL:
        return lambda data: bytes(compress_block(data, store_size=False))
    return lambda data: bytes(compress_block(data, mode="high_compression", compression=level, store_size=False))


def decoder(capacity: int) -> Callable[[bytes], bytes]:
    """Return a function that decompresses one block. It must not be shared between threads.

    The function raises ProtocolError if the block is corrupt or holds more than `capacity` bytes.
    """
    decompress_into = library().lz4.decompress_block_into
    failure = library().DecompressionError
    buffer = bytearray(capacity)
    view = memoryview(buffer)
    # cramjam tries its input both with and without a size prefix, even with `output_len`, so it could misread a block's
    # first bytes as one. An explicit prefix is unambiguous: no valid block starts with two zero bytes.
    prefix = struct.pack("<I", capacity)

    def decode(block: bytes) -> bytes:
        try:
            return view[: decompress_into(prefix + block, buffer)].tobytes()
        except failure:
            raise exc.ProtocolError("lz4: corrupt block of %d bytes" % len(block))

    return decode
