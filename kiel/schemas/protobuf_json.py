"""Protobuf messages as JSON, in Protobuf's own mapping with the field names of the .proto file.

JSON cannot express unknown fields, so a dump also has each payload. A restore sends it unless the JSON was edited.
"""

import copy
import re
import sys
import warnings
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from typing import Any
from zlib import crc32

from kiel import libraries
from kiel.schemas import exact_json, model_adapters, protobuf_outline, wire_format
from kiel.schemas.avro.json_representation import read_cell
from kiel.schemas.model_adapters import FieldError
from kiel.schemas.protobuf import MessageReader
from kiel.schemas.registry import ResolvedSchema
lazy from kiel.schemas import protobuf_classes

with libraries.required("protobuf"):
    from google.protobuf import json_format
    from google.protobuf.message import DecodeError, Message

WELL_KNOWN = "google.protobuf"


class MessageJson(bytes):
    """A message as JSON. Only a dump computes its ``types``."""

    _source: tuple[Any, bytes]

    def __new__(cls, message: Any, payload: bytes) -> MessageJson:
        text = super().__new__(cls, model_adapters.display_json(_to_plain(message, True)))
        text._source = message, payload
        return text

    @property
    def types(self) -> dict[str, str]:
        message, payload = self._source
        types = {"": message.DESCRIPTOR.full_name, "payload": b64encode(payload).decode(), "crc32": str(crc32(self))}
        known = copy.deepcopy(message)
        known.DiscardUnknownFields()
        return types if known == message else dict(types, unknown_fields="true")


def compile_reader(schema: ResolvedSchema) -> MessageReader:
    return MessageReader(protobuf_outline.message_names(schema.text), protobuf_classes.build(schema), MessageJson)


def _to_plain(value: Any, has_defaults: bool) -> Any:
    """An Any of an unknown type, or a Timestamp out of range, has no JSON form. It is shown with its own fields."""
    try:
        return json_format.MessageToDict(value, has_defaults, True, descriptor_pool=value.DESCRIPTOR.file.pool)
    except json_format.Error, DecodeError, TypeError, ValueError:
        is_well_known = value.DESCRIPTOR.file.package == WELL_KNOWN
        separate = {field.name: each for field, each in value.ListFields() if field.message_type or is_well_known}
    rest = copy.deepcopy(value)
    for name in separate:
        rest.ClearField(name)

    def convert(each: Any) -> Any:
        if isinstance(each, Message):
            return _to_plain(each, has_defaults)
        if isinstance(each, Mapping):
            return {key: convert(each[key]) for key in each}
        return each if isinstance(each, (str, bytes, int, float)) else list(map(convert, each))

    return ({} if is_well_known else _to_plain(rest, has_defaults)) | convert(separate)


def compile_writer(schema: ResolvedSchema) -> Callable[[bytes, bool], bytes]:
    """Return a function that encodes JSON as the message indexes and the payload of one of the schema's messages."""
    classes = protobuf_classes.build(schema)
    paths = protobuf_outline.message_paths(schema.text)
    fields = {name: kind.DESCRIPTOR.fields for name, kind in classes.items() if "." not in name}
    top_level = {name: {key for each in fields[name] for key in (each.name, each.json_name)} for name in fields}

    def write(text: bytes, is_csv: bool) -> bytes:
        types = getattr(text, "types", {})
        value = exact_json.loads(text)
        name = choose(value, types.get(""))
        kind = classes[name]
        indexes = wire_format.message_indexes(paths[name])
        if types.get("crc32") == str(crc32(text)) and "payload" in types:
            payload = b64decode(types["payload"], validate=True)
            # The target's schema may add or omit fields, but must give the others the same values.
            by_number = _to_plain(kind.FromString(payload), True)
            if by_number == value or _is_part(_to_plain(_parse(value, kind, skips_unknown=True), False), by_number):
                return indexes + payload
        if "unknown_fields" in types:
            raise ValueError(
                "the record has unknown fields, which would be lost because its JSON was edited or the schema's field "
                'numbers differ; remove "unknown_fields" from the line to send it without them'
            )
        if is_csv and isinstance(value, dict):
            value = {column: read_cell(value[column], lambda each: _parse({column: each}, kind))[0] for column in value}
        return indexes + _parse(value, kind).SerializeToString()

    def choose(value: Any, wanted: str | None) -> str:
        """Without a name, use the first message, as Confluent's tools do, unless another may be meant."""
        if wanted is None:
            given = set(value) if isinstance(value, dict) else {""}
            found = [name for name, fields in top_level.items() if given <= fields]
            if found in ([], list(top_level)[:1]):
                return next(iter(top_level))
            problem = f"it has the fields of {' and '.join(found)}"
        elif found := [name for name in classes if f".{wanted}".endswith("." + name)]:
            return max(found, key=len)
        else:
            problem = f"the schema has no message {wanted}, only {' and '.join(top_level)}"
        raise ValueError(problem + "; name the message with --schema-message or --schema-key-message")

    return write


