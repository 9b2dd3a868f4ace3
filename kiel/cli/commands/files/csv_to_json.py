"""Converts each CSV row to a JSON object whose keys are the column names.

The header and the delimiter are detected from the first rows. If either is ambiguous, an error names the option to set.
"""

from __future__ import annotations

import csv
import io
import itertools
import json
import re
from typing import Iterator, List, NamedTuple, Optional, Tuple

from kiel.cli.commands.files.line_formats import NOTHING, Pair, Records, Refused, records_of, shown, to_bytes
from kiel.exc import UsageError

# The delimiters that spreadsheets use.
DELIMITERS = ",;\t|"

# The number of lines sampled to detect the header.
SAMPLE = 200

# A larger cell is assumed to have an unclosed quote.
LONGEST_CELL = 1024 * 1024

# A cell with only these characters is a number or a date, not a column name.
_OF_NUMBERS = "0123456789 +-.,:/%"
_HINT = re.compile(r'"?sep=(.)"?\n')

# Encodes a string as JSON without the type checks of json.dumps.
_to_json = json.encoder.encode_basestring


class _NeedMoreInput(Exception):
    """The next line has not been read yet."""


# (index of the first line, index after the last line, cells, parse error or None)
RowParts = Tuple[int, int, List[str], Optional[str]]


class CsvRow(NamedTuple):
    """A row in the sample used for header detection."""

    begin: int
    end: int
    cells: List[str]
    error: Optional[str]

    @property
    def filled(self) -> int:
        return sum(1 for cell in self.cells if cell.strip())


class _Header(NamedTuple):
    delimiter: str
    row: CsvRow
    # Whether rows follow the header, and whether at least half of them match its column count.
    is_followed: bool
    is_fitting: bool


def _with_end(lines: List[str], begin: int, is_last: bool) -> Iterator[str]:
    yield from itertools.islice(lines, begin, None)
    if not is_last:
        raise _NeedMoreInput


def rows(lines: List[str], is_last: bool, delimiter: str, is_spaced: bool = False) -> Iterator[RowParts]:
    """Yield the rows in `lines`, except for an incomplete final row.

    A quoting error rejects only the row's first line. Parsing resumes at the next line.
    """
    begin = 0
    csv.field_size_limit(LONGEST_CELL)
    while begin < len(lines):
        first = begin
        reader = csv.reader(
            _with_end(lines, begin, is_last), delimiter=delimiter, skipinitialspace=is_spaced, strict=True
        )
        try:
            for cells in reader:
                end = first + reader.line_num
                yield begin, end, cells, None
                begin = end
            return
        except _NeedMoreInput:
            return
        except csv.Error as error:
            text = "unclosed quote, or text after a closing quote (%s): %s"
            yield begin, begin + 1, [], text % (error, shown(lines[begin].rstrip("\n")))
            begin += 1


