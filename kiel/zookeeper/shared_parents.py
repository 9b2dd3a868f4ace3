"""Creates the znodes above a group's own, which all groups share: the chroot, /kiel and /kiel/groups."""

from collections.abc import Iterable
from typing import Any

from kazoo.exceptions import NoAuthError, NodeExistsError, NoNodeError
from kazoo.security import make_acl
from tornado import gen

lazy from kiel.zookeeper.link import Link

# Anyone may list the groups and add one, but may not delete a group or change an ACL.
OTHER_GROUPS = make_acl("world", "anyone", read=True, create=True)


@gen.coroutine
def create(link: Link, groups_path: str, default_acl: Iterable[Any] | None) -> Any:
    """Call this before kazoo creates a path, because it would give the parents `default_acl` and lock out others.

    An existing znode keeps its ACL.
    """
    if not default_acl:
        return
    path = ""
    for name in groups_path.strip("/").split("/"):
        path += "/" + name
        try:
            yield link.call("create", path, b"", acl=list(default_acl) + [OTHER_GROUPS])
        except NodeExistsError, NoAuthError, NoNodeError:
            # ZooKeeper checks the parent's ACL first, so the znode may exist. If not, the caller's next request fails.
            continue
