"""Reads configuration and PEM files, with a size limit and in the encodings that editors and shells write."""

import codecs
import errno
import io

if False:  # Python 2.7 has no typing module.
    import os  # noqa: F401
    from typing import Union  # noqa: F401

MIB = 1024 * 1024


def read(path, limit_mib=1):
    # type: (Union[str, bytes, os.PathLike[str]], int) -> bytes
    """Return the file's contents. Raise IOError, with the reason in ``strerror``, if it is unreadable or too large."""
    with io.open(path, "rb") as source:
        data = source.read(limit_mib * MIB + 1)
    if len(data) > limit_mib * MIB:
        raise IOError(errno.EFBIG, "it is larger than %d MiB; check the path" % limit_mib)
    return data


def encoding_of(data):
    # type: (bytes) -> str
    """Return the codec for text that starts with an ASCII character. ``>`` in Windows PowerShell writes UTF-16."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    if data.startswith(codecs.BOM_UTF8):
        return "utf-8-sig"
    if b"\0" in data[:2]:
        return "utf-16-be" if data.startswith(b"\0") else "utf-16-le"
    return "utf-8"
