"""Compresses and decompresses single lz4 blocks, with cramjam or with the lz4 package.

kiel requires cramjam on Python 3, because it has wheels for more platforms. Python 2.7 has only lz4. Before 2.15,
cramjam is slower on small blocks and ignores compression levels, so an installed lz4 package takes precedence then.
"""

import struct
from collections.abc import Callable

from kiel import escaping, exc, libraries
from kiel.log_once import LogOnce

log_once = LogOnce(escaping.logger(__name__))

# A decoder's capacity is a multiple of this.
CAPACITY_UNIT = 64 * 1024
# Lower levels use the fast algorithm, as in liblz4's frame API.
_HIGH_COMPRESSION_LEVEL = 3


def _mode(level: int | None) -> str:
    return "high_compression" if level is not None and level >= _HIGH_COMPRESSION_LEVEL else "default"


def _corrupt(block: bytes) -> Exception:
    return exc.ProtocolError("lz4: corrupt block of %d bytes" % len(block))


class CramjamBlocks:
    def __init__(self) -> None:
        with libraries.required("cramjam"):
            import cramjam
        self._cramjam = cramjam
        self.has_levels = [int(part) for part in cramjam.__version__.split(".")[:2]] >= [2, 15]

    def encoder(self, level: int | None) -> Callable[[bytes], bytes]:
        """Return a function that compresses one block."""
        compress_block = self._cramjam.lz4.compress_block
        mode = _mode(level)
        if mode == "default":
            return lambda data: bytes(compress_block(data, store_size=False))
        if not self.has_levels:
            log_once.warning(
                "cramjam %s ignores lz4's compression_level. Install the lz4 package, or cramjam 2.15 or later.",
                self._cramjam.__version__,
            )
        return lambda data: bytes(compress_block(data, mode=mode, compression=level, store_size=False))

    def decoder(self, capacity: int) -> Callable[[bytes], bytes]:
        """Return a function that decompresses one block. It must not be shared between threads.

        The function raises ProtocolError if the block is corrupt or holds more than `capacity` bytes.
        """
        decompress_into = self._cramjam.lz4.decompress_block_into
        failure = self._cramjam.DecompressionError
        buffer = bytearray(capacity)
        view = memoryview(buffer)
        # cramjam tries its input both with and without a size prefix, so it could misread a block's first bytes as
        # one. An explicit prefix is unambiguous: no valid block starts with two zero bytes.
        prefix = struct.pack("<I", capacity)

        def decode(block: bytes) -> bytes:
            try:
                return view[: decompress_into(prefix + block, buffer)].tobytes()
            except failure:
                raise _corrupt(block)

        return decode


class Lz4Blocks:
    """Has the same methods as CramjamBlocks."""

    def __init__(self) -> None:
        with libraries.required("lz4"):
            import lz4.block
        self._block = lz4.block

    def encoder(self, level: int | None) -> Callable[[bytes], bytes]:
        compress = self._block.compress
        mode = _mode(level)
        return lambda data: compress(data, mode=mode, compression=level or 0, store_size=False)

    def decoder(self, capacity: int) -> Callable[[bytes], bytes]:
        decompress = self._block.decompress
        failure = self._block.LZ4BlockError

        def decode(block: bytes) -> bytes:
            try:
                return decompress(block, capacity)
            except failure:
                raise _corrupt(block)

        return decode


_library: None | CramjamBlocks | Lz4Blocks = None


def library() -> CramjamBlocks | Lz4Blocks:
    """Return the best installed library, or raise MissingDependencyError."""
    global _library
    if _library is None:
        _library = _choose()
    return _library


def _choose() -> CramjamBlocks | Lz4Blocks:
    cramjam = CramjamBlocks()
    if cramjam.has_levels:
        return cramjam
    try:
        return Lz4Blocks()
    except exc.MissingDependencyError:
        return cramjam
