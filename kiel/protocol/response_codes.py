"""Reads the error codes of any response, and the resources that they concern, from the message's declaration."""

import collections
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kiel.protocol.coordinator import TRANSACTION
from kiel.protocol.primitives import Array
lazy from kiel.protocol.schema import Request, Response, Struct

type Resource = tuple[str, ...]  # such as ("group billing", "topic orders")
type Entry = tuple[Resource, int | None, int]  # (resource, partition, error code)

_CODE_FIELDS = ("error_code", "partition_error_code", "acknowledge_error_code")
_PARTITION_FIELDS = ("partition_index", "partition_id", "partition", "index")

# {field: the kind of resource that it names}
_NAME_FIELDS = {
    "group_id": "group",
    "key": None,  # a coordinator key, of the kind that the request gives
    "name": "topic",
    "resource_name": "resource",
    "topic": "topic",
    "topic_id": "topic",
    "topic_name": "topic",
    "transactional_id": "transactional id",
    "user": "user",
}

_SESSION_APIS = ("fetch", "share_fetch", "share_acknowledge")

# The field names of a struct class. `arrays` lists (field, Layout) for the arrays that contain error codes.
Layout = collections.namedtuple("Layout", "codes names partition arrays")

_layouts: dict[type[Struct], Layout] = {}


def _layout(cls: type[Struct]) -> Layout:
    if cls in _layouts:
        return _layouts[cls]
    arrays = []
    for field in cls.parts:
        if isinstance(field.kind, Array) and hasattr(field.kind.of, "parts"):
            inner = _layout(field.kind.of)
            if inner.codes or inner.arrays:
                arrays.append((field.name, inner))
    fields = [field.name for field in cls.parts]
    _layouts[cls] = Layout(
        codes=[each for each in fields if each in _CODE_FIELDS],
        names=[each for each in fields if each in _NAME_FIELDS],
        partition=next((each for each in fields if each in _PARTITION_FIELDS), None),
        arrays=arrays,
    )
    return _layouts[cls]


def has_error(struct: Struct) -> bool:
    """Whether a response, or a part of one, has an error code at any level. This runs for every response."""
    return _any_error((struct,), _layout(type(struct)))


def _any_error(structs: Sequence[Struct], layout: Layout) -> bool:
    for field in layout.codes:
        for struct in structs:
            if getattr(struct, field):
                return True
    for field, inner in layout.arrays:
        for struct in structs:
            if _any_error(getattr(struct, field) or (), inner):
                return True
    return False


def entries(response: Response, struct: Struct, topic_names: Mapping[Any, str]) -> Iterator[Entry]:
    """Yield an Entry for each error code, 0 included, in `struct`: the response or a part of it.

    The parts of a failed struct are skipped. `topic_names` is {topic id: name}.
    """
    reader = _Reader(response, topic_names)
    resource = _requested_resource(response)
    if response.api in _SESSION_APIS:
        return reader.session_entries(resource)
    return reader.entries((struct,), resource)


class _Reader:
    def __init__(self, response: Response, topic_names: Mapping[Any, str]) -> None:
        self._response = response
        self._topic_names = topic_names

    def entries(self, structs: Iterable[Struct], outer: Resource) -> Iterator[Entry]:
        for struct in structs:
            layout = _layout(type(struct))
            resource = self._resource(struct, outer)
            code = 0
            for field in layout.codes:
                code = code or getattr(struct, field)
            if layout.codes:
                yield resource, _partition(struct), code
            if code:
                continue
            for field, _ in layout.arrays:
                for entry in self.entries(getattr(struct, field) or (), resource):
                    yield entry

    def session_entries(self, outer: Resource) -> Iterator[Entry]:
        """A session's own error concerns one broker. Its response may omit a partition that has no error or records."""
        response = self._response
        yield outer + ("broker %d" % response.broker_id,), None, response.error_code
        if response.error_code:
            return
        answered = set()
        for entry in self.entries(response.responses, outer):
            answered.add(entry[:2])
            yield entry
        for topic in response.request.topics:
            resource = self._resource(topic, outer)
            for partition in map(_partition, topic.partitions):
                if (resource, partition) not in answered:
                    yield resource, partition, 0

    def _resource(self, struct: Struct, outer: Resource) -> Resource:
        for field in _layout(type(struct)).names:
            value = getattr(struct, field)
            if field == "topic_id":
                value = self._topic_names.get(value)
            if value:
                name = _name(_NAME_FIELDS[field] or _key_kind(self._response.request), value)
                return outer if name in outer else outer + (name,)
        return outer


def _partition(struct: Struct) -> int | None:
    field = _layout(type(struct)).partition
    return getattr(struct, field) if field else None


def _name(kind: str, value: object) -> str:
    return "%s %s" % (kind, value)


def _key_kind(request: Request) -> str:
    return "transactional id" if getattr(request, "key_type", None) == TRANSACTION else "group"


def _requested_resource(response: Response) -> Resource:
    """Return the group or transactional id of the whole request, which its response may not repeat."""
    request = response.request
    if response.api == "group_coordinator" and not response.coordinators:
        keys = request.coordinator_keys or [request.coordinator_key]
        return (_name(_key_kind(request), keys[0]),)
    if response.api == "offset_fetch" and len(request.groups) == 1:
        return (_name("group", request.groups[0].group_id),)
    for field in "transactional_id", "v3_and_below_transactional_id":
        if getattr(request, field, None):
            return (_name("transactional id", getattr(request, field)),)
    if getattr(request, "group_id", None):
        return (_name("group", request.group_id),)
    return ()
