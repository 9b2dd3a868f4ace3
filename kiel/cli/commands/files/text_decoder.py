"""Decodes a file into complete lines, for any encoding and line ending."""

from __future__ import annotations

import codecs
import io
import json
from typing import Any, List, Optional, Tuple

from kiel.exc import ConfigurationError, UsageError

# The pseudo-encoding that sends plain lines byte for byte.
BINARY = "binary"

# Input with a longer line is not treated as text. No record can be that large.
MAX_LINE_LENGTH = 32 * 1024 * 1024

_BOM_ENCODINGS = "utf-8-sig", "utf-16", "utf-32"
_NOT_TEXT = {
    b"\x1f\x8b": "the input is compressed; use gzip -dc FILE | kiel produce ...",
    b"\x28\xb5\x2f\xfd": "the input is compressed; use zstd -dc FILE | kiel produce ...",
    b"PK\x03\x04": "the input is a zip archive or spreadsheet; extract it, or save the sheet as CSV",
}


def _surrogate(error: Any) -> Tuple[str, int]:
    """Replace an undecodable byte with a lone surrogate, so that encoding its line as UTF-8 fails."""
    return chr(0xDC00 + error.object[error.start]), error.end


codecs.register_error("kiel.surrogate", _surrogate)


def unreadable(error: UnicodeEncodeError, encoding: str) -> str:
    """Describe the undecodable byte whose surrogate caused `error`."""
    location = "byte 0x%02x after %r" % (ord(error.object[error.start]) & 0xFF, error.object[: error.start][-20:])
    return "%s is not valid %s; set --encoding, such as cp1252" % (location, encoding)


def check_encoding(name: Optional[str]) -> None:
    """Raise ConfigurationError unless `name` is a supported text encoding."""
    try:
        "".encode(name if name and name != BINARY else "utf-8")
    except (LookupError, UnicodeError):
        raise ConfigurationError("unknown --encoding; use a Python codec name such as utf-8, utf-16 or cp1252")


class TextDecoder:
    """Decodes bytes incrementally. ``encoding`` is known once it has returned text."""

    def __init__(self, encoding: Optional[str]) -> None:
        self.encoding = encoding or ""
        self._decoder: Optional[codecs.IncrementalDecoder] = None
        self._prefix = b""
        self._is_at_start = True

    def decode(self, data: bytes, is_last: bool) -> str:
        if self._decoder is None:
            data = self._prefix + data
            self._prefix = data
            if len(data) < 4 and not is_last and not _is_plain(data):
                return ""
            self._decoder = self._decoder_for(data)
        text = self._decoder.decode(data, is_last)
        if text and self._is_at_start:
            self._is_at_start = False
            return text[1:] if text[0] == "\ufeff" else text
        return text

    def _decoder_for(self, data: bytes) -> codecs.IncrementalDecoder:
        if self.encoding == BINARY:
            # Latin-1 maps every byte to one character.
            return codecs.getincrementaldecoder("latin-1")()
        for magic, text in _NOT_TEXT.items():
            if data.startswith(magic):
                raise UsageError(text)
        found = json.detect_encoding(data)
        if self.encoding and found in _BOM_ENCODINGS and codecs.lookup(self.encoding).name[:5] != found[:5]:
            raise UsageError(
                "the input has a %s byte-order mark; omit --encoding %s" % (found.replace("-sig", ""), self.encoding)
            )
        self.encoding = self.encoding or found.replace("-sig", "")
        return codecs.getincrementaldecoder(self.encoding)("kiel.surrogate")


def _is_plain(data: bytes) -> bool:
    """Whether a short input can only be a complete UTF-8 line, which must not wait for more bytes."""
    return data.endswith(b"\n") and b"\0" not in data and data[0] < 0xEF


class LineSplitter:
    """Splits text at line endings and buffers an incomplete final line.

    Lines end in ``\\n`` or ``\\r\\n``, or in a lone ``\\r`` if `splits_at_cr`. If `is_binary`, every ``\\r`` is data.
    ``next`` is the next line number.
    """

    def __init__(self, splits_at_cr: bool, is_binary: bool) -> None:
        self._is_binary = is_binary
        self._ends = io.IncrementalNewlineDecoder(None, True) if splits_at_cr and not is_binary else None
        self._rest: List[str] = []
        self._size = 0
        self.next = 1

    def take(self, text: str, is_last: bool) -> str:
        """Return all complete lines, each ending in ``\\n``."""
        if self._ends is not None:
            text = self._ends.decode(text, is_last)
        end = text.rfind("\n") + 1
        if is_last and (text[end:] or not end and self._size):
            # The last line is unterminated.
            text += "\n"
            end = len(text)
        if not end:
            self._keep(text)
            return ""
        whole = "".join(self._rest) + text[:end]
        self._rest = []
        self._size = 0
        self._keep(text[end:])
        self.next += whole.count("\n")
        return whole.replace("\r\n", "\n") if self._ends is None and not self._is_binary and "\r" in whole else whole

    def _keep(self, text: str) -> None:
        self._rest.append(text)
        self._size += len(text)
        if self._size > MAX_LINE_LENGTH:
            raise UsageError("line %d is longer than %d MiB" % (self.next, MAX_LINE_LENGTH >> 20))