def _parse(value: Any, kind: Any, skips_unknown: bool = False) -> Any:
    _check(kind.DESCRIPTOR, value)
    # protobuf decodes standard Base64 with urlsafe_b64decode(), which Python 3.15 warns about.
    with warnings.catch_warnings(action="ignore", category=FutureWarning):
        try:
            return json_format.ParseDict(value, kind(), skips_unknown, kind.DESCRIPTOR.file.pool)
        except json_format.ParseError as error:
            # That list has the camel-case names, which the commands neither print nor match.
            raise ValueError(str(error).partition("\n Available Fields")[0]) from None


def _is_part(part: Any, whole: Any) -> bool:
    if type(part) is type(whole) is dict:
        return all(key in whole and _is_part(each, whole[key]) for key, each in part.items())
    if type(part) is type(whole) is list:
        return len(part) == len(whole) and all(map(_is_part, part, whole))
    return part == whole


def _check(descriptor: Any, value: Any) -> None:
    """Refuse the values that ParseDict would silently change."""
    if not isinstance(value, dict):
        raise FieldError(f"expected a JSON object for {descriptor.name}")
    for field in descriptor.fields:
        items = [value[name] for name in {field.name, field.json_name} if value.get(name) is not None]
        if len(items) > 1:
            raise FieldError(f"it is also given as {field.json_name}", field.name)
        if items and field.is_repeated and isinstance(items[0], list):
            items = items[0]
        elif items and field.message_type and field.message_type.GetOptions().map_entry and isinstance(items[0], dict):
            items = [{"value": each} for each in items[0].values()]
        try:
            for item in items:
                _check_item(field, item)
        except (ValueError, KeyError) as error:
            raise model_adapters.inside(field.name, error) from None


def _check_item(field: Any, item: Any) -> None:
    if field.message_type and field.message_type.file.name == "google/protobuf/wrappers.proto":
        field = field.message_type.fields[0]
    message = field.message_type
    if message and message.full_name == "google.protobuf.Any" and isinstance(item, dict) and "@type" in item:
        message = message.file.pool.FindMessageTypeByName(str(item["@type"]).rpartition("/")[2])
    largest = {field.TYPE_FLOAT: 3.4028235e38, field.TYPE_DOUBLE: sys.float_info.max}.get(field.type)
    if message and message.file.package != WELL_KNOWN:
        _check(message, item)
    elif field.enum_type and type(item) not in (str, int):
        raise FieldError("expected the name or number of an enum value")
    elif not message and isinstance(item, bool) != (field.type == field.TYPE_BOOL):
        raise FieldError("true and false require a bool field" if isinstance(item, bool) else "expected true or false")
    elif largest and str(item)[-1:].isdigit() and abs(float(str(item))) > largest:
        raise FieldError("the number is out of range")
    elif field.type == field.TYPE_BYTES and not re.fullmatch(r"[\w+/-]*=*", str(item), re.ASCII):
        raise FieldError("expected Base64")
    elif field.cpp_type in (field.CPPTYPE_INT64, field.CPPTYPE_UINT64) and re.search(r"\d[.eE]", str(item)):
        if abs(float(item)) >= 2**53:
            raise FieldError("write an integer of this size without a fraction or exponent")
