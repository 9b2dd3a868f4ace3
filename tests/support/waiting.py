"""How tests wait: until() on an event loop, and block_until() without one."""

import time

from tornado import gen

from kiel.runtime import clock
from tests.support import secrets

TIMEOUT_SECONDS = 60
POLL_SECONDS = 0.005
# A long wait polls less often. It notices its condition at most this fraction of its duration late.
POLL_FRACTION = 0.05
MAX_POLL_SECONDS = 0.05


@gen.coroutine
def failure(future):
    """The error that `future` ends with."""
    try:
        result = yield future
    except Exception as error:
        assert secrets.found_in(*secrets.told_by(error)) == []
        return error
    raise AssertionError("no error, but %r" % (result,))


class WaitTimeout(AssertionError):
    """A condition did not hold in time."""


class _Deadline(object):
    def __init__(self, seconds, describe):
        self._seconds = seconds
        self._describe = describe
        self._start = clock.now()

    def next_delay(self, result, interval):
        """Return the seconds until the next probe, or raise WaitTimeout."""
        elapsed = clock.now() - self._start
        if elapsed >= self._seconds:
            message = "timed out after %g s; the last result was %r" % (self._seconds, result)
            if self._describe is not None:
                message += "\n%s" % (self._describe(),)
            raise WaitTimeout(message)
        if interval is None:
            return min(max(POLL_SECONDS, elapsed * POLL_FRACTION), MAX_POLL_SECONDS)
        return interval


def until(probe, seconds=TIMEOUT_SECONDS, accept=bool, retry_on=(), interval=None, describe=None):
    """Call `probe` repeatedly, and return a Future of the first result for which `accept` is true.

    The delay between calls grows from POLL_SECONDS to MAX_POLL_SECONDS, unless `interval` sets it.
    An awaitable result is awaited first. Exceptions of the types in `retry_on` are retried, and others propagate.
    The first unsuccessful probe after `seconds` raises WaitTimeout, which shows its result and that of `describe()`.
    The wait is not an asyncio task, and cancelling it stops the polling.
    """
    deadline = _Deadline(seconds, describe)

    @gen.coroutine
    def poll():
        while True:
            try:
                result = probe()
                if gen.is_future(result) or hasattr(type(result), "__await__"):
                    result = yield result
            except retry_on as error:
                result = error
            else:
                if accept(result):
                    return result
            yield gen.sleep(deadline.next_delay(result, interval))
            if waiting.cancelled():
                return

    waiting = poll()
    return waiting


def block_until(probe, seconds=TIMEOUT_SECONDS, accept=bool, retry_on=(), interval=None, describe=None):
    """The blocking form of until(), for a synchronous `probe` in a test without an event loop."""
    deadline = _Deadline(seconds, describe)
    while True:
        try:
            result = probe()
        except retry_on as error:
            result = error
        else:
            if accept(result):
                return result
        time.sleep(deadline.next_delay(result, interval))


@gen.coroutine
def at_most(seconds, condition):
    """Wait until `condition()` is true, or until the seconds have passed: the test says itself what is missing then."""
    try:
        yield until(condition, seconds, interval=0.5)
    except WaitTimeout:
        pass
