"""Command output: tables that fit the terminal, JSON, and escaping of control characters."""

import datetime
import json
import shutil
import sys
import unicodedata
from collections.abc import Iterable, Sequence

from kiel.runtime.escaping import plain as plain

# Columns are not truncated below this width.
MIN_WIDTH = 8

# The interval between progress updates.
PROGRESS_SECONDS = 0.5


def show(text: str) -> None:
    """Print a line, escaping the characters that the locale cannot encode."""
    encoding = sys.stdout.encoding or "utf-8"
    sys.stdout.write(text.encode(encoding, "backslashreplace").decode(encoding) + "\n")


def note(text: str) -> None:
    """Print a line on stderr, after any output so far."""
    sys.stdout.flush()
    sys.stderr.write(plain(text) + "\n")


def warn(text: str) -> None:
    note("warning: " + text)


def time_text(milliseconds: int | None, precision: str = "milliseconds") -> str | None:
    """Format a Kafka timestamp in ISO 8601, in the local time zone."""
    if milliseconds is None or milliseconds < 0:
        return None
    try:
        return datetime.datetime.fromtimestamp(milliseconds / 1000).astimezone().isoformat(timespec=precision)
    except OverflowError, ValueError, OSError:
        # A producer can set any timestamp.
        return str(milliseconds)


def age_text(milliseconds: int | None) -> str | None:
    """Format an age in its largest two units, such as 45s, 12m05s or 3d04h."""
    if milliseconds is None:
        return None
    minutes, seconds = divmod(milliseconds // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return "%dd%02dh" % (days, hours)
    if hours:
        return "%dh%02dm" % (hours, minutes)
    return "%dm%02ds" % (minutes, seconds) if minutes else "%ds" % seconds


def show_json(document: object) -> None:
    """Print JSON, with named tuples as objects. Non-ASCII characters are escaped, so it is safe for a terminal."""
    show(json.dumps(_document(document), indent=2))


def _document(found: object) -> object:
    if hasattr(found, "_asdict"):
        found = found._asdict()
    if isinstance(found, dict):
        return {key: _document(value) for key, value in found.items()}
    return [_document(each) for each in found] if isinstance(found, (list, tuple)) else found


def show_table(names: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table with column headings. Numbers are right-aligned, and None is shown as "-".

    On a terminal, the widest columns are truncated so that each row fits on one line.
    """
    rows = list(rows)
    table = [[_cell(each) for each in row] for row in rows]
    numbers = [all(isinstance(each, (int, float, type(None))) for each in column) for column in zip(*rows)]
    numbers = numbers or [False] * len(names)
    lines = [list(names)] + table
    widths = [max(_width(line[index]) for line in lines) for index in range(len(names))]
    if sys.stdout.isatty():
        _fit(widths, shutil.get_terminal_size().columns - 2 * (len(widths) - 1))
    for line in lines:
        cells = [_pad(cell, width, is_number) for cell, width, is_number in zip(line, widths, numbers)]
        show("  ".join(cells).rstrip())


class ProgressLine:
    """A line on stderr that is updated in place. It is shown only on a terminal."""

    def __init__(self) -> None:
        self._width = 0

    def show(self, text: str) -> None:
        if sys.stderr.isatty():
            # The carriage return makes the next write overwrite this line.
            sys.stderr.write(text.ljust(self._width) + "\r")
            sys.stderr.flush()
            self._width = len(text)

    def clear(self) -> None:
        if self._width:
            self.show("")


def _cell(value: object) -> str:
    if value is None:
        return "-"
    if isinstance(value, (list, tuple)):
        return ",".join(str(each) for each in value) or "-"
    return plain(str(value))


def _fit(widths: list[int], available: int) -> None:
    """Shrink the widest columns until the total width fits."""
    while sum(widths) > available and max(widths) > MIN_WIDTH:
        widths[widths.index(max(widths))] -= 1


def _width(text: str) -> int:
    """Return the display width. Wide characters take two cells, and combining marks none."""
    return sum(
        0 if unicodedata.combining(each) else 2 if unicodedata.east_asian_width(each) in "WF" else 1 for each in text
    )


def _pad(text: str, width: int, is_number: bool) -> str:
    if _width(text) > width:
        while _width(text) > width - 1:
            text = text[:-1]
        text += "…"
    blanks = " " * (width - _width(text))
    return blanks + text if is_number else text + blanks
