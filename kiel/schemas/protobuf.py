"""Protobuf messages of a generated class."""
from __future__ import annotations

import base64
from typing import Any, Callable, Dict, Iterable, List, Optional, Tuple, Type, cast

from kiel import libraries
from kiel.exc import ConfigurationError
from kiel.schemas import model_adapters, wire_format
from kiel.schemas.base_format import RegistryFormat, Strategy, T, Write
from kiel.schemas.registry import Registry, ResolvedSchema, SchemaSource

# Every registry has these files.
BUILT_IN_IMPORTS = ("google/protobuf/", "google/type/", "confluent/")


class Protobuf(RegistryFormat[T]):
    """Protobuf messages. Consumers parse every record as `message_class`, without contacting the registry.

    :param message_class: a class that protoc generated. Its imports are registered with their file names as subjects

    The other arguments are those of :class:`Avro`.
    """

    _kinds = ("PROTOBUF",)

    def __init__(
        self, registry: Registry, message_class: Type[T], register: bool = True, subject: Strategy = "topic"
    ) -> None:
        with libraries.required("protobuf"):
            from google.protobuf import descriptor_pb2, json_format, message
        if not (isinstance(message_class, type) and issubclass(message_class, message.Message)):
            raise ConfigurationError("message_class must be a generated Protobuf class, such as order_pb2.Order")
        self._class = cast(Any, message_class)
        self._to_dict, descriptor = json_format.MessageToDict, self._class.DESCRIPTOR
        file = descriptor_pb2.FileDescriptorProto.FromString(descriptor.file.serialized_pb)
        self._indexes = wire_format.message_indexes(_path(file, descriptor.full_name))
        super().__init__(registry, _source(descriptor.file, {}), register, subject)

    def _record_name(self, text: str) -> str:
        return self._class.DESCRIPTOR.full_name

    def _compile_writer(self, schema: ResolvedSchema) -> Write:
        kind, indexes = self._class, self._indexes

        def write(value: Any) -> bytes:
            if type(value) is not kind:
                raise TypeError(f"expected a {self._name} message, not {type(value).__name__}")
            return indexes + value.SerializeToString()

        return write

    def decoder(self, topic: Optional[str], is_key: bool) -> Callable[..., T]:
        parse = self._class.FromString
        # Consecutive records nearly always have the same id and indexes.
        previous, start = None, 0

        def decode(data: bytes, headers: Any = None) -> T:
            nonlocal previous, start
            try:
                if headers and not wire_format.locate(data, headers, is_key)[1]:
                    return parse(data)
                if data[:start] != previous:
                    wire_format.parse_id(data[: wire_format.PREFIX_BYTES])
                    start = wire_format.skip_message_indexes(data, wire_format.PREFIX_BYTES)
                    previous = data[:start]
                return parse(data[start:])
            except Exception as error:
                raise self._mismatch(error, topic, is_key) from None

        return decode

    def prefetch(self, upcoming: Iterable[Tuple[Optional[bytes], Any]], is_key: bool) -> List[Any]:
        """Decoding needs no schemas."""
        return []

    def to_json(self, value: Any) -> bytes:
        return model_adapters.display_json(self._to_dict(value, preserving_proto_field_name=True))


def _path(file: Any, full_name: str) -> List[int]:
    path, messages = [], file.message_type
    for name in full_name[len(file.package) :].lstrip(".").split("."):
        path.append([each.name for each in messages].index(name))
        messages = messages[path[-1]].nested_type
    return path


def _source(file: Any, seen: Dict[str, SchemaSource]) -> SchemaSource:
    if file.name not in seen:
        own = [each for each in file.dependencies if not each.name.startswith(BUILT_IN_IMPORTS)]
        imports = tuple((each.name, _source(each, seen)) for each in own)
        seen[file.name] = SchemaSource("PROTOBUF", base64.b64encode(file.serialized_pb).decode(), imports=imports)
    return seen[file.name]
