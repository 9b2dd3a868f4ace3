"""``kiel produce`` with a whole file, a fixed key, or hand-written records."""

import json

import pytest

from kiel.schemas import Avro, Registry
from tests.support.schemas import record


@pytest.fixture
def produce(kiel_cluster, kiel_cli):
    """Return a function that sends standard input, and returns (exit status, stderr, [(key, value, headers)])."""
    kiel_cluster.create_topic("t", 1)

    def run(data, *flags):
        status, _, errors = kiel_cli(kiel_cluster, "produce", "t", *flags, data=data)
        return status, errors, [(each.key, each.value, list(each.headers)) for each in kiel_cluster.records("t", bytes)]

    return run


@pytest.mark.parametrize("data", [b"\xef\xbb\xbfa\r\n\nb\n", bytes(range(256)) * 2000], ids=["text", "several reads"])
def test_whole_file_is_one_unchanged_record(produce, data):
    assert produce(data, "--whole-file", "-k", "logo", "-H", "a=b") == (0, "", [(b"logo", data, [("a", b"b")])])


def test_empty_whole_file_sends_nothing(produce):
    assert produce(b"", "--whole-file", "-k", "logo") == (0, "", [])


def test_oversized_whole_file_sends_nothing(produce):
    status, errors, sent = produce(b"x" * (9 << 20), "--whole-file")
    assert (status, sent) == (1, []) and "standard input is larger than the limit" in errors


@pytest.mark.parametrize("key, count", [("Zoë", 2), ("", 2), ("ann", 600)])
def test_fixed_key_applies_to_every_record(produce, key, count):
    assert produce(b"a\n" * count, "-k", key) == (0, "", [(key.encode(), b"a", [])] * count)


@pytest.mark.parametrize(
    "flags",
    [
        "-k a -K :",
        "-k a --delimiter :",
        "-k a --key id",
        "-k a --restore",
        "--whole-file -K :",
        "--whole-file --key id",
        "--whole-file --restore",
        "--whole-file --encoding cp1252",
    ],
)
def test_conflicting_options_send_nothing(produce, flags):
    status, errors, sent = produce(b'{"id": 1, "value": "a"}\n', *flags.split())
    assert (status, sent) == (1, []) and flags.split()[0] + " " in errors


@pytest.mark.parametrize(
    "line, expected",
    [
        ('{"key": "ann", "value": {"a": 7}, "headers": {"b": "web"}}', (b"ann", b'{"a": 7}', [("b", b"web")])),
        (
            '{"value":[1.10,1e400,"é}"] ,"key":12345678901234567890}',
            (b"12345678901234567890", '[1.10,1e400,"é}"]'.encode(), []),
        ),
        (' { "key" : {"id": 1} , "value" : null , "headers" : { } } ', (b'{"id": 1}', None, [])),
        ('{"key": 0, "value": false}', (b"0", b"false", [])),
        ('{"value": "a", "headers": {"b": 1, "b": null}}', (None, b"a", [("b", b"1"), ("b", None)])),
    ],
)
def test_hand_written_record_keeps_its_json_text(produce, line, expected):
    assert produce(line.encode(), "--restore") == (0, "", [expected])


def test_json_with_the_same_fields_is_a_value_without_restore(produce):
    line = b'{"key": "ann", "value": {"a": 7}, "headers": {"b": "web"}}'
    assert produce(line) == (0, "", [(None, line, [])])


@pytest.mark.parametrize(
    "data, flags",
    [
        (b'{\r\n  "id": 7\r\n}\r\n', ["--whole-file", "-k", "ann"]),
        (b'{"key": "ann", "value": {"id": 7}}', ["--restore"]),
    ],
)
def test_record_is_encoded_with_a_schema(produce, kiel_cluster, kiel_registry, tmp_path, data, flags):
    schema = tmp_path / "order.avsc"
    schema.write_text(json.dumps(record("Order", id="int")))
    assert produce(data, *flags, "--schema-registry", kiel_registry.url, "--schema-file", schema)[:2] == (0, "")
    (sent,) = kiel_cluster.records("t", Avro(Registry(kiel_registry.url)))
    assert (sent.key, sent.value) == (b"ann", {"id": 7})


def test_hand_written_value_of_an_ambiguous_union_is_refused(produce, kiel_registry, tmp_path):
    schema = tmp_path / "entry.avsc"
    schema.write_text(json.dumps(record("Entry", event=[record("Paid", id="int"), record("Refunded", id="int")])))
    flags = "--restore", "--schema-registry", kiel_registry.url, "--schema-file", schema
    status, errors, sent = produce(b'{"value": {"event": {"id": 7}}}', *flags)
    assert (status, sent) == (1, []) and "line 1" in errors and "Refunded" in errors


@pytest.mark.parametrize("schema, kind", [(record("Order", id="int"), "AVRO"), ({"type": "object"}, "JSON")])
@pytest.mark.parametrize("line, flags", [(b'{"id":1,"id":2}', []), (b'{"value": {"id":1,"id":2}}', ["--restore"])])
def test_repeated_name_is_refused_with_a_schema(produce, kiel_registry, schema, kind, line, flags):
    kiel_registry.register("t-value", schema, kind)
    status, errors, sent = produce(line, *flags, "--schema-registry", kiel_registry.url)
    assert (status, sent) == (1, []) and "line 1" in errors and 'the name "id" twice' in errors


@pytest.mark.parametrize(
    "field, cause",
    [
        (b'"partition": 9', "no partition 9, which line 3 names"),
        (b'"timestamp": 1700000000', "line 3 needs a timestamp in milliseconds"),
    ],
)
def test_line_that_stops_a_restore_is_named(produce, field, cause):
    status, errors, sent = produce(b'{"value": 1}\n\n{"value": 2, %s}\n{"value": 3}\n' % field, "--restore")
    assert (status, sent) == (1, []) and "nothing was sent from line 1 on" in errors and cause in errors
