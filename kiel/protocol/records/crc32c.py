"""CRC-32C by the compiled extension on x86-64 or musl, else by google-crc32c's extension, else in Python.

Neither extension loads in a subinterpreter.

``crc32c(data, value=0)`` is the checksum of ``data`` going on from ``value``, and ``piece_bytes`` is as much
as one call should be given so that it takes about a millisecond at most.
"""

import warnings

from kiel.protocol.records import chosen

crc32c, piece_bytes = chosen.hardware_crc32c, 1024 * 1024
if crc32c is None:
    try:
        # Without its extension, the package warns and uses Python code that is slower than crc32c_pure.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", RuntimeWarning)
            from google_crc32c.cext import extend

        def crc32c(data, value=0):
            return extend(value, data)

    except ImportError:
        from kiel.protocol.records.crc32c_pure import crc32c

        piece_bytes = 64 * 1024

__all__ = ("crc32c", "piece_bytes")
