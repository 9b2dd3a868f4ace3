"""What tests on an IOLoop wait for."""
import threading
import time

from tornado import gen

from kiel import clock
from tests.support import secrets


@gen.coroutine
def failure(future):
    """The error that `future` ends with."""
    try:
        result = yield future
    except Exception as error:
        assert secrets.found_in(*secrets.told_by(error)) == []
        raise gen.Return(error)
    raise AssertionError("no error, but %r" % (result,))


@gen.coroutine
def until(condition, seconds=60):
    """Wait until `condition()` is true."""
    end = clock.now() + seconds
    while not condition():
        assert clock.now() < end, "it did not come to that in %s s" % seconds
        yield gen.sleep(0.005)


@gen.coroutine
def at_most(seconds, condition):
    """Wait until `condition()` is true, or until the seconds have passed: the test says itself what is missing then."""
    end = clock.now() + seconds
    while not condition() and clock.now() < end:
        yield gen.sleep(0.5)


class Ticker(object):
    """Ticks every 50 ms until stopped; ``gap`` is the longest time, in seconds, between two ticks.

    Only such time counts as a thread was awake in that looks at the clock all the while: where the whole machine stands
    still, nobody holds the loop.
    """

    STEP = 0.01

    def __init__(self):
        self.gap, self._running = 0.0, True
        self._awake = 0.0
        threading.Thread(target=self._watch).start()
        self._ended = self._run()

    def _watch(self):
        last = time.time()
        while self._running:
            time.sleep(self.STEP)
            now = time.time()
            self._awake += min(now - last, 2 * self.STEP)
            last = now

    @gen.coroutine
    def _run(self):
        while self._running:
            before = self._awake
            yield gen.sleep(0.05)
            self.gap = max(self.gap, self._awake - before)

    def stop(self):
        """A Future of the end of its last tick."""
        self._running = False
        return self._ended
