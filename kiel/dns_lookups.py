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

from kiel import clock, futures

if False:  # Python 2.7 has no typing module.
    from typing import Any, Deque, List, MutableMapping, Tuple  # noqa: F401

    Address = Tuple[str, int]

# The size of asyncio's default executor. Python 2.7 has no os.cpu_count(), and its executor has at least five threads.
_CORES = os.cpu_count() if hasattr(os, "cpu_count") else None
_EXECUTOR_THREADS = min(32, (_CORES or 1) + 4)

# With fewer than four, the unresolvable names of a three-broker cluster would delay every other lookup.
MAX_RUNNING = max(4, _EXECUTOR_THREADS // 2)

# A lookup that has been pending for this long may be repeated.
REPEAT_SECONDS = 1.0

_Lookup = collections.namedtuple("_Lookup", ("address", "asked_at", "result"))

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
        self._running = []  # type: List[_Lookup]
        self._queued = collections.deque()  # type: Deque[_Lookup]

    def result_of(self, address):
        # type: (Address) -> Future[Any]
        pending = [each for each in self._running + list(self._queued) if each.address == address]
        if pending and not self._may_repeat(pending[-1]):
            lookup = pending[-1]
        else:
            lookup = _Lookup(address, clock.now(), Future())
            if len(self._running) < MAX_RUNNING:
                self._start(lookup)
            else:
                self._queued.append(lookup)
        result = lookup.result  # type: Future[Any]
        return result

    def _may_repeat(self, lookup):
        # type: (_Lookup) -> bool
        """A new lookup may succeed while an old one hangs, but it must leave a thread for other names."""
        return bool(clock.now() > lookup.asked_at + REPEAT_SECONDS and len(self._running) < MAX_RUNNING - 1)

    def _start(self, lookup):
        # type: (_Lookup) -> None
        self._running.append(lookup)
        host, port = lookup.address
        try:
            resolving = gen.convert_yielded(netutil.Resolver().resolve(host, port, socket.AF_UNSPEC))
        except Exception as error:  # The callers raise it.
            resolving = Future()
            resolving.set_exception(error)
        resolving.add_done_callback(lambda _: self._finish(lookup, resolving))

    def _finish(self, lookup, resolving):
        # type: (_Lookup, Future[Any]) -> None
        self._running.remove(lookup)
        if resolving.cancelled():
            # Shutdown code is cancelling every task, and would miss one that starts now.
            while self._queued:
                self._queued.popleft().result.cancel()
        elif self._queued:
            self._start(self._queued.popleft())
        futures.pass_on(resolving, lookup.result)
