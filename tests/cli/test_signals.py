"""A closed terminal stops a command gracefully, although its shell repeats the signal."""

import asyncio
import signal

import pytest

from kiel.cli.commands import signals

pytestmark = pytest.mark.skipif(not hasattr(signal, "SIGHUP"), reason="Windows has no SIGHUP")


@pytest.fixture
def unhandled():
    """The signals that would have ended the process."""
    received = []
    before = signal.signal(signal.SIGHUP, lambda number, _: received.append(number))
    # A background job inherits an ignored SIGINT, and the command leaves that ignored.
    on_interrupt = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield received
    signal.signal(signal.SIGINT, on_interrupt)
    signal.signal(signal.SIGHUP, before)


@pytest.mark.real_time
@pytest.mark.parametrize("first", ["SIGHUP", "SIGINT"])
def test_hangup_never_interrupts_the_cleanup(unhandled, first):
    cleaned = []

    async def work():
        try:
            signal.raise_signal(signal.Signals[first])
            await asyncio.sleep(30)
        finally:
            # The default action would end the test run too.
            assert signal.getsignal(signal.SIGHUP) is not signal.SIG_DFL
            signal.raise_signal(signal.SIGHUP)
            for _ in range(5):
                await asyncio.sleep(0)
            cleaned.append(True)

    assert asyncio.run(signals.until_stopped(work())) == 128 + signal.Signals[first]
    assert cleaned and not unhandled
