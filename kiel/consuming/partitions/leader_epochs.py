"""Tracks the leader epochs of consumed records (KIP-320)."""

import collections
from collections.abc import Sequence

# Older message formats and brokers have no epochs.
UNKNOWN = -1

# The history limit. Older offsets are committed without an epoch.
MAX_RUNS = 16

# For each offset in (after, end], the preceding record has `epoch`.
_Run = collections.namedtuple("_Run", ("after", "end", "epoch"))


class LeaderEpochs:
    """One reader's epoch history. ``last`` is the epoch of the record before its position.

    Truncated ranges are kept separately. A commit in such a range still carries its epoch, so the next owner detects
    the truncation. A seek into it does not use that epoch, and so is not rewound.
    """

    __slots__ = ("last", "_after", "_runs", "_truncated")

    def __init__(self) -> None:
        self.last = UNKNOWN
        self._after: int | None = None
        self._runs: tuple[_Run, ...] = ()
        self._truncated: tuple[_Run, ...] = self._runs

    def advance(self, position: int, epoch: int) -> None:
        """Start a new epoch at `position`."""
        self._close(position)
        self._after = position
        self.last = epoch

    def move(self, position: int | None, to: int | None, epoch: int | None = None) -> None:
        """Record a seek to `to`. `epoch` is that of the preceding record; None looks it up in the history."""
        self._close(position)
        if epoch is None:
            epoch = _find(self._runs, to)
            if epoch is None and to is not None:
                self._truncated = ()
        self._after = None if to is None else to - 1
        self.last = UNKNOWN if epoch is None else epoch

    def truncate(self, position: int, end: int) -> None:
        """Record that the leader's log was truncated at `end`."""
        self._close(position)
        self._after = position
        self._truncated = (self._truncated + tuple(run for run in self._runs if run.end > end))[-MAX_RUNS:]
        self._runs = tuple(run._replace(end=min(run.end, end)) for run in self._runs if run.after < end)

    def before(self, offset: int, position: int | None) -> int:
        """Return the epoch of the record before `offset`, or UNKNOWN if it was not consumed."""
        if self._after is not None and position is not None and self._after < offset <= position:
            return self.last
        found = _find(self._runs, offset)
        if found is None:
            found = _find(self._truncated, offset)
        return UNKNOWN if found is None else found

    def _close(self, position: int | None) -> None:
        """End the current run at `position`."""
        if self._after is None or position is None or position <= self._after:
            return
        run = _Run(self._after, position, self.last)
        runs = self._runs
        if runs and runs[-1].epoch == run.epoch and runs[-1].after <= run.end and run.after <= runs[-1].end:
            # Merge overlapping or adjacent runs.
            run = _Run(min(runs[-1].after, run.after), max(runs[-1].end, run.end), run.epoch)
            runs = runs[:-1]
        self._runs = (runs + (run,))[-MAX_RUNS:]


def _find(runs: Sequence[_Run], offset: int | None) -> int | None:
    """Return the epoch of the newest run that contains `offset`, or None."""
    for run in reversed(runs):
        if offset is not None and run.after < offset <= run.end:
            return run.epoch
    return None
