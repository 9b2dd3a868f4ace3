"""Finds the messages of a registered Protobuf schema, which is .proto text or a FileDescriptorProto in Base64."""

import base64
import re
from collections.abc import Iterator
from typing import Any

lazy from google.protobuf import descriptor_pb2

type Path = tuple[int, ...]

# Every registry has the files in these directories. {directory: (the parent of its modules, their package)}
BUILT_IN = {
    "google/protobuf/": ("", "protobuf"),
    "google/type/": ("", "googleapis-common-protos"),
    "confluent/": ("confluent_kafka.schema_registry.", "confluent-kafka[protobuf]"),
}
_PROTO_TOKENS = re.compile(r"""//[^\n]*|/\*.*?\*/|("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[\w.]+|\S)""", re.DOTALL)


def deserialized(text: str) -> Any:
    """Return the FileDescriptorProto that `text` encodes, or None for .proto text."""
    is_base64 = re.fullmatch(r"[A-Za-z\d+/=]+", text)
    return descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text)) if is_base64 else None


def message_paths(text: str, counts_maps: bool = False) -> dict[str, Path]:
    """Return {name without the package: message indexes}, such as {"Events": (0,), "Events.Paid": (0, 0)}.

    :param counts_maps: count a map field in .proto text as a nested message, as a descriptor does
    """
    file = deserialized(text)
    if file is None:
        file = descriptor_pb2.FileDescriptorProto()
        _outline(text, file, counts_maps)
    return dict(_paths(file.message_type))


def message_names(text: str, expected: str | None = None) -> dict[Path, str]:
    """Return {message indexes: name without the package}.

    confluent-kafka takes the indexes from the class's descriptor, even if the schema is registered as text. They
    therefore apply where the text has no message, or where they name the `expected` one.
    """
    found = [*message_paths(text, counts_maps=True).items(), *message_paths(text).items()]
    return {path: name for name, path in found} | {path: name for name, path in found if name == expected}


def _paths(messages: Any, scope: str = "", parent: Path = ()) -> Iterator[tuple[str, Path]]:
    for index, message in enumerate(messages):
        name = scope + message.name
        yield name, (*parent, index)
        yield from _paths(message.nested_type, name + ".", (*parent, index))


def _outline(text: str, file: Any, counts_maps: bool) -> None:
    """Add the names and the nesting of the messages in .proto text to an empty FileDescriptorProto."""
    tokens = ["", "", *filter(None, _PROTO_TOKENS.findall(text))]
    # The list of messages in each open block. Other blocks, such as enums and options, have None.
    blocks = [file.message_type]
    for keyword, name, token in zip(tokens, tokens[1:], tokens[2:]):
        if token == "{":
            is_message = keyword == "message" and blocks[-1] is not None
            blocks.append(blocks[-1].add(name=name).nested_type if is_message else None)
        elif token == "}":
            blocks.pop()
        elif counts_maps and (name, token) == ("map", "<") and blocks[-1] is not None:
            blocks[-1].add(name="<map entry>")
