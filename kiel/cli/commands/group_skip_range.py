"""The command's side of skipping a range. ``kiel/coordination/skips/range_messages.py`` explains the exchange."""

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable, Iterable
from typing import IO

from kiel.cli.commands import output
from kiel.coordination.skips import range_messages, skip_requests
from kiel.coordination.skips.range_messages import CONTINUE, REQUEST, STOP, STOPPED, Message
from kiel.coordination.skips.skip_channel import CONFIRMED, REQUESTED
from kiel.exc import KielError, UsageError
from kiel.runtime import clock
lazy from kiel.cli.commands.group_skip import RequestStore

POLL_SECONDS = 0.1

# How often the command reads the group's committed offset
COMMITTED_SECONDS = 1.0

# How long each member has for its last report
STOP_SECONDS = 2 * skip_requests.POLL_SECONDS + 1


class RecordCopies:
    """A range's lines of a dump. They are copied to `file` first, so that retention cannot remove a skipped record."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.unprinted: dict[int, int] = {}  # {offset: where its line begins}

    def add(self, offset: int, line: bytes) -> None:
        self.unprinted[offset] = self._file.tell()
        self._file.write(line)

    def print(self, offsets: Iterable[int]) -> int:
        """Print those that have not been printed, and return their number."""
        count = 0
        for offset in offsets:
            if offset in self.unprinted:
                self._file.seek(self.unprinted.pop(offset))
                sys.stdout.write(self._file.readline().decode("ascii"))
                count += 1
        sys.stdout.flush()
        return count


def _error_class_of(report: Message) -> str:
    """Return the class of error that the member would skip. Raise UsageError if it would skip any."""
    error_class = range_messages.error_class_in(report.grant)
    if error_class is None:
        raise UsageError(
            "the partition's owner runs kiel 0.21, which would also skip valid records that fail during an outage, so "
            "it was not allowed to skip any. Upgrade that member, or skip one offset at a time"
        )
    return error_class


class RangeExchange:
    """Lets the members skip from offset `first` to `last`, and prints each record that they report.

    :param error_class: the only one to skip, or None for an exchange that finds it
    :param check_unchanged: raises an error if the topic no longer has the copied records
    :param committed: returns the group's committed offset, or -1
    """

    def __init__(
        self,
        store: RequestStore,
        copies: RecordCopies,
        first: int,
        last: int,
        error_class: str | None,
        check_unchanged: Callable[[], Awaitable[None]],
        committed: Callable[[], Awaitable[int]],
    ) -> None:
        self._store = store
        self._copies = copies
        self._check_unchanged = check_unchanged
        self._committed = committed
        self._sent = Message(REQUEST, range_messages.new_token(error_class), first, last)
        self._reports: dict[str, Message] = {}  # the latest of each member that may skip records
        self._is_replaced = False  # by the request of another command
        self.has_response = False
        self.position = -1  # the group has finished all earlier records
        self.skipped = 0
        self.in_doubt = 0  # the records that were printed because a member may have skipped them

    async def find_error_class(self, seconds: float) -> str | None:
        """Return the class of error of the first failing record, or None if no member reports one. Skip nothing."""
        deadline = clock.now() + seconds
        try:
            await self._send(self._sent)
            while clock.now() < deadline:
                report = await self._receive()
                if report is not None:
                    return _error_class_of(report)
            return None
        finally:
            await self._stop_members()

    async def run(self, response_seconds: float, progress_seconds: float) -> bool:
        """Return whether the group has passed the range."""
        try:
            return await self._grant(response_seconds, progress_seconds)
        finally:
            try:
                await self._stop_members()
            finally:
                self._print_unreported()

    async def _grant(self, response_seconds: float, progress_seconds: float) -> bool:
        await self._send(self._sent)
        deadline = clock.now() + response_seconds
        committed_due = 0.0
        while clock.now() < deadline:
            before = self.has_response, self.skipped, self.position
            report = await self._receive()
            if report is not None and report.grant not in self._reports:
                _error_class_of(report)
                await self._check_unchanged()
            if report is not None:
                self._accept(report)
            if self.has_response and clock.now() >= committed_due:
                self.position = max(self.position, await self._committed())
                committed_due = clock.now() + COMMITTED_SECONDS
            if self.position > self._sent.last:
                return True
            if report is not None:
                await self._send(report.answer(CONTINUE))
            if (self.has_response, self.skipped, self.position) != before:
                deadline = clock.now() + progress_seconds
        return False

    def _accept(self, report: Message) -> None:
        self.has_response = True
        self.skipped += self._copies.print(offset for run in report.skipped for offset in run)
        self.position = max(self.position, report.position)
        self._reports[report.grant] = report
        if report.step == STOPPED:
            del self._reports[report.grant]

    async def _send(self, message: Message) -> None:
        self._sent = message
        await self._store.write(*message.entry())

    async def _receive(self) -> Message | None:
        """Poll once for a member's message."""
        await asyncio.sleep(POLL_SECONDS)
        offset, text = await self._store.read()
        message = range_messages.read(offset, text)
        if message is not None and message.command == self._sent.command:
            return None if message.is_from_command else message
        if text.startswith((REQUESTED, CONFIRMED)) or (message is not None and message.is_from_command):
            self._is_replaced = True
            text = "another command is skipping offset %d of that partition; retry when it has finished"
            raise UsageError(text % offset)
        # The cleanup of another command, or a late reply to one, has replaced the message.
        await self._send(self._sent)
        return None

    async def _stop_members(self) -> None:
        # The partition's latest owner is the one that may still be skipping.
        for grant in reversed(list(self._reports)):
            if not self._is_replaced:
                with contextlib.suppress(KielError, TimeoutError):  # `_print_unreported` reports the consequence
                    await self._stop(grant)
        if not self._is_replaced:
            await self._store.clean_up(self._sent.first)

    async def _stop(self, grant: str) -> None:
        while grant in self._reports:
            async with asyncio.timeout(STOP_SECONDS):
                await self._send(self._reports[grant].answer(STOP))
                while (report := await self._receive()) is None or report.grant != grant:
                    if report is not None:
                        await self._send(self._sent)
            self._accept(report)

    def _print_unreported(self) -> None:
        """A member that has closed or crashed may have skipped records since its last report."""
        if not self._reports:
            return
        start = min(each.position for each in self._reports.values())
        self.in_doubt = self._copies.print([each for each in self._copies.unprinted if each >= start])
        if self.in_doubt:
            text = "a member has not sent its last report, so the last %d printed records may have been skipped or "
            output.warn((text + "handled; its log names each one that it skipped") % self.in_doubt)
