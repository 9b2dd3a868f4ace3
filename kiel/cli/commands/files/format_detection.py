"""Detects the format of an input file and selects its parser."""

from __future__ import annotations

import os
import re
from typing import Any, NamedTuple, Optional

from kiel.cli.commands import output
from kiel.cli.commands.files import csv_format, text_decoding
from kiel.cli.commands.files.line_formats import NOTHING, JsonLines, PlainLines, Records, nature
from kiel.cli.commands.files.text_decoding import BINARY
from kiel.exc import ConfigurationError, UsageError

PLAIN, JSON, CSV = FORMATS = "lines", "json", "csv"

# Formats by file extension.
ENDINGS = {".csv": CSV, ".tsv": CSV, ".tab": CSV, ".json": JSON, ".jsonl": JSON, ".ndjson": JSON}


# The line ending may not have been read yet.
_FIRST_LINE = re.compile(r"\S[^\r\n]*([\r\n]?)")

_NO_LINES = {
    "begun": "the JSON document spans several lines; use `jq -c .` for one record, `jq -c '.[]'` for one record per "
    "array element, or --format lines to send the lines unchanged",
    "list": "the first line is a JSON array; use `jq -c '.[]'` for one record per element, or --format json to send "
    "the array as one record",
}


class Settings(NamedTuple):
    """The input options. None means unset, or detected from the input."""

    format: Optional[str] = None
    key: Optional[str] = None
    delimiter: Optional[str] = None
    header: Optional[int] = None
    encoding: Optional[str] = None


def check(settings: Settings) -> None:
    """Raise ConfigurationError for invalid or conflicting options."""
    text_decoding.check_encoding(settings.encoding)
    _check_format(settings, settings.format)


def _check_format(settings: Settings, form: Optional[str]) -> None:
    delimiter = settings.delimiter
    if delimiter == "":
        raise ConfigurationError("--delimiter must not be empty")
    if form == PLAIN and settings.key is not None:
        raise ConfigurationError(
            "--key requires JSON or CSV input; set --format, or use --delimiter to split plain lines into key and value"
        )
    if form == JSON and delimiter is not None:
        raise ConfigurationError("--delimiter does not apply to JSON; use --key FIELD to select the key")
    if form == CSV and delimiter is not None and (len(delimiter) > 1 or delimiter in '"\r\n'):
        raise ConfigurationError("--delimiter for CSV must be one character other than a quote or line break")
    if form not in (CSV, None) and settings.header is not None:
        raise ConfigurationError("--header-line requires CSV input")
    if form not in (PLAIN, None) and settings.encoding == BINARY:
        raise ConfigurationError("--encoding binary requires plain lines, not %s" % form)


class Reader:
    """Parses a file's bytes into records incrementally.

    :param name: the file name for error messages; its extension may select the format
    """

    def __init__(self, name: str, settings: Settings) -> None:
        self._name, self._settings = name, settings
        self._decoder = text_decoding.Decoder(settings.encoding)
        self._begin = ""
        self._lines: Any = None
        self._format: Any = None

    @property
    def kind(self) -> str:
        """A description of the format, for the summary."""
        return "" if self._format is None else self._format.kind

    def read(self, data: bytes, is_last: bool) -> Records:
        """Return the records that `data` completes. Raise UsageError if these settings cannot parse the file."""
        try:
            text = self._decoder.decode(data, is_last)
            if self._format is None:
                self._begin = text = self._begin + text
                if not self._choose(text, is_last):
                    return NOTHING
                self._begin = ""
            first = self._lines.next
            return self._format.read(self._lines.take(text, is_last), first, is_last)
        except UsageError as error:
            raise UsageError("%s: %s" % (output.plain(self._name), error))

    def _choose(self, text: str, is_last: bool) -> bool:
        """Select the parser. Return False if the first line is still incomplete."""
        found = _FIRST_LINE.search(text)
        if not is_last and (found is None or found.group(1) in ("", "\r") and found.end() == len(text)):
            # A trailing \r may be the start of \r\n.
            if len(text) > text_decoding.LONGEST_LINE:
                raise UsageError("line 1 is longer than %d MiB" % (text_decoding.LONGEST_LINE >> 20))
            return False
        form = self._settings.format or self._guess(found.group() if found else "")
        _check_format(self._settings, form)
        encoding, key = self._decoder.encoding, self._settings.key
        if form == CSV:
            self._format = csv_format.Table(self._settings.delimiter, key, self._settings.header, encoding)
        elif form == JSON:
            self._format = JsonLines(key, encoding)
        else:
            self._format = PlainLines(self._settings.delimiter, encoding)
        # A plain line may contain a lone \r. If there is no \n at all, \r ends lines, as on classic Mac OS.
        self._lines = text_decoding.LineSplitter(form != PLAIN or "\n" not in text and encoding != BINARY)
        return True

    def _guess(self, line: str) -> str:
        form = ENDINGS.get(os.path.splitext(self._name)[1].lower())
        if form == CSV:
            return form
        if form is None and (self._settings.delimiter or self._settings.encoding == BINARY):
            return PLAIN
        found = nature(line)
        if found in _NO_LINES:
            raise UsageError(_NO_LINES[found])
        return form or (JSON if found == "object" else PLAIN)
