"""Runs a client process and a broker process in turns, on a virtual clock.

Each process runs until its event loop is idle, and then passes the turn to the other. The order of requests, responses
and timers therefore depends on the code alone, and not on the speed of valgrind or of the machine.
"""

import asyncio
import functools
import selectors
import subprocess
import sys
import time
from collections.abc import Callable

Events = list[tuple[selectors.SelectorKey, int]]

ITERATION_SECONDS = 10e-6
# The client skips at most this much time at once, so that the broker's timers also fire.
MAX_SKIP_SECONDS = 0.1
# Before it skips time, the client really waits this long, because the kernel may still be moving data.
SETTLE_SECONDS = 0.05


class VirtualClock:
    def __init__(self) -> None:
        self.now = 1766000000.0

    def install(self) -> None:
        """Replace the clocks of the time module. kiel binds them when it is imported, so call this first."""
        # This costs about as much as a real clock. getattr() takes the argument of clock_gettime() as its default.
        read = functools.partial(getattr, self, "now")
        for name in ("time", "monotonic", "clock_gettime"):
            setattr(time, name, read)


CLOCK = VirtualClock()


class LockstepSelector(selectors.DefaultSelector):
    """Calls `pass_turn` instead of waiting for I/O."""

    def __init__(self, pass_turn: Callable[[], None], skips_time: bool) -> None:
        super().__init__()
        self._pass_turn = pass_turn
        self._skips_time = skips_time
        self._poll = super().select

    def select(self, timeout: float | None = None) -> Events:
        CLOCK.now += ITERATION_SECONDS
        events = self._poll(0)
        if events or timeout == 0:
            return events
        self._pass_turn()
        if not self._skips_time:
            return []
        events = self._poll(SETTLE_SECONDS)
        if not events:
            CLOCK.now += min(timeout or MAX_SKIP_SECONDS, MAX_SKIP_SECONDS)
        return events


def new_event_loop(pass_turn: Callable[[], None], skips_time: bool) -> asyncio.AbstractEventLoop:
    loop = asyncio.SelectorEventLoop(LockstepSelector(pass_turn, skips_time))
    asyncio.set_event_loop(loop)
    return loop


class BrokerProcess:
    """The client's handle of ``broker.py``, which imports kiel from `tree` and does not run under valgrind.

    The client passes the turn with a line that holds the time and the number of records to append. The broker returns
    it with an empty line.
    """

    def __init__(self, tree: str) -> None:
        command = [sys.executable, "-m", "benchmarks.instructions.broker"]
        self._process = subprocess.Popen(command, cwd=tree, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        assert self._process.stdin and self._process.stdout
        self._write = self._process.stdin.write
        self._read = self._process.stdout.read
        self._next_record_at: float | None = None
        self.address = self._process.stdout.readline().decode().strip()
        if not self.address:
            raise RuntimeError("the broker process did not start")

    def append_when_idle(self, seconds: float) -> None:
        """Once the client is idle, skip to `seconds` from now and append one record."""
        self._next_record_at = CLOCK.now + seconds

    def take_turn(self, append: int = 0) -> None:
        """Run the broker until it is idle. It first appends `append` records to the topic."""
        if self._next_record_at is not None:
            CLOCK.now = max(CLOCK.now, self._next_record_at)
            self._next_record_at = None
            append += 1
        self._write(b"%d %d\n" % (CLOCK.now * 1e6, append))
        if not self._read(1):
            raise RuntimeError("the broker process has exited")

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
