"""How messages are declared: a class a message, a line a field.

::

    class HeartbeatRequest(Request):
        api, key, versions, flexible_from = "heartbeat", 12, (0, 4), 4
        kafka = "0.9"
        response = HeartbeatResponse
        parts = (
            Field("group_id", String),
            Field("generation_id", Int32),
            Field("member_id", String),
            Field("group_instance_id", Nullable(String), since=3),
        )

Structs inside messages are classes too: ``Array(MetadataBroker)``. A value that the version can't carry
raises ProtocolError, unless it is the default or the field is ignorable; so do bytes left over after
strict decoding.
"""

import functools
from typing import TYPE_CHECKING

from kiel.exc import ProtocolError
from kiel.protocol.chunked_decoder import compile_steps
from kiel.protocol.compiled_codec import compile_plan
from kiel.protocol.structs import Field, Struct

if TYPE_CHECKING:
    from typing import Any, Optional, Tuple  # noqa: F401

__all__ = ["Field", "Message", "Request", "Response", "Struct"]


class Message(Struct):
    """A struct that is sent by itself, in one of several versions (`versions` is the first and the last).

    `flexible_from` is the first flexible version (KIP-482), None if there is none. `decoded_version` is the
    version that the message was read in, None if it was made here.
    """

    api = None  # type: Optional[str]
    key = None  # type: Optional[int]
    versions = (0, 0)  # type: Tuple[int, int]
    flexible_from = None  # type: Optional[int]
    decoded_version = None  # type: Optional[int]

    @classmethod
    def is_flexible(cls, version):
        first = cls.flexible_from
        return first is not None and version >= first

    def for_version(self, version):
        """What is written at a version: the message, or the same in the form that this version has for it.

        Whoever makes a message doesn't know the version that it will be sent in, and uses the newest form.
        """
        return self

    def pieces(self, version):
        """The message's bytes in a list of pieces, which spares a copy of large records."""
        out = []
        try:
            _plan(type(self), version).write(out, self.for_version(version))
        except ProtocolError as error:
            raise ProtocolError(error.reason, self.api, version) from None
        return out

    def encode(self, version):
        """The message's bytes; ProtocolError names the field whose value can't be written."""
        return b"".join(self.pieces(version))

    @classmethod
    def decode(cls, data, version, start=0, is_strict=True):
        """The message in `data` (bytes) from `start` to the end.

        ProtocolError tells the position in `data`. Bytes after the last field are an error only if `is_strict`.
        """
        try:
            return _whole(_plan(cls, version).read(data, start, len(data)), data, version, is_strict)
        except ProtocolError as error:
            raise ProtocolError(error.reason, cls.api, version, error.position) from None

    @classmethod
    def decode_in_steps(cls, data, version, start=0, is_strict=True):
        """As `decode`, for a message that may be long: a generator of None after each step, and of the message last."""
        try:
            for read in _plan(cls, version, compile_steps)(data, start, len(data)):
                if read is None:
                    yield None
            made = _whole(read, data, version, is_strict)
        except ProtocolError as error:
            raise ProtocolError(error.reason, cls.api, version, error.position) from None
        yield made


class Request(Message):
    """What a client sends.

    `api` is the name that clients' handlers have, `key` Kafka's number for it, `kafka` the first Kafka that
    speaks the first of `versions`, `response` the class of the answer. From version `throttle_from` on
    (None: never) it is the client that waits for the response's throttle_time_ms (KIP-219).
    """

    kafka = None  # type: Optional[str]
    response = None  # type: Any
    throttle_from = None  # type: Optional[int]
    # whether the broker sends a response at all
    answered = True
    # whether old brokers may answer it with correlation id 0
    may_lose_its_id = False
    # False if the error codes of its response are answers, or if its sender reports them itself
    reports_refusals = True
    # False if it can succeed while the ordinary requests of its API are refused
    ends_refusals = True
    # set in kiel 0.9's offset requests, whose broker and version the client chooses
    routed_version = None  # type: Optional[int]

    def least_version(self):
        """(the first version that can carry what this request says, the first Kafka that speaks that)."""
        return self.versions[0], self.kafka

    def last_version(self):
        """The last version that can carry what this request says."""
        return self.versions[1]


class Response(Message):
    """What a broker answers; `request` is what it answers, where a Conversation has read it."""

    request = None  # type: Any
    # whether the header before it has tagged fields in flexible versions, as it has for all but ApiVersions
    flexible_header = True

    def attach_request(self, request):
        # type: (Request) -> None
        """Set ``request``. A subclass also fills in the fields that the response's version omits."""
        self.request = request


def _whole(read, data, version, is_strict):
    made, after = read
    if is_strict and after != len(data):
        raise ProtocolError("%d bytes are left over" % (len(data) - after), position=after)
    made.decoded_version = version
    return made


@functools.cache
def _plan(cls, version, compile_one=compile_plan):
    first, last = cls.versions
    if not first <= version <= last:
        raise ProtocolError("unsupported version (kiel supports %d to %d)" % (first, last))
    return compile_one(cls, version, cls.is_flexible(version))
