"""Resolves host names without filling the event loop's default executor.

A lookup cannot be interrupted, so during a DNS outage it keeps its thread after its caller has timed out. All clients
on an event loop therefore share the pending lookup of an address, and only a few lookups run at once.
"""

import collections
import os
import socket
import weakref

from tornado import gen, ioloop, netutil
from tornado.concurrent import Future

from kiel import futures

if False:  # Python 2.7 has no typing module.
    from typing import Any, Deque, Dict, List, MutableMapping, Tuple  # noqa: F401

    Address = Tuple[str, int]

# The size of asyncio's default executor. Python 2.7 has no os.cpu_count(), and its executor has at least five threads.
_CORES = os.cpu_count() if hasattr(os, "cpu_count") else None
_EXECUTOR_THREADS = min(32, (_CORES or 1) + 4)

# With fewer than four, the unresolvable names of a three-broker cluster would delay every other lookup.
MAX_RUNNING = max(4, _EXECUTOR_THREADS // 2)

# Only the callbacks of running lookups keep an entry, and thus its event loop, alive.
_by_loop = weakref.WeakValueDictionary()  # type: MutableMapping[ioloop.IOLoop, _PendingLookups]


def resolve(host, port):
    # type: (str, int) -> Future[List[Tuple[int, Any]]]
    """Return a Future of [(family, socket address)] from Tornado's resolver. Cancelling it affects no other caller."""
    lookups = _by_loop.setdefault(ioloop.IOLoop.current(), _PendingLookups())
    return futures.shielded(lookups.result_of((host, port)))


class _PendingLookups(object):
    """The running and queued lookups of one event loop. No result is cached."""

    def __init__(self):
        # type: () -> None
        self._results = {}  # type: Dict[Address, Future[Any]]
        self._queued = collections.deque()  # type: Deque[Address]

    def result_of(self, address):
        # type: (Address) -> Future[Any]
        result = self._results.get(address)
        if result is None:
            result = Future()
            self._results[address] = result
            if len(self._results) > MAX_RUNNING:
                self._queued.append(address)
            else:
                self._start(address)
        return result

    def _start(self, address):
        # type: (Address) -> None
        host, port = address
        try:
            lookup = gen.convert_yielded(netutil.Resolver().resolve(host, port, socket.AF_UNSPEC))
        except Exception as error:  # The callers raise it.
            lookup = Future()
            lookup.set_exception(error)
        lookup.add_done_callback(lambda _: self._finish(address, lookup))

    def _finish(self, address, lookup):
        # type: (Address, Future[Any]) -> None
        result = self._results.pop(address)
        if lookup.cancelled():
            # Shutdown code is cancelling every task, and would miss one that starts now.
            while self._queued:
                self._results.pop(self._queued.popleft()).cancel()
        elif self._queued:
            self._start(self._queued.popleft())
        futures.pass_on(lookup, result)
