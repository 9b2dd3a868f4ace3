"""``kiel produce`` and ``kiel consume`` with --schema-registry."""

import json
import uuid

import pytest

from kiel.schemas import Avro, json_transcoder
from kiel.schemas.registry import ResolvedSchema
from kiel.testing import EmbeddedRegistry
from tests.support import commands
from tests.support.schemas import TIMESTAMP, framed, record

pytestmark = pytest.mark.slow

MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}
SCHEMAS = {
    "order.avsc": record("Order", id="int", at=TIMESTAMP, raw="bytes", price=["null", MONEY]),
    "order.json": {"properties": {"id": {"type": "integer"}}},
}
VALUE = {"id": 7, "at": "2024-05-06T12:00:00+00:00", "raw": "/w==", "price": "1.50"}


@pytest.mark.parametrize("name", sorted(SCHEMAS))
def test_produce_and_consume_round_trip_and_report_invalid_records(kiel_cluster, tmp_path, name):
    def run(command, *arguments):
        line = commands.command_line(kiel_cluster, command, "orders", *arguments, "--schema-registry", server.url)
        return commands.run(tmp_path, line + ["--schema-keys"], KIEL_REGISTRY_AUTH="ada:a:b")

    kiel_cluster.create_topic("orders")
    kiel_cluster.produce("orders", "plain JSON")
    (tmp_path / name).write_text(json.dumps(SCHEMAS[name]))
    (tmp_path / "in.jsonl").write_text("\n".join(json.dumps(dict(VALUE, id=each)) for each in (7, "x", 8)))
    with EmbeddedRegistry(auth=("ada", "a:b")) as server:
        server.register("orders-key", '"string"')
        status, _, errors = run("produce", tmp_path / "in.jsonl", "--key", "id", "--schema-file", tmp_path / name)
        assert status == 1 and "line 2" in errors and "orders-value: field id" in errors
        bounds = "--from=beginning", "--until=end"
        status, out, errors = run("consume", *bounds, "--where=id=7", "--format=[{key},{value}]")
    assert json.loads(out) == ["7", VALUE]
    assert status == 1 and "offset 0" in errors and "no valid schema id" in errors


@pytest.fixture
def shell(kiel_cluster, kiel_registry, tmp_path):
    """Return a function that runs a command with the registry. `text` and `extension` define the input file."""

    def run(command, topic, *arguments, text=None, extension="jsonl"):
        if command == "produce":
            kiel_cluster.create_topic(topic)
            (tmp_path / f"in.{extension}").write_text(text)
            arguments = (tmp_path / f"in.{extension}", *arguments)
        else:
            arguments = ("--from=beginning", "--until=end", *arguments)
        line = commands.command_line(kiel_cluster, command, topic, *arguments, "--schema-registry", kiel_registry.url)
        status, out, errors = commands.run(tmp_path, line)
        return status, out.decode(), errors

    return run


def transcode(registry, schema, text, origin="json", kind="AVRO"):
    """Encode `text` and decode it again. Return the displayed JSON and the names of its union branches."""
    transcoder = json_transcoder.JsonTranscoder(registry)
    schema = ResolvedSchema(kind, json.dumps(schema))
    data = transcoder._compile_writer(schema)(json_transcoder.json_text(text.encode(), origin, None))
    displayed = transcoder._compile_reader(schema)(data)
    return displayed.decode(), list(getattr(displayed, "types", {}).values())


EVENTS = [record("shop.Sale", id="int"), record("shop.Refund", id="int")]
COUNTS = {"type": "map", "values": "long"}
WIDE = dict(MONEY, precision=38, scale=18)
DATE = {"type": "int", "logicalType": "date"}


@pytest.mark.parametrize(
    "schema, text, displayed, names",
    [
        (WIDE, "1.123456789012345678", '"1.123456789012345678"', []),
        ("string", "1.10", '"1.10"', []),
        (EVENTS, '{"shop.Refund": {"id": 1}}', '{"id": 1}', ["shop.Refund"]),
        (["int", "long"], "1", "1", ["int"]),
        (["int", "long"], '{"long": 1}', "1", ["long"]),
        (["string", "bytes"], '"a b"', '"a b"', ["string"]),
        (["null", COUNTS], '{"map": 1}', '{"map": 1}', []),
        ([COUNTS, "long"], '{"map": {"long": 1}}', '{"long": 1}', ["map"]),
    ],
)
def test_json_transcoding_keeps_decimal_digits_and_union_branches(registry, schema, text, displayed, names):
    assert transcode(registry, schema, text) == (displayed, names)


@pytest.mark.parametrize(
    "schema, text",
    [
        (EVENTS, '{"id": 1}'),
        (["string", "bytes"], '"abcd"'),
        (["double", WIDE], "1.5"),
        ([COUNTS, "long"], '{"long": 1}'),
        (["string", TIMESTAMP], '"2024-05-06T12:00:00Z"'),
        ([record("A", x=["string", "bytes"]), record("B", x="string")], '{"x": "abcd"}'),
    ],
)
def test_json_matching_several_union_branches_is_rejected(registry, schema, text):
    with pytest.raises(ValueError, match="name its branch"):
        transcode(registry, schema, text)


