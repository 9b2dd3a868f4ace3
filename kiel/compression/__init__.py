"""The codecs that records can be compressed with, by Kafka's number or name.

Kafka's numbers are 0 (none), 1 (gzip), 2 (snappy), 3 (lz4) and 4 (zstd); the three bits of a batch's
attributes leave room for 5 to 7, which mean nothing yet. gzip is Python's own; the package that another codec needs is
imported when that is first used. Each codec is a module of its own with

- ``check_level(level)``: raises ConfigurationError unless it is a level of that codec's or None, and
  MissingDependencyError if the codec's package can't be imported,
- ``compress_pieces(data, level, magic)``: yields what ``data`` compresses to, piece by piece, for records of the
  message format ``magic``,
- ``compressor(level)``: see the function of that name below,
- ``pieces(data, start, end, limit)``: yields the plain bytes of ``data[start:end]`` piece by piece,
- ``decompressor(limit)``: see the function of that name below.
"""

from kiel import exc, settings
from kiel.compression import gzip, lz4, snappy, zstd
from kiel.constants import GZIP, LZ4, SNAPPY, ZSTD

NONE = 0

# Every codec compresses this many bytes in a single step.
SMALL_BYTES = 16 * 1024

_NAMES = ("none", "gzip", "snappy", "lz4", "zstd")
_CODECS = {GZIP: gzip, SNAPPY: snappy, LZ4: lz4, ZSTD: zstd}


def name(number):
    """The name of a codec: ``name(1)`` is "gzip". UnsupportedCodecError if there is no such number."""
    if not 0 <= number < len(_NAMES):
        raise exc.UnsupportedCodecError("unknown compression codec %d" % number)
    return _NAMES[number]


def number(name):
    """The number of a codec: ``number("gzip")`` and ``number(1)`` are 1, None is 0. ConfigurationError for others."""
    if name is None:
        return NONE
    if type(name) is int and 0 <= name < len(_NAMES):
        return name
    if not isinstance(name, str) or name not in _NAMES:
        raise exc.ConfigurationError(
            "compression must be one of %s, not %s" % (", ".join(_NAMES), settings.describe(name))
        )
    return _NAMES.index(name)


def check(number, level=None):
    """Raises unless ``compress`` can be called so.

    UnsupportedCodecError, ConfigurationError (level), or MissingDependencyError, which names the package to install.
    """
    if number != NONE:
        _codec(number).check_level(level)
    elif level is not None:
        raise exc.ConfigurationError(
            "compression_level %s requires gzip, lz4 or zstd compression" % settings.describe(level)
        )


def compress(number, data, level=None, magic=2):
    """``data`` compressed; None is the codec's own default level. Raises as ``check`` does."""
    return b"".join(compress_pieces(number, data, level, magic))


def compress_pieces(number, data, level=None, magic=2):
    """Yields what ``data`` compresses to, in pieces (some may be empty), each a short, bounded step of work.

    Raises as ``check`` does.
    """
    check(number, level)
    return iter((data,)) if number == NONE else _codec(number).compress_pieces(data, level, magic)


def compressor(number, level=None):
    """Return a function that compresses up to SMALL_BYTES for message format 2, faster than ``compress``.

    It may keep a compression context, so it must not be shared between threads. Raises as ``check`` does.
    """
    check(number, level)
    return bytes if number == NONE else _codec(number).compressor(level)


def decompress(number, data, limit):
    """``data`` decompressed: ProtocolError if it is damaged, or would be more than ``limit`` bytes.

    UnsupportedCodecError and MissingDependencyError as from ``check``.
    """
    return b"".join(pieces(number, data, limit))


def decompressor(number, limit):
    """Return a function of `data` that equals ``decompress``, but is faster for many small inputs.

    It may keep a decompression context, so it must not be shared between threads.
    """
    return _codec(number).decompressor(limit)


def pieces(number, data, limit, start=0, end=None):
    """Yields what ``data[start:end]`` decompresses to, in pieces (some may be empty).

    Each piece is a short, bounded step of work where the codec allows that, so that an event loop can do
    something else in between. Raises as ``decompress`` does.
    """
    if end is None:
        end = len(data)
    if number != NONE:
        return _codec(number).pieces(data, start, end, limit)
    if end - start > limit:
        raise exc.DecompressionLimitError("%d bytes of records exceed the limit of %d" % (end - start, limit))
    return iter((data[start:end],))


def _codec(number):
    name(number)  # raises if there is none
    return _CODECS[number]
