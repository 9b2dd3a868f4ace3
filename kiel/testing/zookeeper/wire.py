"""The server's side of ZooKeeper's wire protocol. Messages exclude their length prefix."""

import collections
import struct
from collections.abc import Callable
from typing import Any

from kazoo import exceptions
from kazoo.protocol import serialization as requests
from kazoo.protocol.states import EventType

from kiel.exc import ProtocolError

EVENT_CODES = {EventType.CREATED: 1, EventType.DELETED: 2, EventType.CHANGED: 3, EventType.CHILD: 4}
EVENT_XID = -1
SYNC_CONNECTED = 3
# In a transaction's response, the opcode of an operation that failed or was rolled back
ERROR_OPCODE = -1

# xid, zxid, error code
_REPLY_HEADER = struct.Struct(">iqi")
# opcode, whether it ends the transaction, error code
_OPERATION_HEADER = struct.Struct(">i?i")
_STAT = struct.Struct(">qqqqiiiqiiq")

# A request that kiel never sends. Like kazoo's requests, it has its opcode in `type`.
Unsupported = collections.namedtuple("Unsupported", "type")


class _Reader:
    """Reads a request's fields in order, and raises ProtocolError for an invalid one."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def take(self, size: int) -> bytes:
        start = self._position
        self._position += size
        if self._position > len(self._data):
            raise ProtocolError("the request is incomplete")
        return self._data[start : self._position]

    def integer(self) -> int:
        return struct.unpack(">i", self.take(4))[0]

    def long(self) -> int:
        return struct.unpack(">q", self.take(8))[0]

    def flag(self) -> bool:
        return self.take(1) != b"\0"

    def buffer(self) -> bytes | None:
        size = self.integer()
        return self.take(size) if size >= 0 else None

    def string(self) -> str:
        return (self.buffer() or b"").decode("utf-8", "replace")

    def acls(self) -> list[tuple[int, str, str]]:
        count = self.integer()
        acls: list[tuple[int, str, str]] = []
        while len(acls) < count:
            acls.append((self.integer(), self.string(), self.string()))
        return acls

    def operations(self) -> list[Any]:
        operations: list[Any] = []
        while True:
            opcode, is_end, _ = _OPERATION_HEADER.unpack(self.take(_OPERATION_HEADER.size))
            if is_end:
                return operations
            if opcode not in _TRANSACTION_OPCODES:
                raise ProtocolError("opcode %d is not supported in a transaction" % opcode)
            operations.append(self.request(_CLASSES[opcode]))

    def request(self, request_class: Any) -> Any:
        return request_class(*[read(self) for read in _FIELDS[request_class]])


_FIELDS: dict[Any, tuple[Callable[[_Reader], Any], ...]] = {
    requests.Connect: (_Reader.integer, _Reader.long, _Reader.integer, _Reader.long, _Reader.buffer, _Reader.flag),
    requests.Auth: (_Reader.integer, _Reader.string, _Reader.buffer),
    requests.Ping: (),
    requests.Close: (),
    requests.Exists: (_Reader.string, _Reader.flag),
    requests.GetData: (_Reader.string, _Reader.flag),
    requests.GetChildren: (_Reader.string, _Reader.flag),
    requests.GetACL: (_Reader.string,),
    requests.Create: (_Reader.string, _Reader.buffer, _Reader.acls, _Reader.integer),
    requests.SetData: (_Reader.string, _Reader.buffer, _Reader.integer),
    requests.Delete: (_Reader.string, _Reader.integer),
    requests.CheckVersion: (_Reader.string, _Reader.integer),
    requests.Transaction: (_Reader.operations,),
}
_CLASSES = {request_class.type: request_class for request_class in _FIELDS}
_TRANSACTION_OPCODES = {requests.Create.type, requests.SetData.type, requests.Delete.type, requests.CheckVersion.type}


def decode_connect(data: bytes) -> requests.Connect:
    return _Reader(data).request(requests.Connect)


def decode_request(data: bytes) -> tuple[int, Any]:
    """Return the xid and the request."""
    reader = _Reader(data)
    xid = reader.integer()
    opcode = reader.integer()
    if opcode not in _CLASSES:
        return xid, Unsupported(opcode)
    return xid, reader.request(_CLASSES[opcode])


def encode_connected(session_id: int, timeout_ms: int, password: bytes) -> bytes:
    """A timeout of 0 tells the client that its session has expired."""
    return struct.pack(">iiq", 0, timeout_ms, session_id) + encode_buffer(password) + b"\0"


def encode_event(event_type: str, path: str) -> bytes:
    event = struct.pack(">ii", EVENT_CODES[event_type], SYNC_CONNECTED) + _encode_string(path)
    return _REPLY_HEADER.pack(EVENT_XID, -1, 0) + event


def encode_response(xid: int, zxid: int, request: Any, result: Any) -> bytes:
    """`result` is what ``ZooKeeperState.handle()`` returned."""
    if isinstance(request, requests.Exists) and result is None:
        result = exceptions.NoNodeError()
    if isinstance(result, exceptions.ZookeeperError):
        return _REPLY_HEADER.pack(xid, zxid, result.code)
    return _REPLY_HEADER.pack(xid, zxid, 0) + _encode_result(request, result)


def _encode_result(request: Any, result: Any) -> bytes:
    if isinstance(request, requests.Create):
        return _encode_string(result)
    if isinstance(request, (requests.Exists, requests.SetData)):
        return _STAT.pack(*result)
    if isinstance(request, requests.GetData):
        data, stat = result
        return encode_buffer(data) + _STAT.pack(*stat)
    if isinstance(request, requests.GetACL):
        acls, stat = result
        entries = [struct.pack(">i", perms) + b"".join(map(_encode_string, identity)) for perms, identity in acls]
        return struct.pack(">i", len(acls)) + b"".join(entries) + _STAT.pack(*stat)
    if isinstance(request, requests.GetChildren):
        return struct.pack(">i", len(result)) + b"".join(map(_encode_string, result))
    if isinstance(request, requests.Transaction):
        return b"".join(map(_encode_operation, request.operations, result)) + _OPERATION_HEADER.pack(-1, True, -1)
    return b""


def _encode_operation(operation: Any, result: Any) -> bytes:
    if isinstance(result, exceptions.ZookeeperError):
        return _OPERATION_HEADER.pack(ERROR_OPCODE, False, result.code) + struct.pack(">i", result.code)
    return _OPERATION_HEADER.pack(operation.type, False, 0) + _encode_result(operation, result)


def encode_buffer(data: bytes | None) -> bytes:
    if data is None:
        return struct.pack(">i", -1)
    return struct.pack(">i", len(data)) + data


def _encode_string(text: str) -> bytes:
    return encode_buffer(text.encode("utf-8"))
