"""Size checks for znodes that grow with the cluster. ZooKeeper silently disconnects on an oversized request."""

from typing import Any

from kazoo.exceptions import ConnectionClosedError, ConnectionLoss
from tornado import gen

from kiel.exc import ZooKeeperError
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.zookeeper.link import Link

log = escaping.logger(__name__)

# ZooKeeper's default request size limit (jute.maxbuffer), and an upper bound on the overhead beyond data and path.
MOST_BYTES = 0xFFFFF
FRAME_BYTES = 100

# Warn above this fraction of the limit.
WARNING_FRACTION = 0.75

# The delay before retrying an oversized write. Each attempt drops the connection.
RETRY_SECONDS = 60.0


class SizeLimitedWriter:
    """Writes one znode through the Link `link`. `what` describes its contents for error messages."""

    def __init__(self, link: Link, path: str, what: str) -> None:
        self._link = link
        self._path = path
        self._what = what
        self._refused_size: int | None = None
        self._retry_at: float = 0.0
        self._log_once = LogOnce(log)

    @gen.coroutine
    def write(self, method: str, data: bytes, *arguments: Any, **options: Any) -> Any:
        """Return the result of kazoo's `method` ("create" or "set"). Raise ZooKeeperError for oversized data."""
        size = len(data) + len(self._path) + FRAME_BYTES
        if self._refused_size is not None and size >= self._refused_size and clock.now() < self._retry_at:
            raise self._too_large(size)
        if size > WARNING_FRACTION * MOST_BYTES:
            self._log_once.warning("%s; attempting the write anyway", self._too_large(size))
        try:
            result = yield self._link.call(method, self._path, data, *arguments, **options)
        except ConnectionClosedError, ConnectionLoss:
            if size <= MOST_BYTES:
                raise
            self._refused_size = size
            self._retry_at = clock.now() + RETRY_SECONDS
            raise self._too_large(size)
        return result

    def _too_large(self, size: int) -> ZooKeeperError:
        text = (
            "ZooKeeper node %s: %s take %d bytes; the limit is %d. Pass `topics` with only the topics that the group "
            "reads, or raise jute.maxbuffer on the servers"
        )
        return ZooKeeperError(text % (self._path, self._what, size, MOST_BYTES))
