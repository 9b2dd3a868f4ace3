"""Resolves host names without accumulating lookups in the event loop's default executor.

A lookup cannot be interrupted, so during a DNS outage it keeps its thread after its caller has timed out. All clients
on an event loop therefore share the pending lookup of an address. The number of addresses is not limited, because a
queue would let one cluster's names block another's.
"""

import collections
import socket
import weakref

from tornado import gen, ioloop, netutil
from tornado.concurrent import Future

from kiel import clock, futures

if False:  # Python 2.7 has no typing module.
    from typing import Any, List, MutableMapping, Tuple  # noqa: F401

    Address = Tuple[str, int]

# A new lookup may succeed while an old one hangs, so an event loop repeats a few that are at least this old.
MAX_REPEATS = 2
REPEAT_SECONDS = 1.0

_Lookup = collections.namedtuple("_Lookup", ("address", "started_at", "result"))

# Only the callbacks of running lookups keep an entry, and thus its event loop, alive.
_by_loop = weakref.WeakValueDictionary()  # type: MutableMapping[ioloop.IOLoop, _PendingLookups]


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
        if pending and not self._may_repeat(pending[-1]):
            return pending[-1]
        try:
            result = gen.convert_yielded(netutil.Resolver().resolve(address[0], address[1], socket.AF_UNSPEC))
        except Exception as error:  # The callers raise it.
            result = Future()
            result.set_exception(error)
        lookup = _Lookup(address, clock.now(), result)
        self._running.append(lookup)
        result.add_done_callback(lambda _: self._running.remove(lookup))
        return lookup

    def _may_repeat(self, lookup):
        # type: (_Lookup) -> bool
        repeats = len(self._running) - len({each.address for each in self._running})
        return repeats < MAX_REPEATS and clock.now() >= lookup.started_at + REPEAT_SECONDS
