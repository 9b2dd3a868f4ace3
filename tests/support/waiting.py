"""What tests on an IOLoop wait for."""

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
