"""Reads a file as the value of one record, for ``kiel produce --whole-file``."""

from collections.abc import Iterable

from kiel.cli.commands import output
from kiel.cli.commands.files.line_formats import NOTHING, Records
from kiel.cli.commands.files.text_decoder import MAX_LINE_LENGTH
from kiel.exc import UsageError


class WholeFile:
    """Collects the bytes unchanged, in place of a FormatDetector. An empty file has no record."""

    kind = "whole file"
    columns = ()
    hint = None

    def __init__(self, name: str, max_record_bytes: float) -> None:
        self._name = name
        self._limit = min(max_record_bytes, MAX_LINE_LENGTH)
        self._data = bytearray()

    def check_encoding(self, chunks: Iterable[bytes]) -> None:
        """Any bytes are valid."""

    def read(self, data: bytes, is_last: bool) -> Records:
        self._data += data
        if len(self._data) > self._limit:
            text = "%s is larger than the limit of %d bytes for a record. Nothing was sent"
            raise UsageError(text % (output.plain(self._name), self._limit))
        return Records([bytes(self._data)], None, [1], ()) if is_last and self._data else NOTHING
