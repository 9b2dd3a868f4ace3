"""CRC-32C by the compiled extension on x86-64 or musl, else by google-crc32c's extension, else in Python.

Python 2.7 has neither extension, and uses the package crc32c if it is installed. That is optional because it is LGPL.

``crc32c(data, value=0)`` is the checksum of ``data`` going on from ``value``, and ``piece_bytes`` is as much
as one call should be given so that it takes about a millisecond at most.
"""

import warnings

from kiel.protocol.records import chosen


def _from_crc32c_package():
    """Return the package's function, or None unless it imports and continues a known checksum correctly."""
    try:
        # Some versions warn if the processor has no CRC instruction.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", RuntimeWarning)
            from crc32c import crc32c as checksum
        return checksum if checksum(b"56789", checksum(b"1234")) == 0xE3069283 else None
    except Exception:  # another version or build may fail in any way
        return None


crc32c, piece_bytes = chosen.hardware_crc32c, 1024 * 1024
if crc32c is None:
    try:
        # Without its extension, the package warns and uses Python code that is slower than crc32c_pure.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", RuntimeWarning)
            from google_crc32c.cext import extend

        def crc32c(data, value=0):
            # The extension accepts no memoryview or bytearray.
            return extend(value, bytes(data))

    except ImportError:
        from kiel.protocol.records.crc32c_pure import crc32c

        piece_bytes = 64 * 1024

__all__ = ("crc32c", "piece_bytes")
