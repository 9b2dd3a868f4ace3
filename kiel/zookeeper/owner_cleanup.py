"""Deletes the persistent ``owners/TOPIC`` znodes of the topics that have left a group's partition list."""

from collections.abc import Collection
from typing import Any

from kazoo.exceptions import KazooException, NoAuthError, NoNodeError, NotEmptyError
from tornado import gen

from kiel.runtime import escaping
lazy from kiel.zookeeper.link import Link

log = escaping.logger(__name__)

# The number of znodes in one transaction
BATCH_SIZE = 100


class OwnerCleanup:
    """The group's leader runs this. `path` is the ``owners`` znode.

    It cannot affect ownership: ZooKeeper deletes no znode that has children, and a claim recreates a missing parent.
    """

    def __init__(self, link: Link, path: str) -> None:
        self._link = link
        self._path = path
        self._cleaned_for: Collection[str] | None = None

    @gen.coroutine
    def run(self, listed_topics: Collection[str]) -> Any:
        """Delete the empty znodes of all other topics. This sends no request if nothing has changed or remains."""
        if listed_topics is self._cleaned_for:
            return
        # The watch event may overtake the response.
        self._cleaned_for = listed_topics
        try:
            topics = yield self._topics()
            paths = ["%s/%s" % (self._path, topic) for topic in sorted(topics) if topic not in listed_topics]
            for start in range(0, len(paths), BATCH_SIZE):
                yield self._delete_empty(paths[start : start + BATCH_SIZE])
        except NoAuthError:
            log.info("ZooKeeper denies access to %s, so the znodes of deleted topics remain there", self._path)
        except NoNodeError, NotEmptyError:
            # Another member has changed a znode since it was read.
            self._run_again()
        except KazooException:
            self._run_again()
            raise

    def _run_again(self) -> None:
        self._cleaned_for = None

    @gen.coroutine
    def _topics(self) -> Any:
        try:
            topics = yield self._link.call("get_children", self._path, watch=self._run_again)
        except NoNodeError:
            topics = []
        return topics

    @gen.coroutine
    def _delete_empty(self, paths: list[str]) -> Any:
        stats = yield gen.multi([self._link.call("exists", path) for path in paths], quiet_exceptions=KazooException)
        empty = [path for path, stat in zip(paths, stats) if stat is not None and not stat.numChildren]
        if len(empty) < len(paths):
            self._run_again()
        if empty:
            yield self._link.transact([("delete", (path,)) for path in empty])
