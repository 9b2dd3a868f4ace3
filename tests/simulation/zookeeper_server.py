"""A ZooKeeper server in memory: znodes, watches, sessions and connections. It serves kazoo's request objects.

test_zookeeper_contract_py3.py confirms its rules on a real server.
"""

import collections
import dataclasses
import itertools
import math
import posixpath

from kazoo import exceptions
from kazoo.protocol import serialization as requests
from kazoo.protocol.states import EventType, ZnodeStat

# Sessions expire at multiples of this.
TICK_SECONDS = 0.25
EPHEMERAL = 1
ANY_VERSION = -1

# The kinds of watch that each event triggers
DATA = "data"
CHILDREN = "children"
TRIGGERED = {
    EventType.CREATED: (DATA,),
    EventType.CHANGED: (DATA,),
    EventType.DELETED: (DATA, CHILDREN),
    EventType.CHILD: (CHILDREN,),
}

# `session` is the owner of an ephemeral znode, and otherwise None.
Znode = collections.namedtuple("Znode", "data version session")


@dataclasses.dataclass(eq=False)
class Session:
    id: int
    timeout: float
    process: object
    connection: object = None
    timer: object = None
    has_expired: bool = False


class ZooKeeperServer:
    """Each of ``on_change`` is called with the EventType, the path and the Znode. ``on_expiry`` get the Session.

    A connection needs ``notify(event_type, path)`` and ``hang_up()``.
    """

    def __init__(self, network):
        self.is_up = True
        self.on_change = []
        self.on_expiry = []
        self._network = network
        self._znodes = {"/": Znode(b"", 0, None)}
        self._sessions = {}
        self._session_ids = itertools.count(1)
        # {connection: the (kind, path) that it watches}
        self._watches = {}

    # Sessions

    def connect(self, connection, session_id, timeout, process):
        """Return the Session, which is new if `session_id` is None. Return None if it has expired."""
        if session_id is None:
            session_id = next(self._session_ids)
            self._sessions[session_id] = Session(session_id, timeout, process)
        session = self._sessions.get(session_id)
        if session is not None:
            self._disconnect(session)
            session.connection = connection
            self._watches[connection] = set()
            self._renew(session)
        return session

    def stop(self):
        self.is_up = False
        for session in self._sessions.values():
            session.timer.cancel()
            self._disconnect(session)

    def start(self):
        """Restart with the same data. Every session gets its whole timeout again."""
        self.is_up = True
        for session in self._sessions.values():
            self._renew(session)

    def _renew(self, session):
        if session.timer is not None:
            session.timer.cancel()
        ticks = math.floor((self._network.loop.time() + session.timeout) / TICK_SECONDS) + 1
        session.timer = self._network.call_at(ticks * TICK_SECONDS, self._expire, session)

    def _disconnect(self, session):
        if session.connection is not None:
            del self._watches[session.connection]
            session.connection.hang_up()
            session.connection = None

    def _expire(self, session):
        session.has_expired = True
        for callback in self.on_expiry:
            callback(session)
        self._end(session)
        self._disconnect(session)

    def _end(self, session):
        session.timer.cancel()
        del self._sessions[session.id]
        self._write(session, [requests.Delete(path, ANY_VERSION) for path in self._owned_by(session)])

    def owns_below(self, process, prefix):
        sessions = [each for each in self._sessions.values() if each.process is process]
        return any(path.startswith(prefix) for session in sessions for path in self._owned_by(session))

    def _owned_by(self, session):
        return [path for path, znode in self._znodes.items() if znode.session is session]

    # Requests

    def is_serving(self, connection):
        return connection in self._watches

    def handle(self, session, request):
        """Return the result, or the KazooException that is the response."""
        self._renew(session)
        try:
            if isinstance(request, requests.Transaction):
                return self._write(session, request.operations)
            if isinstance(request, (requests.Exists, requests.GetData, requests.GetChildren)):
                return self._read(session, request)
            if isinstance(request, requests.Close):
                self._end(session)
                del self._watches[session.connection]
                return None
            return None if isinstance(request, requests.Ping) else self._write(session, [request])[0]
        except exceptions.ZookeeperError as error:
            return error

    def _read(self, session, request):
        znode = self._znodes.get(request.path)
        if znode is None and not isinstance(request, requests.Exists):
            raise exceptions.NoNodeError()
        if request.watcher:
            self._watches[session.connection].add((watch_kind(request), request.path))
        if isinstance(request, requests.GetChildren):
            return _children(self._znodes, request.path)
        return (znode.data, _stat(znode)) if isinstance(request, requests.GetData) else znode and _stat(znode)

    def _write(self, session, operations):
        """Apply all operations or none, and return a result or an error for each."""
        znodes = dict(self._znodes)
        changes = []
        results = []
        for operation in operations:
            try:
                results.append(_apply(znodes, changes, session, operation))
            except exceptions.ZookeeperError as error:
                skipped = [exceptions.RuntimeInconsistency()] * (len(operations) - len(results) - 1)
                return [exceptions.RolledBackError()] * len(results) + [error] + skipped
        self._znodes = znodes
        for event_type, path, znode in changes:
            for callback in self.on_change:
                callback(event_type, path, znode)
            self._trigger(event_type, path)
            if event_type != EventType.CHANGED:
                self._trigger(EventType.CHILD, posixpath.dirname(path))
        return results

    def _trigger(self, event_type, path):
        triggered = {(kind, path) for kind in TRIGGERED[event_type]}
        for connection, watches in self._watches.items():
            if watches & triggered:
                watches -= triggered
                connection.notify(event_type, path)


def watch_kind(request):
    return CHILDREN if isinstance(request, requests.GetChildren) else DATA


def _apply(znodes, changes, session, operation):
    path = operation.path
    znode = znodes.get(path)
    if isinstance(operation, requests.Create):
        if znode is not None:
            raise exceptions.NodeExistsError()
        if posixpath.dirname(path) not in znodes:
            raise exceptions.NoNodeError()
        znodes[path] = Znode(operation.data, 0, session if operation.flags & EPHEMERAL else None)
        changes.append((EventType.CREATED, path, znodes[path]))
        return path
    if znode is None:
        raise exceptions.NoNodeError()
    if operation.version not in (ANY_VERSION, znode.version):
        raise exceptions.BadVersionError()
    if isinstance(operation, requests.SetData):
        znodes[path] = znode._replace(data=operation.data, version=znode.version + 1)
        changes.append((EventType.CHANGED, path, znodes[path]))
        return _stat(znodes[path])
    if isinstance(operation, requests.Delete):
        if _children(znodes, path):
            raise exceptions.NotEmptyError()
        changes.append((EventType.DELETED, path, znodes.pop(path)))
    return True


def _children(znodes, path):
    return [posixpath.basename(each) for each in znodes if each != "/" and posixpath.dirname(each) == path]


def _stat(znode):
    """Only the fields that kiel reads have values."""
    empty = ZnodeStat._make([None] * len(ZnodeStat._fields))
    return empty._replace(version=znode.version, ephemeralOwner=znode.session.id if znode.session else 0)
