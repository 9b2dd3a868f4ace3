"""The table of ``kiel replay --dry-run``: dead letters by error type."""

from typing import NamedTuple

from kiel import Record
from kiel.cli.commands import output
from kiel.handlers.failures.dead_letters import ERROR_TYPE


class ErrorCount(NamedTuple):
    """How many ``records`` have an error ``type``, and when the first and the last were dead-lettered.

    ``partition`` and ``offset`` locate the first of them in the dead-letter topic.
    """

    type: str | None
    records: int
    first_timestamp: int
    last_timestamp: int
    partition: int
    offset: int


class ErrorSummary:
    def __init__(self) -> None:
        self._counts: dict[str | None, ErrorCount] = {}

    def add(self, dead: Record) -> None:
        header = dict(dead.headers).get(ERROR_TYPE)
        name = header.decode("utf-8", "backslashreplace") if header else None
        alone = ErrorCount(name, 0, dead.timestamp, dead.timestamp, dead.partition, dead.offset)
        before = self._counts.get(name, alone)
        first = alone if dead.timestamp < before.first_timestamp else before
        last_timestamp = max(before.last_timestamp, dead.timestamp)
        self._counts[name] = first._replace(records=before.records + 1, last_timestamp=last_timestamp)

    def counts(self) -> list[ErrorCount]:
        """Return the most frequent error type first."""
        return sorted(self._counts.values(), key=lambda each: (-each.records, each.type or ""))

    def show(self) -> None:
        rows = [
            (
                each.type,
                each.records,
                output.time_text(each.first_timestamp, "seconds"),
                output.time_text(each.last_timestamp, "seconds"),
                "%d=%d" % (each.partition, each.offset),
            )
            for each in self.counts()
        ]
        if rows:
            output.show_table(("ERROR", "COUNT", "FIRST", "LAST", "EXAMPLE"), rows)
