"""Reading a file while the loop goes on: a pipe may be silent for hours, and a disk be slow."""

from __future__ import annotations

import asyncio
import os
import select
import threading
from typing import Any, BinaryIO, Optional

from kiel import settings
from kiel.cli.commands import output
from kiel.cli.commands.files.format_detection import ENDINGS, Reader
from kiel.cli.commands.files.line_formats import Records
from kiel.exc import UsageError

# What one read takes at most; a pipe gives what it has.
READ_BYTES = 256 * 1024

# So much is read ahead of what is sent.
AHEAD = 2

STDIN = "standard input"


def source(path: Optional[str]) -> BinaryIO:
    """The file, or standard input where there is none; UsageError if it can't be read."""
    try:
        if path not in (None, "-"):
            return open(str(path), "rb", buffering=0)
        # (Its own buffer would be locked by a read that nothing ends.)
        return open(0, "rb", buffering=0, closefd=False)
    except (OSError, ValueError) as error:
        what = getattr(error, "strerror", None) or error
        raise UsageError("cannot read %s: %s" % (STDIN if path in (None, "-") else _describe(str(path)), what))


def _describe(path: str) -> str:
    """Quote an input path for an error message, unless it may be a misplaced secret."""
    return repr(path) if path.lower().endswith((".txt", ".log", *ENDINGS)) else settings.describe_path(path)


class BackgroundReader:
    """An asynchronous iterator of the Records that a Reader makes of a file, each as soon as its bytes are there.

    ``position`` is how many bytes were read of ``size``, which is 0 where nobody knows.
    """

    def __init__(self, file: BinaryIO, reader: Reader) -> None:
        self._file, self._reader = file, reader
        self._loop = asyncio.get_running_loop()
        self._made: asyncio.Queue[Any] = asyncio.Queue()
        self._room = threading.Semaphore(AHEAD)
        self._is_over = False
        self.position, self.size = 0, os.fstat(file.fileno()).st_size
        # An executor's threads would be waited for at the end, and this one may be held for good by a silent pipe.
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> None:
        """Give nothing more; who waits for it hears that it is over."""
        self._is_over = True
        self._room.release()
        self._made.put_nowait(None)

    def __aiter__(self) -> BackgroundReader:
        return self

    async def __anext__(self) -> Records:
        made = None if self._is_over else await self._made.get()
        if made is None or self._is_over:
            raise StopAsyncIteration
        self._room.release()
        if isinstance(made, Exception):
            raise made
        return made

    def _run(self) -> None:
        try:
            self._read()
        except OSError as error:
            self._hand_over(UsageError("cannot read %s: %s" % (output.plain(str(self._file.name)), error.strerror)))
        except Exception as error:  # whatever it is, it is raised where the records are waited for
            self._hand_over(error)

    def _read(self) -> None:
        is_last = False
        while not (is_last or self._is_over):
            data = self._file.read(READ_BYTES)
            if data is None:
                # Whoever shares it may have had its reads not wait.
                select.select([self._file], [], [])
                continue
            self.position += len(data)
            is_last = not data
            made = self._reader.read(data, is_last)
            if made.values or made.refused:
                self._room.acquire()
                self._hand_over(made)
        self._hand_over(None)

    def _hand_over(self, made: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(self._made.put_nowait, made)
        except RuntimeError:
            # The loop has ended: nobody waits for it any more.
            self._is_over = True