def test_json_schema_numbers_keep_their_digits(registry):
    assert transcode(registry, {}, "[1.123456789012345678,\n1.0]", kind="JSON")[0] == "[1.123456789012345678, 1.0]"


@pytest.mark.parametrize(
    "kind, cell, value",
    [
        ("long", "9007199254740993", 2**53 + 1),
        ("int", "007", 7),
        (["null", "int"], "7.0", 7),
        (["null", "int"], "", None),
        ("double", "-1.5e3", -1500.0),
        ("boolean", "TRUE", True),
        (["null", "string"], "", ""),
        (["int", "string"], "7", "7"),
        (MONEY, "1.5", "1.50"),
        (TIMESTAMP, "1700010112000", "2023-11-15T01:01:52+00:00"),
        (DATE, "20240506", "2024-05-06"),
        (DATE, "1", "1970-01-02"),
        (COUNTS, '{"a": 1}', {"a": 1}),
        ("int", "7.5", ValueError),
        ("int", "", ValueError),
        ("int", "1_0", ValueError),
        ("double", "1e999", ValueError),
    ],
)
def test_csv_cell_gets_the_type_of_its_field(registry, kind, cell, value):
    arguments = registry, record("Row", x=kind), json.dumps({"x": cell}), "csv"
    if value is ValueError:
        with pytest.raises(ValueError, match="field x"):
            transcode(*arguments)
    else:
        assert transcode(*arguments)[0] == json.dumps({"x": value})


def test_produce_encodes_csv_with_avro_schema_from_json_file(shell, kiel_cluster, registry, tmp_path):
    (tmp_path / "order.json").write_text("// Avro\n" + json.dumps(record("Order", id="int", zip="string")))
    options = "--schema-file", tmp_path / "order.json", "--schema-header", "target-sr-cluster=lsrc-1"
    options += "--header-line", 1
    status, _, errors = shell("produce", "orders", *options, text="id,zip\n7,01234\nx,1\n", extension="csv")
    assert status == 1 and "line 3" in errors and "field id" in errors
    assert kiel_cluster.values("orders", Avro(registry)) == [{"id": 7, "zip": "01234"}]


@pytest.mark.parametrize(
    "schema, is_avro",
    [
        (EVENTS, True),
        ("string", True),
        (MONEY, True),
        ({"type": "array", "items": ["null", "int"]}, True),
        ({"type": "string"}, False),
        ({"type": ["null", "object"]}, False),
        (True, False),
        ({"type": "array", "items": {"type": "object"}}, False),
    ],
)
def test_schema_file_is_detected_as_avro_or_json_schema(schema, is_avro):
    assert json_transcoder.is_avro_text(json.dumps(schema)) is is_avro


def test_restore_keeps_union_branches_and_accepts_older_dumps(shell, kiel_cluster, kiel_registry, registry):
    for topic in "orders", "copy", "old":
        kiel_registry.register(topic + "-value", record("Entry", event=EVENTS))
    header = "__value_schema_id", b"\1" + uuid.UUID(int=1).bytes
    kiel_cluster.produce("orders", b"\2\2", serializer=bytes, headers=[header, ("source", b"shop")])
    line = json.loads(shell("consume", "orders", "--format=json")[1])
    assert (line["value"], line["value_types"]) == ('{"event": {"id": 1}}', {"": "Entry", "/event": "shop.Refund"})
    other = dict(line, value_types={"": "shop.Other"})
    status, _, errors = shell("produce", "copy", "--restore", text=json.dumps(line) + "\n" + json.dumps(other))
    assert status == 1 and "line 2" in errors and "the dump has a shop.Other" in errors
    (copy,) = kiel_cluster.records("copy", bytes)
    assert (copy.value, list(copy.headers)) == (framed(1, b"\2\2"), [("source", b"shop")])
    del line["value_types"]
    status, _, errors = shell("produce", "old", "--restore", text=json.dumps(line))
    assert status == 0 and "does not name the branch" in errors
    assert kiel_cluster.values("old", bytes) == [framed(1, b"\0\2")]


def test_dump_and_restore_migrates_legacy_top_level_decimals(shell, kiel_cluster, kiel_registry, tmp_path):
    for subject in "old-key", "old-value", "new-key":
        kiel_registry.register(subject, MONEY)
    (tmp_path / "amount.avsc").write_text(json.dumps(MONEY))
    # These are 5.50 and 12.30, with the length prefix that earlier versions wrote.
    kiel_cluster.produce("old", framed(1, b"\4\4\xce"), key=framed(1, b"\4\2\x26"), serializer=bytes)
    dump = shell("consume", "old", "--format=json", "--schema-keys", "--schema-legacy-bytes")[1]
    options = "--restore", "--any-partition", "--schema-keys", "--schema-file", tmp_path / "amount.avsc"
    assert shell("produce", "new", *options, text=dump)[0] == 0
    (migrated,) = kiel_cluster.records("new", bytes)
    assert (migrated.key, migrated.value) == (framed(1, b"\2\x26"), framed(1, b"\4\xce"))
