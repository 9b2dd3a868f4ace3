"""The clock that all durations are measured by: it doesn't jump when the machine's time is set.

IOLoop.time() does: a step back would hold up heartbeats, retries and commits for as long.

It goes on while the machine sleeps, as those of brokers and of ZooKeeper do: who wakes has to know that its session may
be over. On Linux time.monotonic() stands still then.
"""
import functools
import time


def _clock():
    if hasattr(time, "CLOCK_BOOTTIME"):
        return functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    return time.monotonic


# Seconds since some moment
now = _clock()


class Alarm(object):
    """A timer that can be reset. Postponing it costs nothing, because the event loop's timer is not replaced.

    `loop` is an IOLoop, or a function that returns it if the owner is created before it has one.
    """

    def __init__(self, loop, callback):
        self._get_loop = loop if callable(loop) else lambda: loop
        self._callback = callback
        self._due = self._timer = None
        self._looks_at = float("inf")

    @property
    def is_set(self):
        return self._due is not None

    def is_due_by(self, when):
        # type: (float) -> bool
        return self._due is not None and self._due <= when

    def set(self, when):
        """Call back at `when`, and at no other time; None: not at all."""
        self._due = when
        if when is not None and when < self._looks_at:
            self._forget()
            self._timer, self._looks_at = call_at(self._get_loop(), when, self._look), when

    def set_in(self, seconds):
        """Call back after `seconds`, and at no other time."""
        self.set(now() + seconds)

    def set_by(self, when):
        """Call back at `when`, if that isn't to come sooner anyway."""
        if self._due is None or when < self._due:
            self.set(when)

    def stop(self):
        """Call back no more, and leave nothing on the loop."""
        self._due = None
        self._forget()

    def _forget(self):
        if self._timer is not None:
            self._get_loop().remove_timeout(self._timer)
            self._timer, self._looks_at = None, float("inf")

    def _look(self):
        self._timer, self._looks_at = None, float("inf")
        due = self._due
        if due is not None and due <= now():
            self._due = None
            self._callback()
        else:
            self.set(due)


def call_at(loop, when, callback):
    """IOLoop.call_at, with a time of this clock; what it gives is for IOLoop.remove_timeout."""
    return loop.call_later(max(0, when - now()), callback)
