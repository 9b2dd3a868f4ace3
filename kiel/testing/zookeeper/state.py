"""A ZooKeeper server without sockets or a clock: sessions, watches and requests, which are kazoo's request objects.

EmbeddedZooKeeper and kiel's fault simulation both run it. tests/simulation/test_zookeeper_contract.py confirms its
rules on a real server.
"""

import functools
import itertools
import posixpath
from collections.abc import Callable
from typing import Any

from kazoo import exceptions
from kazoo.protocol import serialization as requests
from kazoo.protocol.states import EventType
from kazoo.security import OPEN_ACL_UNSAFE

from kiel.testing.zookeeper import znodes
lazy from kiel.testing.server import BrokerTimers
lazy from kiel.testing.zookeeper.server import ClientConnection

# The kinds of watch that each event triggers
DATA = "data"
CHILDREN = "children"
TRIGGERED = {
    EventType.CREATED: (DATA,),
    EventType.CHANGED: (DATA,),
    EventType.DELETED: (DATA, CHILDREN),
    EventType.CHILD: (CHILDREN,),
}


def watch_kind(request: Any) -> str:
    return CHILDREN if isinstance(request, requests.GetChildren) else DATA


class Session:
    """`timeout` is in seconds."""

    def __init__(self, session_id: int, timeout: float) -> None:
        self.id = session_id
        self.timeout = timeout
        self.connection: ClientConnection | None = None
        self.has_expired = False


class ZooKeeperState:
    """Each of ``on_change`` is called with the EventType, the path and the Znode. ``on_expiry`` get the Session.

    A connection needs only ``notify(event_type, path)`` and ``hang_up()``, and `timers` ``start()`` and ``cancel()``.
    """

    def __init__(self, timers: BrokerTimers) -> None:
        self.is_up = True
        self.zxid = 0
        self.sessions: dict[int, Session] = {}
        self.on_change: list[Callable[[str, str, znodes.Znode], None]] = []
        self.on_expiry: list[Callable[[Session], None]] = []
        self._timers = timers
        self._tree = {"/": znodes.ROOT}
        self._session_ids = itertools.count(1)
        # {connection: the (kind, path) that it watches}
        self._watches: dict[ClientConnection, set[tuple[str, str]]] = {}

    # Sessions

    def connect(self, connection: ClientConnection, session_id: int | None, timeout: float) -> Session | None:
        """Return the Session, which is new if `session_id` is None. Return None if it has expired."""
        if session_id is None:
            session_id = next(self._session_ids)
            self.sessions[session_id] = Session(session_id, timeout)
        session = self.sessions.get(session_id)
        if session is not None:
            self._disconnect(session)
            session.connection = connection
            self._watches[connection] = set()
            self._renew(session)
        return session

    def stop(self) -> None:
        self.is_up = False
        for session in self.sessions.values():
            self._timers.cancel(session)
            self._disconnect(session)

    def start(self) -> None:
        """Restart with the same data. Every session gets its whole timeout again."""
        self.is_up = True
        for session in self.sessions.values():
            self._renew(session)

    def expire(self, session: Session) -> None:
        session.has_expired = True
        for callback in self.on_expiry:
            callback(session)
        self._end(session)
        self._disconnect(session)

    def ephemeral_paths(self, session: Session) -> list[str]:
        return [path for path, znode in self._tree.items() if znode.session is session]

    def _renew(self, session: Session) -> None:
        self._timers.start(session, int(round(session.timeout * 1000)), functools.partial(self.expire, session))

    def _disconnect(self, session: Session) -> None:
        if session.connection is not None:
            del self._watches[session.connection]
            session.connection.hang_up()
            session.connection = None

    def _end(self, session: Session) -> None:
        self._timers.cancel(session)
        del self.sessions[session.id]
        self._write(session, [requests.Delete(path, znodes.ANY_VERSION) for path in self.ephemeral_paths(session)])

    # Requests

    def is_serving(self, connection: ClientConnection) -> bool:
        return connection in self._watches

    def handle(self, session: Session, request: Any) -> Any:
        """Return the result, or the ZookeeperError that is the response. The session must have a connection."""
        assert session.connection is not None
        self._renew(session)
        if isinstance(request, (requests.Exists, requests.GetData, requests.GetChildren)):
            return self._read(session.connection, request)
        if isinstance(request, requests.GetACL):
            # No ACL is enforced.
            znode = self._tree.get(request.path)
            return exceptions.NoNodeError() if znode is None else (OPEN_ACL_UNSAFE, znodes.stat(znode))
        if isinstance(request, (requests.Create, requests.SetData, requests.Delete)):
            return self._write(session, [request])[0]
        if isinstance(request, requests.Transaction):
            return self._write(session, request.operations)
        if isinstance(request, requests.Close):
            self._end(session)
            del self._watches[session.connection]
            return None
        if isinstance(request, (requests.Ping, requests.Auth)):
            return None
        return exceptions.UnimplementedError()

    def _read(self, connection: ClientConnection, request: Any) -> Any:
        znode = self._tree.get(request.path)
        if znode is None and not isinstance(request, requests.Exists):
            return exceptions.NoNodeError()
        if request.watcher:
            self._watches[connection].add((watch_kind(request), request.path))
        if znode is None:
            return None
        if isinstance(request, requests.GetChildren):
            return znodes.children(self._tree, request.path)
        if isinstance(request, requests.GetData):
            return znode.data, znodes.stat(znode)
        return znodes.stat(znode)

    def _write(self, session: Session, operations: list[Any]) -> list[Any]:
        """Apply all operations or none, and return a result or an error for each."""
        self.zxid += 1
        transaction = znodes.Transaction(self._tree, session, self.zxid)
        results = []
        for operation in operations:
            try:
                results.append(transaction.apply(operation))
            except exceptions.ZookeeperError as error:
                skipped = [exceptions.RuntimeInconsistency()] * (len(operations) - len(results) - 1)
                return [exceptions.RolledBackError()] * len(results) + [error] + skipped
        self._tree = transaction.tree
        for event_type, path, znode in transaction.changes:
            for callback in self.on_change:
                callback(event_type, path, znode)
            self._trigger(event_type, path)
            if event_type != EventType.CHANGED:
                self._trigger(EventType.CHILD, posixpath.dirname(path))
        return results

    def _trigger(self, event_type: str, path: str) -> None:
        triggered = {(kind, path) for kind in TRIGGERED[event_type]}
        for connection, watches in self._watches.items():
            if watches & triggered:
                watches -= triggered
                connection.notify(event_type, path)
