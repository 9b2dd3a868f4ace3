"""Znodes, and the rules of the operations that change them. A tree is a dict of {path: Znode}."""

import collections
import posixpath
from typing import Any

from kazoo import exceptions
from kazoo.protocol import serialization as requests
from kazoo.protocol.states import EventType, ZnodeStat

lazy from kiel.testing.zookeeper.state import Session

PERSISTENT = 0
EPHEMERAL = 1
ANY_VERSION = -1

# `session` is the owner of an ephemeral znode, and otherwise None. The other names are those of ZooKeeper's Stat.
Znode = collections.namedtuple("Znode", "data session czxid mzxid pzxid version cversion child_count")
ROOT = Znode(b"", None, 0, 0, 0, 0, 0, 0)


def children(tree: dict[str, Znode], path: str) -> list[str]:
    prefix = path.rstrip("/") + "/"
    descendants = [each[len(prefix) :] for each in tree if each.startswith(prefix)]
    return [name for name in descendants if name and "/" not in name]


def stat(znode: Znode) -> ZnodeStat:
    return ZnodeStat(
        czxid=znode.czxid,
        mzxid=znode.mzxid,
        ctime=0,
        mtime=0,
        version=znode.version,
        cversion=znode.cversion,
        aversion=0,
        ephemeralOwner=znode.session.id if znode.session else 0,
        dataLength=len(znode.data or b""),
        numChildren=znode.child_count,
        pzxid=znode.pzxid,
    )


class Transaction:
    """Applies a session's operations to a copy of a tree. ``changes`` lists each (EventType, path, Znode)."""

    def __init__(self, tree: dict[str, Znode], session: Session, zxid: int) -> None:
        self.tree = dict(tree)
        self.changes: list[tuple[str, str, Znode]] = []
        self._session = session
        self._zxid = zxid

    def apply(self, operation: Any) -> Any:
        """Return the result of a Create, SetData, Delete or CheckVersion, or raise its ZookeeperError."""
        if isinstance(operation, requests.Create):
            return self._create(operation)
        path = operation.path
        znode = self._require(path)
        if operation.version not in (ANY_VERSION, znode.version):
            raise exceptions.BadVersionError()
        if isinstance(operation, requests.SetData):
            self.tree[path] = znode._replace(data=operation.data, version=znode.version + 1, mzxid=self._zxid)
            self.changes.append((EventType.CHANGED, path, self.tree[path]))
            return stat(self.tree[path])
        if isinstance(operation, requests.Delete):
            self._delete(path)
        return True

    def _require(self, path: str) -> Znode:
        if path not in self.tree:
            raise exceptions.NoNodeError()
        return self.tree[path]

    def _create(self, operation: requests.Create) -> str:
        path = operation.path
        if operation.flags not in (PERSISTENT, EPHEMERAL):
            raise exceptions.UnimplementedError()
        if path in self.tree:
            raise exceptions.NodeExistsError()
        if self._require(posixpath.dirname(path)).session is not None:
            raise exceptions.NoChildrenForEphemeralsError()
        owner = self._session if operation.flags == EPHEMERAL else None
        self.tree[path] = Znode(operation.data, owner, self._zxid, self._zxid, self._zxid, 0, 0, 0)
        self.changes.append((EventType.CREATED, path, self.tree[path]))
        self._update_parent(path, 1)
        return path

    def _delete(self, path: str) -> None:
        if path == "/":
            raise exceptions.BadArgumentsError()
        if self.tree[path].child_count:
            raise exceptions.NotEmptyError()
        self.changes.append((EventType.DELETED, path, self.tree.pop(path)))
        self._update_parent(path, -1)

    def _update_parent(self, path: str, added_children: int) -> None:
        parent_path = posixpath.dirname(path)
        parent = self.tree[parent_path]
        self.tree[parent_path] = parent._replace(
            child_count=parent.child_count + added_children, cversion=parent.cversion + 1, pzxid=self._zxid
        )
