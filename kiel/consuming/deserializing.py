"""Calls the application's deserializer and classifies its results and errors."""
import concurrent.futures
import socket
import sys

from tornado import gen

from kiel.exc import Retry

if sys.version_info >= (3,):
    import asyncio

    # The timeout classes became aliases of TimeoutError only in Python 3.10 and 3.11.
    _NETWORK_ERRORS = (ConnectionError, TimeoutError, asyncio.TimeoutError, socket.timeout, socket.gaierror)
else:
    _NETWORK_ERRORS = (socket.error,)

_TRANSIENT = _NETWORK_ERRORS + (Retry, gen.TimeoutError, concurrent.futures.TimeoutError)


def is_transient(error):
    # type: (BaseException) -> bool
    """Whether a deserializer's error reports an outage rather than an invalid record."""
    return isinstance(error, _TRANSIENT)
