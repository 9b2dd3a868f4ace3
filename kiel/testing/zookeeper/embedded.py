"""EmbeddedZooKeeper: runs the in-memory ZooKeeper server in a thread of this process."""

import os
from collections.abc import Callable
from typing import Any

from kiel import settings
from kiel.exc import ConfigurationError, UsageError
from kiel.testing.cluster_loop import LoopThread
from kiel.testing.zookeeper.server import ZooKeeperListener


class EmbeddedZooKeeper:
    """An in-memory ZooKeeper server for tests, on a free port of 127.0.0.1.

    ``hosts`` is a list with its "host:port" address. Pass it as ``zk_hosts``, in this process or in another.

    Use it as a context manager or call ``close()``. Otherwise it runs until the interpreter exits.

    It is a single server with the operations that kiel uses: ``create``, ``delete``, ``exists``, ``get``, ``set``,
    ``get_children``, ``get_acls``, transactions, watches and ephemeral znodes. It differs from ZooKeeper in these ways:

    - Any other request logs a warning and fails with kazoo's ``UnimplementedError``. That includes sequential znodes,
      which kazoo's locks need.
    - It accepts ``auth_data`` and ``default_acl``, but enforces no ACL. There is no TLS or SASL support.
    - It grants any session timeout. Use a short ``zk_session_timeout_ms`` in a test that kills a member.
    - ``expire_session()`` does not wait for the session timeout. Until the member has reconnected and learned of the
      expiry, it can deliver and commit records of partitions that have a new owner.
    - The ``ctime`` and ``mtime`` of a znode are 0.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._is_closed = False
        self._thread = LoopThread()
        try:
            self._listener: ZooKeeperListener = self._call(ZooKeeperListener)
        except BaseException:
            self._thread.stop()
            raise
        self.hosts = [self._listener.address]

    def __enter__(self) -> EmbeddedZooKeeper:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return "<EmbeddedZooKeeper %s%s>" % (self._listener.address, " (closed)" if self._is_closed else "")

    def close(self) -> None:
        """Disconnect all clients, and stop the server and its thread. Safe to call twice."""
        # A forked child has no thread that could run this.
        if self._is_closed or self._pid != os.getpid():
            return
        try:
            self._call(self._listener.close)
        finally:
            self._is_closed = True
            self._thread.stop()

    def expire_session(self, member: str) -> None:
        """Expire a member's session immediately. The member loses its partitions, and rejoins with a new session.

        :param member: the ``name`` of a GroupedConsumer, or the member name given to a PartitionAllocator. If several
            groups have a member of that name, all of those sessions expire
        :raises ConfigurationError: no group has such a member
        :raises UsageError: called after ``close()`` or in a forked child
        """
        self._call(self._expire_session, settings.text("member", member))

    def _expire_session(self, member: str) -> None:
        state = self._listener.state
        sessions = [
            session
            for session in state.sessions.values()
            if any(path.endswith("/members/" + member) for path in state.ephemeral_paths(session))
        ]
        if not sessions:
            raise ConfigurationError(
                "No ZooKeeper group has a member named %r. Pass consumer.name, after connect() has finished." % member
            )
        for session in sessions:
            state.expire(session)

    def _call(self, function: Callable[..., Any], *args: Any) -> Any:
        if self._is_closed:
            raise UsageError("this EmbeddedZooKeeper is closed")
        if self._pid != os.getpid():
            raise UsageError("a forked child can only connect to an EmbeddedZooKeeper; call its methods in the parent")
        return self._thread.submit(function, *args).result()
