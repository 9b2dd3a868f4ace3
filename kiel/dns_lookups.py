"""Resolves host names without filling the event loop's default executor.

A lookup cannot be interrupted, so during a DNS outage it keeps its thread after its caller has timed out. All clients
on an event loop therefore share a recent lookup of an address, and only a few lookups use the executor at once.
Further ones get their own threads, because a queue would let one cluster's names block another's.
"""

import collections
import socket
import weakref
from concurrent.futures import ThreadPoolExecutor

from tornado import gen, ioloop, netutil
from tornado.concurrent import Future

from kiel import clock, futures

if False:  # Python 2.7 has no typing module.
    from typing import Any, List, MutableMapping, Tuple  # noqa: F401

    Address = Tuple[str, int]

# A default executor has at least five threads.
MAX_IN_EXECUTOR = 3

# A new lookup may succeed while old ones hang, so an address gets as many as the largest default executor could run.
MAX_PER_ADDRESS = 32
# A lookup is shared until it is this old.
REPEAT_SECONDS = 1.0

_Lookup = collections.namedtuple("_Lookup", ("address", "started_at", "result"))

# Only the callbacks of running lookups keep an entry, and thus its event loop, alive.
_by_loop = weakref.WeakValueDictionary()  # type: MutableMapping[ioloop.IOLoop, _PendingLookups]

# BlockingProducer's event loops. Their executors have no thread limit, and also work at exit.
unlimited_loops = weakref.WeakSet()  # type: weakref.WeakSet[ioloop.IOLoop]


def resolve(host, port):
    # type: (str, int) -> Future[List[Tuple[int, Any]]]
    """Return a Future of [(family, socket address)] from Tornado's resolver. Cancelling it affects no other caller."""
    lookups = _by_loop.setdefault(ioloop.IOLoop.current(), _PendingLookups())
    return futures.shielded(lookups.lookup_of((host, port)).result)


class _PendingLookups(object):
    """The running lookups of one event loop. No result is cached."""

    def __init__(self):
        # type: () -> None
        self._running = []  # type: List[_Lookup]

    def lookup_of(self, address):
        # type: (Address) -> _Lookup
        pending = [each for each in self._running if each.address == address and not each.result.done()]
        is_recent = bool(pending) and clock.now() < pending[-1].started_at + REPEAT_SECONDS
        if is_recent or len(pending) >= MAX_PER_ADDRESS:
            return pending[-1]
        try:
            result = self._start(*address)
        except Exception as error:  # The callers raise it.
            result = Future()
            result.set_exception(error)
        lookup = _Lookup(address, clock.now(), result)
        self._running.append(lookup)
        result.add_done_callback(lambda _: self._running.remove(lookup))
        return lookup

    def _start(self, host, port):
        # type: (str, int) -> Future[Any]
        resolver = netutil.Resolver()
        has_capacity = len(self._running) < MAX_IN_EXECUTOR or ioloop.IOLoop.current() in unlimited_loops
        if has_capacity or not _is_default(resolver):
            return gen.convert_yielded(resolver.resolve(host, port, socket.AF_UNSPEC))
        executor = ThreadPoolExecutor(1)
        try:
            return gen.convert_yielded(netutil.ExecutorResolver(executor).resolve(host, port, socket.AF_UNSPEC))
        finally:
            # Its thread ends with the lookup.
            executor.shutdown(wait=False)


def _is_default(resolver):
    # type: (netutil.Resolver) -> bool
    """Whether it only calls socket.getaddrinfo in the default executor, so that any thread gets the same result."""
    if type(resolver).__name__ == "DefaultLoopResolver":
        # uvloop and some applications replace this method.
        getaddrinfo = ioloop.IOLoop.current().asyncio_loop.getaddrinfo  # type: ignore[attr-defined]
        return getattr(getaddrinfo, "__globals__", {}).get("__name__") == "asyncio.base_events"
    return type(resolver).__name__ == "DefaultExecutorResolver"
