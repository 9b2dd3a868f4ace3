"""Runs a test's coroutine on an IOLoop of its own."""
import functools

import pytest
from tornado import gen, ioloop


def on_loop(timeout=30):
    """Make a generator test (``yield`` a Future to wait on it) run on a fresh IOLoop, at most `timeout` seconds.

    Fixtures and parameters work as in any other test function. A test that takes longer fails where it waits then.
    """

    def decorate(test):
        @functools.wraps(test)
        def run(*args, **kwargs):
            begun, outcomes = [], []

            def begin():
                # (What has no ``yield`` is over by that, and may want a loop too.)
                begun.append(test(*args, **kwargs))
                return begun[0]

            loop = ioloop.IOLoop(make_current=False)
            loop.asyncio_loop.set_exception_handler(functools.partial(_stop_on_outcome, outcomes))
            try:
                loop.run_sync(gen.coroutine(begin), timeout=timeout)
            except ioloop.TimeoutError:
                if not outcomes:
                    loop.run_sync(lambda: _fail(begun[0], "the test isn't over after %g s" % timeout))
            finally:
                loop.close(all_fds=True)
                if outcomes:
                    # This replaces the error with which run_sync() reports the stopped loop.
                    raise outcomes[0] from None

        return run

    return decorate


def _stop_on_outcome(outcomes, loop, context):
    """pytest's failures and skips are BaseExceptions, which bypass Tornado's Futures. asyncio would only log them."""
    if isinstance(context.get("exception"), (pytest.fail.Exception, pytest.skip.Exception)):
        outcomes.append(context["exception"])
        loop.stop()
    else:
        loop.default_exception_handler(context)


def _fail(steps, why):
    """End a test where it waits, with an error that shows where, and what it holds while its loop is there."""
    steps.throw(AssertionError(why))
    steps.close()
    raise AssertionError(why)
