"""CSV as records: a row is a JSON object, with the names of the header.

Where the header is, and what stands between cells, is found out from the first rows. Where that isn't clear nothing is
guessed: an error says what to name.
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

# What spreadsheets put between cells
DELIMITERS = ",;\t|"

# So many lines are looked at to find the header.
SAMPLE = 200

# A cell that is larger has a quote that nobody closed.
LONGEST_CELL = 1024 * 1024

# What numbers and dates are made of, and no name
_OF_NUMBERS = "0123456789 +-.,:/%"
_HINT = re.compile(r'"?sep=(.)"?\n')

# A text as JSON, without the checks for what else it might be
_to_json = json.encoder.encode_basestring


class _NotYet(Exception):
    """The next line isn't here yet."""


# (index of its first line, index behind its last one, cells, why these lines are none or None)
RowParts = Tuple[int, int, List[str], Optional[str]]


class Row(NamedTuple):
    """One of the first rows."""

    begin: int
    end: int
    cells: List[str]
    error: Optional[str]

    @property
    def filled(self) -> int:
        return sum(1 for cell in self.cells if cell.strip())


class _Header(NamedTuple):
    delimiter: str
    row: Row
    # Whether there are rows after it, and whether at least half of them have as many cells
    is_followed: bool
    is_fitting: bool


def _with_end(lines: List[str], begin: int, is_last: bool) -> Iterator[str]:
    yield from itertools.islice(lines, begin, None)
    if not is_last:
        raise _NotYet


def rows(lines: List[str], is_last: bool, delimiter: str, is_spaced: bool = False) -> Iterator[RowParts]:
    """The rows of some lines, but for one at the end that isn't whole yet.

    Where a quote isn't closed, or closed too early, its first line alone is none: it goes on with the next.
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
        except _NotYet:
            return
        except csv.Error as error:
            text = "unclosed quote, or text after a closing quote (%s): %s"
            yield begin, begin + 1, [], text % (error, shown(lines[begin].rstrip("\n")))
            begin += 1


class Table:
    """Reads rows; `key` is the name of the column with the keys, and `header` the number of the header's line."""

    def __init__(self, delimiter: Optional[str], key: Optional[str], header: Optional[int], encoding: str) -> None:
        self._delimiter, self._key, self._header, self._encoding = delimiter, key, header, encoding
        self.kind = "CSV"
        # Lines that are no whole rows yet, and the number of the first
        self._lines: List[str] = []
        self._first = 1
        self._is_begun = self._is_spaced = False
        self._width = self._key_at = 0
        self._template = ""

    def read(self, text: str, first: int, is_last: bool) -> Records:
        """The records of whole lines; `first` is the number of the first one."""
        if not self._lines:
            self._first = first
        # (A StringIO parts lines at \\n alone.)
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

    # -- the header

    def _begin(self, is_last: bool) -> bool:
        """Find the header, and drop what is above it; False if that takes more lines."""
        if self._header is not None:
            above = max(self._header - self._first, 0)
            if len(self._lines) <= above:
                if is_last:
                    raise UsageError("--header-line %d is past the end of the input" % self._header)
                return False
            self._drop(above)
        hint = next((_HINT.fullmatch(line) for line in self._lines if line.strip()), None)
        if hint is not None:
            # Excel writes and reads such a line.
            self._delimiter = self._delimiter or hint.group(1)
            self._drop(next(number for number, line in enumerate(self._lines, 1) if line.strip()))
        found = self._find(self._lines[:SAMPLE], is_last and len(self._lines) <= SAMPLE)
        if found is None and len(self._lines) > SAMPLE:
            # One of the first rows is as long as that.
            found = self._find(self._lines, is_last)
        if found is not None:
            self._take(found)
        return found is not None

    def _drop(self, number: int) -> None:
        del self._lines[:number]
        self._first += number

    def _find(self, sample: List[str], is_all: bool) -> Optional[_Header]:
        """The header, or None if there are too few rows to tell."""
        tables = {
            each: [row for row in itertools.starmap(Row, rows(sample, is_all, each, True)) if row.filled or row.error]
            for each in self._delimiter or DELIMITERS
        }
        headers = [header for header in itertools.starmap(_header, tables.items()) if header is not None]
        if not (is_all or any(header.is_followed for header in headers)):
            # A single column has two rows by then.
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
            self._check_place(pool[0], tables[pool[0].delimiter], sample)
            return pool[0]
        delimiter, table = next(iter(tables.items()))
        if table and table[0].error is not None:
            raise UsageError("line %d: %s" % (self._first + table[0].begin, table[0].error))
        return _Header(delimiter, table[0], True, True) if table else None

    def _check_place(self, header: _Header, table: List[Row], sample: List[str]) -> None:
        """UsageError where it isn't clear which line is the header."""
        if self._header is not None and header.row is table[0]:
            return
        row = header.row
        above, is_numbers = table[: table.index(row)], [not cell.strip(_OF_NUMBERS) for cell in row.cells]
        if above:
            # A title stands alone in a row of the same table, or apart from it.
            is_apart = len(above[-1].cells) == len(row.cells) or above[-1].end < row.begin
            is_clear = is_apart and not any(is_numbers)
        else:
            is_clear = not all(is_numbers)
        if not is_clear or (header.is_followed and not header.is_fitting):
            shown_lines = "; ".join(
                "line %d: %s" % (self._first + each.begin, shown(sample[each.begin].rstrip("\n"))) for each in table[:3]
            )
            text = "cannot detect the CSV header; specify it, as in --header-line %d (%s)"
            raise UsageError(text % (self._first + row.begin, shown_lines))

    def _take(self, header: _Header) -> None:
        line, number = self._lines[header.row.begin], self._first + header.row.begin
        names = _trimmed([cell.strip() for cell in header.row.cells])
        for index, name in enumerate(names):
            if not name:
                raise UsageError("column %d has no name in the header on line %d" % (index + 1, number))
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
    """Without what is empty at the end."""
    return cells[: max((index for index, cell in enumerate(cells, 1) if cell.strip()), default=0)]


def _header(delimiter: str, table: List[Row]) -> Optional[_Header]:
    """The first row that this delimiter parts, if any."""
    place = next((index for index, row in enumerate(table) if row.filled > 1), None)
    if place is None:
        return None
    after, width = table[place + 1 :], len(_trimmed(table[place].cells))
    fitting = sum(1 for row in after if len(row.cells) >= width and not any(row.cells[width:]))
    return _Header(delimiter, table[place], bool(after), 0 < len(after) <= 2 * fitting)