class CsvParser:
    """Parses CSV rows. `key` names the key column, and `header` is the header's line number."""

    def __init__(self, delimiter: Optional[str], key: Optional[str], header: Optional[int], encoding: str) -> None:
        self._delimiter, self._key, self._header, self._encoding = delimiter, key, header, encoding
        self.kind = "CSV"
        # The buffered lines that do not form a complete row yet, and the line number of the first.
        self._lines: List[str] = []
        self._first = 1
        self._is_begun = self._is_spaced = False
        self._width = self._key_at = 0
        self._template = ""

    def read(self, text: str, first: int, is_last: bool) -> Records:
        """Parse complete lines into records. `first` is the number of the first line."""
        if not (text or is_last):
            return NOTHING
        if not self._lines:
            self._first = first
        # Unlike str.splitlines, StringIO splits only at \n.
        self._lines += io.StringIO(text)
        if not self._is_begun:
            self._is_begun = self._begin(is_last)
            if not self._is_begun:
                return NOTHING
        found, first = list(rows(self._lines, is_last, self._delimiter or ",", self._is_spaced)), self._first
        if found:
            self._drop(found[-1][1])
        return records_of([(first + row[0], row) for row in found], self._make, self._key is not None)

    def _make(self, row: RowParts) -> Optional[Pair]:
        _, _, cells, error = row
        if error is not None:
            raise Refused(error)
        width = self._width
        if len(cells) != width:
            if not "".join(cells).strip():
                return None
            if len(cells) < width or any(cells[width:]):
                what = "the row has %d column%s but the header has %d: %s"
                text = shown((self._delimiter or ",").join(cells))
                raise Refused(what % (len(cells), "" if len(cells) == 1 else "s", width, text))
            cells = cells[:width]
        elif not any(cells):
            return None
        value = to_bytes(self._template % tuple(map(_to_json, cells)), self._encoding)
        return None if self._key is None else cells[self._key_at].encode("utf-8"), value

    # -- header detection

    def _begin(self, is_last: bool) -> bool:
        """Find the header and discard the lines above it. Return False if more input is needed."""
        if self._header is not None:
            above = max(self._header - self._first, 0)
            if len(self._lines) <= above:
                if is_last:
                    raise UsageError("--header-line %d is past the end of the input" % self._header)
                return False
            self._drop(above)
        hint = next((_HINT.fullmatch(line) for line in self._lines if line.strip()), None)
        if hint is not None:
            # Excel uses a "sep=" line to declare the delimiter.
            self._delimiter = self._delimiter or hint.group(1)
            self._drop(next(number for number, line in enumerate(self._lines, 1) if line.strip()))
        found = self._find(self._lines[:SAMPLE], is_last and len(self._lines) <= SAMPLE)
        if found is None and len(self._lines) > SAMPLE:
            # One of the first rows extends beyond the sample.
            found = self._find(self._lines, is_last)
        if found is not None:
            self._use_header(found)
        return found is not None

    def _drop(self, number: int) -> None:
        del self._lines[:number]
        self._first += number

    def _find(self, sample: List[str], is_all: bool) -> Optional[_Header]:
        """Return the header, or None if there are too few rows to detect it."""
        tables = {
            each: [row for row in map(CsvRow._make, rows(sample, is_all, each, True)) if row.filled or row.error]
            for each in self._delimiter or DELIMITERS
        }
        headers = [header for header in itertools.starmap(_header, tables.items()) if header is not None]
        if not (is_all or any(header.is_followed for header in headers)):
            # Wait for two rows before assuming a single column.
            if headers or min(map(len, tables.values())) < 2:
                return None
        pool = [header for header in headers if header.is_fitting] or headers
        first = min((header.row.begin for header in pool), default=0)
        pool = [header for header in pool if header.row.begin == first]
        if len(pool) > 1:
            between = " or ".join(repr(header.delimiter) for header in pool)
            text = "the delimiter in line %d could be %s; set --delimiter"
            raise UsageError(text % (self._first + first, between))
        if pool:
            self._check_unambiguous(pool[0], tables[pool[0].delimiter], sample)
            return pool[0]
        delimiter, table = next(iter(tables.items()))
        if table and table[0].error is not None:
            raise UsageError("line %d: %s" % (self._first + table[0].begin, table[0].error))
        return _Header(delimiter, table[0], True, True) if table else None

    def _check_unambiguous(self, header: _Header, table: List[CsvRow], sample: List[str]) -> None:
        """Raise UsageError if the header line is ambiguous."""
        if self._header is not None and header.row is table[0]:
            return
        row = header.row
        above = table[: table.index(row)]
        is_numbers = [not cell.strip(_OF_NUMBERS) for cell in row.cells if cell.strip()]
        if above:
            # A title is either the only value in a full-width row, or separated from the table by a blank line.
            is_apart = len(above[-1].cells) == len(row.cells) or above[-1].end < row.begin
            is_clear = is_apart and not any(is_numbers)
        elif row.filled == 1:
            # Unless index numbers or dates follow, this may be a title above the last column.
            is_clear = not any(cell.strip(_OF_NUMBERS) for each in table[1:2] for cell in each.cells[:1])
        else:
            # pandas numbers the columns of a DataFrame that has no column names.
            is_clear = not all(is_numbers) or row.cells == ["", *map(str, range(len(row.cells) - 1))]
        if not is_clear or (header.is_followed and not header.is_fitting):
            shown_lines = "; ".join(
                "line %d: %s" % (self._first + each.begin, shown(sample[each.begin].rstrip("\n"))) for each in table[:3]
            )
            text = "cannot detect the CSV header; specify it, as in --header-line %d (%s)"
            raise UsageError(text % (self._first + row.begin, shown_lines))

    def _use_header(self, header: _Header) -> None:
        line, number = self._lines[header.row.begin], self._first + header.row.begin
        names = _with_index_names(_trimmed([cell.strip() for cell in header.row.cells]))
        for index, name in enumerate(names):
            if not name:
                text = "column %d has no name in the header on line %d; name it, or set --header-line"
                raise UsageError(text % (index + 1, number))
            if name in names[:index]:
                raise UsageError("duplicate column %s in the header on line %d" % (shown(name), number))
        if self._key is not None:
            if self._key not in names:
                there = ", ".join(map(shown, names))
                raise UsageError("--key column not found; available columns: %s" % there)
            self._key_at = names.index(self._key)
        try:
            parts = [to_bytes(_to_json(name), self._encoding).decode("utf-8") for name in names]
        except Refused as error:
            raise UsageError("line %d: %s" % (number, error))
        self._delimiter, self._width = header.delimiter, len(names)
        self._is_spaced = 0 < line.count(header.delimiter) == line.count(header.delimiter + " ")
        self._template = "{%s}" % ", ".join(part.replace("%", "%%") + ": %s" for part in parts)
        self.kind = "CSV, header on line %d" % number
        self._drop(header.row.end)


def _trimmed(cells: List[str]) -> List[str]:
    """Return `cells` without trailing blank cells."""
    return cells[: max((index for index, cell in enumerate(cells, 1) if cell.strip()), default=0)]


def _with_index_names(names: List[str]) -> List[str]:
    """Name the leading unnamed columns, where pandas writes its index, as ``DataFrame.reset_index()`` does."""
    count = next(index for index, name in enumerate(names) if name)
    if count == 1 and "index" not in names:
        return ["index"] + names[1:]
    return ["level_%d" % level for level in range(count)] + names[count:]


def _header(delimiter: str, table: List[CsvRow]) -> Optional[_Header]:
    """Return the first row that `delimiter` splits into several values as a header candidate, or None."""
    position = next((index for index, row in enumerate(table) if row.filled > 1), None)
    if table and len(table[0].cells) > 1 and not any(table[0].cells[:-1]):
        # An unnamed index and a single column, unless a blank line sets the row apart as a title.
        if len(table) == 1 or table[0].end == table[1].begin:
            position = 0
    if position is None:
        return None
    after, width = table[position + 1 :], len(_trimmed(table[position].cells))
    fitting = sum(1 for row in after if len(row.cells) >= width and not any(row.cells[width:]))
    return _Header(delimiter, table[position], bool(after), 0 < len(after) <= 2 * fitting)
