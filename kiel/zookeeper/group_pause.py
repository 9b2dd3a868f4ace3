"""The pause of a ZooKeeper group, as its members see it.

1. ``kiel groups pause`` creates the group's persistent ``paused`` znode, and ``resume`` deletes it.
2. A member looks for that znode after it has joined, and watches it. While it exists, the member is assigned nothing.
3. The member waits for the application's running work, commits, and releases its partitions. Meanwhile, its own znode
   has ``pausing``, which describes what it is waiting for.
4. The member then confirms the pause: its own znode gets ``paused``, the zxid that created the ``paused`` znode.
5. The pause is complete when every member has confirmed it, and no owner znode is left. kiel 0.21 confirms at step 2.

Paused members recommit the group's offsets, and Kafka keeps whichever commit arrives last. A recommit and a reset
therefore hold a PauseLock.
"""

import uuid
from collections.abc import Callable
from typing import Any

from kazoo.exceptions import NodeExistsError, NoNodeError
from tornado import gen

from kiel.runtime import escaping, futures
lazy from kiel.zookeeper.link import Link

log = escaping.logger(__name__)

# The znode's name under the group's own, and the field in a member's znode
PAUSED = "paused"

# The field in the znode of a member that has yet to confirm the pause, and its value once the application is idle
PAUSING = "pausing"
RELEASING = "its last commit and the release of its partitions"


class GroupPause:
    """``id`` identifies the pause that the last ``refresh`` found, and is None without one.

    ``consumers`` has a function for each consumer that follows this allocator. It describes what the consumer must
    finish before the pause is confirmed, or returns None.

    :param root: the group's znode
    :param on_change: called when the pause may have begun or ended
    """

    def __init__(self, link: Link, root: str, group: str, on_change: Callable[[], None]) -> None:
        self.path = "%s/%s" % (root, PAUSED)
        self.id: int | None = None
        self.consumers: list[Callable[[], str | None]] = []
        self._reported: dict[str, Any] = {}
        self._link = link
        self._group = group
        self._on_change = on_change

    @property
    def is_pending(self) -> bool:
        """Whether the last ``report`` has named something that the member is waiting for."""
        return PAUSING in self._reported

    @property
    def has_news(self) -> bool:
        return self._fields() != self._reported

    def report(self) -> dict[str, Any]:
        """Return the fields for the member's znode."""
        self._reported = self._fields()
        return self._reported

    def _fields(self) -> dict[str, Any]:
        if self.id is None:
            return {}
        # Without partitions, no new work can begin.
        if self._reported.get(PAUSED) != self.id:
            for describe in self.consumers:
                if awaited := describe():
                    return {PAUSING: awaited}
        return {PAUSED: self.id}

    @gen.coroutine
    def refresh(self) -> Any:
        """Read and watch the znode. Return whether ``id`` has changed."""
        stat = yield self._link.call("exists", self.path, watch=self._on_change)
        previous = self.id
        self.id = None if stat is None else stat.czxid
        if previous is None and self.id is not None:
            text = "group %s is paused; this member releases its partitions, and waits for `kiel groups resume %s`"
            log.warning(text, self._group, self._group)
        elif previous is not None and self.id is None:
            log.info("group %s was resumed", self._group)
        return self.id != previous


class PauseLock:
    """The right to commit for a paused group. Its holder has the only child of the ``paused`` znode.

    ZooKeeper deletes no znode that has children, so the pause also outlasts the holder's commits. Each contender has an
    ephemeral znode of its own, and never deletes another's.

    :param call: sends a ZooKeeper request, like ``Link.call``
    :param path: the ``paused`` znode
    """

    def __init__(self, call: Callable[..., Any], path: str, holder: str) -> None:
        self._call = call
        self._parent = path
        self._name = "%s-%s" % (holder, uuid.uuid4().hex)
        self._path = "%s/%s" % (path, self._name)

    @futures.public_coroutine
    def attempt(self) -> Any:
        """Return the other contenders' names; with none, the lock is held. Raise NoNodeError if the pause has ended.

        Call ``release`` afterwards, whatever the outcome.
        """
        try:
            yield self._call("create", self._path, ephemeral=True)
        except NodeExistsError:
            log.debug("%s remains from an earlier attempt", self._path)
        names = yield self._call("get_children", self._parent)
        return sorted(set(names) - {self._name})

    @futures.public_coroutine
    def release(self) -> Any:
        try:
            yield self._call("delete", self._path)
        except NoNodeError:
            # It was never created, or its session has ended.
            return
