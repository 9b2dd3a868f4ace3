"""The output of ``kiel produce``: rejected lines, progress and the final summary."""

from __future__ import annotations

import asyncio
import sys
from typing import Any, Dict, List, Optional

from kiel.cli import error_rewriting
from kiel.cli.commands import output
from kiel.cli.commands.files.background_reader import BackgroundReader
from kiel.cli.commands.files.record_sender import RecordSender

# The maximum number of rejected lines in the JSON summary. stderr lists all of them.
MAX_LISTED = 10000


class ProduceReport:
    """Writes rejected lines and progress to stderr, and the summary to stdout."""

    def __init__(self, topic: str, is_json: bool) -> None:
        self._topic = topic
        self._is_json = is_json
        self._listed: List[Dict[str, Any]] = []
        self._timer: Optional[asyncio.TimerHandle] = None
        self._progress = output.ProgressLine()
        self.refused = 0

    def write_line(self, text: str) -> None:
        """Write a line to stderr, replacing the progress line."""
        self._progress.clear()
        sys.stderr.write(output.plain(text) + "\n")
        sys.stderr.flush()

    def refuse(self, line: int, cause: str) -> None:
        """Report a rejected line."""
        self.write_line("line %d: %s" % (line, cause))
        self.refused += 1
        if self._is_json and len(self._listed) < MAX_LISTED:
            self._listed.append({"line": line, "error": cause})

    def show_progress(self, sender: RecordSender, reader: BackgroundReader) -> None:
        """Start periodic progress updates if stderr is a terminal."""
        if not sys.stderr.isatty():
            return
        text = "records sent: %s" % format(sender.sent, ",")
        if reader.size:
            text += ", %d%% read" % (100 * reader.position // reader.size)
        self._progress.show(text)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(output.PROGRESS_SECONDS, self.show_progress, sender, reader)

    def end(self, sender: RecordSender, kind: str, error: Optional[Exception], is_stopped: bool = False) -> None:
        """Print the summary. `kind` describes the input format."""
        if self._timer is not None:
            self._timer.cancel()
            self._progress.clear()
        missing = sender.taken - sender.sent - sender.refused
        if self._is_json:
            document: Dict[str, Any] = {"sent": sender.sent, "refused": self._listed}
            if self.refused > len(self._listed):
                document["refused_count"] = self.refused
            if missing:
                document["not_acknowledged"] = missing
            if error is not None:
                document["error"] = error_rewriting.with_flags(str(error))
            output.show_json(document)
            return
        text = "%d record%s sent to %s" % (sender.sent, "" if sender.sent == 1 else "s", self._topic)
        if kind:
            text += " (%s)" % kind
        if self.refused:
            text += ", %d rejected" % self.refused
        if missing:
            text += ", %d not acknowledged" % missing
        if is_stopped and sender.last_line:
            text += "; stopped after line %d" % sender.last_line
        output.show(output.plain(text))
