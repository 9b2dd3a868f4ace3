"""The stored messages with which ``kiel groups skip`` and a member skip the failing records of a range.

They take turns in the partition's entry under ``GROUP.kiel-skip``, whose offset is the first of the range:

1. The command writes REQUEST.
2. The member that has a failing record in the range writes a numbered REPORT.
3. The command prints the records that the report lists, and answers that number with CONTINUE. This acknowledges the
   list, and lets the member skip for a few seconds. Steps 2 and 3 repeat.
4. The command answers with STOP instead. The member writes STOPPED, or first a REPORT if its list is too long for one.

Either side may overwrite a message that the other has not read, so a report repeats all unacknowledged offsets.

A token may end with a class of error (``error_classes.py``), as "_" and its UTF-8 in hexadecimal. The command's token
has the class that it asks to skip, and the member's has the only class that it will skip. If the command names none,
the member chooses that of its first failing record. The command therefore makes two requests: it ends the first after
step 2 and shows the class, and the second names it.

kiel 0.21 treats tokens as opaque. Its members skip any error, so the command never answers a token without a class.
A member of kiel 0.20 ignores these messages, because none begins like those for a single record.
"""

import random
import re
from collections.abc import Iterable
from typing import NamedTuple

REQUEST = "request"
REPORT = "report"
CONTINUE = "continue"
STOP = "stop"
STOPPED = "stopped"

# Keeps a report below the 4,096 bytes of commit metadata that brokers accept by default
MAX_RUNS = 80

# The command and the member keep a few bytes for each offset of a range.
MAX_OFFSETS = 100000

_MESSAGE = re.compile(
    r"kiel-skip=range,(request|report|continue|stop|stopped),(\w+),(\d{1,19}),(\w*),(\d{1,19}),(-?\d{1,19}),"
    r"((?:\d{1,19}-\d{1,19};)*)",
    re.ASCII,
)

_ERROR_CLASS = re.compile(r"[0-9a-f]+_((?:[0-9a-f]{2})+)")


def new_token(error_class: str | None) -> str:
    token = "%016x" % random.getrandbits(64)
    return token if error_class is None else "%s_%s" % (token, error_class.encode().hex())


def error_class_in(token: str) -> str | None:
    match = _ERROR_CLASS.fullmatch(token)
    return None if match is None else bytes.fromhex(match[1]).decode(errors="replace")


class Message(NamedTuple):
    step: str
    command: str  # the token that the command has drawn
    first: int
    last: int
    grant: str = ""  # the token that the member has drawn for this command
    number: int = 0
    position: int = -1  # all earlier records are finished, and are listed by now if they were skipped
    skipped: tuple[range, ...] = ()

    @property
    def is_from_command(self) -> bool:
        return self.step in (REQUEST, CONTINUE, STOP)

    def answer(self, step: str) -> Message:
        """Return the command's answer to this report."""
        return self._replace(step=step, position=-1, skipped=())

    def entry(self) -> tuple[int, str]:
        """Return the (offset, commit metadata) to store."""
        skipped = "".join("%d-%d;" % (each[0], each[-1]) for each in self.skipped)
        fields = self.step, self.command, self.last, self.grant, self.number, self.position, skipped
        return self.first, "kiel-skip=range,%s,%s,%d,%s,%d,%d,%s" % fields


def read(offset: int, text: str) -> Message | None:
    """Return the message in a stored entry, or None if it has anything else."""
    match = _MESSAGE.fullmatch(text)
    if match is None:
        return None
    step, command, last, grant, number, position, skipped = match.groups()
    runs = tuple(range(int(start), int(end) + 1) for start, end in re.findall(r"(\d+)-(\d+)", skipped))
    is_in_range = all(offset <= each.start and each.stop <= int(last) + 1 for each in runs)
    if not (is_in_range and 0 <= int(last) - offset < MAX_OFFSETS):
        return None
    return Message(step, command, offset, int(last), grant, int(number), int(position), runs)


def first_runs(offsets: Iterable[int]) -> tuple[range, ...]:
    """Return as many of the leading `offsets` as one report can list."""
    runs: list[range] = []
    for offset in offsets:
        if runs and runs[-1].stop == offset:
            runs[-1] = range(runs[-1].start, offset + 1)
        elif len(runs) < MAX_RUNS:
            runs.append(range(offset, offset + 1))
        else:
            break
    return tuple(runs)
