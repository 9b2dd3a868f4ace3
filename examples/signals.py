"""Runs signal handlers on the IOLoop, for graceful shutdown."""
import signal

from tornado import ioloop


def on_signal(number, callback):
    """Have the loop call `callback`, instead of whatever the signal would interrupt."""
    loop = ioloop.IOLoop.current()
    if hasattr(loop, "asyncio_loop"):
        loop.asyncio_loop.add_signal_handler(number, callback)
    else:
        # Python 2.7
        signal.signal(number, lambda *_: loop.add_callback_from_signal(callback))
