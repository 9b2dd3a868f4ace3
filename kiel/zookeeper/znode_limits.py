"""Nodes that grow with the cluster: ZooKeeper hangs up on whoever sends it more than it takes, and doesn't say why."""
import logging

from kazoo.exceptions import ConnectionClosedError, ConnectionLoss
from tornado import gen

from kiel import clock
from kiel.exc import ZooKeeperError

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Optional  # noqa: F401

log = logging.getLogger(__name__)

# ZooKeeper's jute.maxbuffer where nobody has set it: how many bytes a request may have. What isn't the data or the path
# takes less than these.
MOST_BYTES, FRAME_BYTES = 0xFFFFF, 100

# From this part of it on the log tells of it.
NEARLY = 0.75

# What was too large is tried again after so many seconds. Each time costs the connection.
AGAIN_SECONDS = 60.0


class Writer(object):
    """Writes one node. :param link: the Link; :param what: what is in the node, in a few words"""

    def __init__(self, link, path, what):
        # type: (Any, str, str) -> None
        self._link, self._path, self._what = link, path, what
        self._refused_size, self._again_at = None, 0.0  # type: Optional[int], float
        self._has_warned = False

    @gen.coroutine
    def write(self, method, data, *arguments, **options):
        # type: (str, bytes, Any, Any) -> Any
        """What kazoo's `method` ("create" or "set") gives; ZooKeeperError for more than ZooKeeper takes."""
        size = len(data) + len(self._path) + FRAME_BYTES
        if self._refused_size is not None and size >= self._refused_size and clock.now() < self._again_at:
            raise self._too_large(size)
        if size > NEARLY * MOST_BYTES and not self._has_warned:
            self._has_warned = True
            log.warning("%s; %s", self._too_large(size), "attempting the write anyway")
        try:
            result = yield self._link.call(method, self._path, data, *arguments, **options)
        except (ConnectionClosedError, ConnectionLoss):
            if size <= MOST_BYTES:
                raise
            self._refused_size, self._again_at = size, clock.now() + AGAIN_SECONDS
            raise self._too_large(size)
        raise gen.Return(result)

    def _too_large(self, size):
        # type: (int) -> ZooKeeperError
        text = "ZooKeeper node %s: %s take %d bytes; the limit is %d unless you raise jute.maxbuffer on the servers"
        return ZooKeeperError(text % (self._path, self._what, size, MOST_BYTES))
