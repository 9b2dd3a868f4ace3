"""Reads a file in a thread, so that an idle pipe or a slow disk does not block the event loop."""

import asyncio
import os
import select
import stat
import threading
from typing import BinaryIO

from kiel import settings
from kiel.cli.commands import output
from kiel.cli.commands.files.format_detector import ENDINGS, FormatDetector
from kiel.cli.commands.files.line_formats import Records
from kiel.cli.commands.files.whole_file import WholeFile
from kiel.exc import UsageError

# The maximum size of a read. A pipe may return less.
READ_BYTES = 256 * 1024

# The number of chunks to read ahead of the sender.
READ_AHEAD_CHUNKS = 2

STDIN = "standard input"


def source(path: str | None) -> BinaryIO:
    """Open `path`, or standard input for None or "-". Raise UsageError on failure."""
    try:
        if path not in (None, "-"):
            return open(str(path), "rb", buffering=0)
        # Bypass sys.stdin: a blocked read would hold its buffer's lock indefinitely.
        return open(0, "rb", buffering=0, closefd=False)
    except (OSError, ValueError) as error:
        what = getattr(error, "strerror", None) or error
        raise UsageError("cannot read %s: %s" % (STDIN if path in (None, "-") else _describe(str(path)), what))


def _describe(path: str) -> str:
    """Quote an input path for an error message, unless it may be a misplaced secret."""
    return repr(path) if path.lower().endswith((".txt", ".log", *ENDINGS)) else settings.describe_path(path)


class BackgroundReader:
    """An asynchronous iterator over the Records that a FormatDetector parses from a file as it is read.

    ``position`` is the number of bytes read. ``size`` is the file size, or 0 if unknown.
    """

    def __init__(self, file: BinaryIO, reader: FormatDetector | WholeFile) -> None:
        self._file = file
        self._reader = reader
        self._loop = asyncio.get_running_loop()
        self._parsed: asyncio.Queue[Records | Exception | None] = asyncio.Queue()
        self._slots = threading.Semaphore(READ_AHEAD_CHUNKS)
        self._is_stopped = False
        self.position = 0
        self.size = os.fstat(file.fileno()).st_size
        # Python joins executor threads at exit, and this thread may block on a pipe indefinitely.
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> None:
        """End the iteration and wake a waiting caller."""
        self._is_stopped = True
        self._slots.release()
        self._parsed.put_nowait(None)

    def __aiter__(self) -> BackgroundReader:
        return self

    async def __anext__(self) -> Records:
        parsed = None if self._is_stopped else await self._parsed.get()
        if parsed is None or self._is_stopped:
            raise StopAsyncIteration
        self._slots.release()
        if isinstance(parsed, Exception):
            raise parsed
        return parsed

    def _run(self) -> None:
        try:
            if stat.S_ISREG(os.fstat(self._file.fileno()).st_mode):
                self._check_encoding()
            self._read()
        except OSError as error:
            self._enqueue(UsageError("cannot read %s: %s" % (output.plain(str(self._file.name)), error.strerror)))
        except Exception as error:  # re-raised in __anext__
            self._enqueue(error)

    def _check_encoding(self) -> None:
        """Decode the whole file first. Otherwise a second run with --encoding would duplicate the valid lines."""
        # Standard input may be a file that another program has partly read.
        start = self._file.tell()
        self._reader.check_encoding(iter(lambda: b"" if self._is_stopped else self._file.read(READ_BYTES), b""))
        self._file.seek(start)

    def _read(self) -> None:
        is_last = False
        while not (is_last or self._is_stopped):
            data = self._file.read(READ_BYTES)
            if data is None:
                # Another process that shares the descriptor may have made it non-blocking.
                select.select([self._file], [], [])
                continue
            self.position += len(data)
            is_last = not data
            parsed = self._reader.read(data, is_last)
            if parsed.values or parsed.refused:
                self._slots.acquire()
                self._enqueue(parsed)
        self._enqueue(None)

    def _enqueue(self, parsed: Records | Exception | None) -> None:
        try:
            self._loop.call_soon_threadsafe(self._parsed.put_nowait, parsed)
        except RuntimeError:
            # The event loop is closed, so nothing awaits the result.
            self._is_stopped = True
