"""kiel decodes Avro data to the same values as Java, and both read back what kiel writes unchanged."""

import datetime
import decimal
import json
import os
import re
import uuid
from typing import Any, NamedTuple

import pytest

from kiel.schemas import Registry, json_transcoder
from kiel.schemas.avro import reading, value_checks
from kiel.schemas.avro.schema import AvroSchema
from kiel.schemas.avro.unions import Branch
from kiel.schemas.registry import ResolvedSchema
from tests.schemas.random_avro import RandomAvro
from tests.support import avro_peer
from tests.support.schemas import record

# These tests need Java and Maven.
pytestmark = [pytest.mark.release, pytest.mark.kafka]
SEEDS = int(os.environ.get("KIEL_AVRO_SEEDS", "400"))
VALUES_PER_SCHEMA = 4


class Case(NamedTuple):
    seed: int
    writer: ResolvedSchema
    reader: ResolvedSchema
    payload: bytes
    java: Any


@pytest.fixture(scope="module")
def cases():
    requests = []
    for seed in range(SEEDS):
        source = RandomAvro(seed)
        writer = source.schema()
        if isinstance(writer, dict) and writer["type"] == "bytes":
            # Confluent's serializers, not Avro, define the form of top-level bytes.
            writer = record("Top", value=writer)
        values = [source.value(writer) for _ in range(VALUES_PER_SCHEMA)]
        write = value_checks.compile_writer(AvroSchema(resolved(writer)))
        requests.append(
            {
                "writer": with_names(writer),
                "reader": with_names(source.evolved(writer)),
                "values": [each[0] for each in values],
                "payloads": [write(each[1]).hex() for each in values],
            }
        )
    return [
        Case(seed, resolved(request["writer"]), resolved(request["reader"]), bytes.fromhex(payload), java)
        for seed, (request, responses) in enumerate(zip(requests, avro_peer.run_requests(requests)))
        for payload, java in zip(request["payloads"], responses)
    ]


def resolved(schema):
    return ResolvedSchema("AVRO", json.dumps(schema))


def with_names(schema):
    """Java requires a reference to be a bare name."""
    return json.loads(re.sub(r'\{"type": ("\w+\.\w+")\}', r"\1", json.dumps(schema)))


def expected(described, names_branches):
    """Return the value that kiel must deliver for Java's description of it."""
    kind, content, *rest = described
    if kind == "union":
        value = expected(rest[0], names_branches)
        return Branch(content, value) if names_branches and content != "null" and rest[1] > 1 else value
    if kind == "logical":
        value = logical_value(content, rest[0])
        return expected(rest[1], False) if value is None else value
    if kind in ("record", "map"):
        return {key: expected(each, names_branches) for key, each in content.items()}
    if kind == "array":
        return [expected(each, names_branches) for each in content]
    if kind in ("bytes", "fixed"):
        return bytes.fromhex(content)
    return float.fromhex(content) if kind in ("float", "double") else content


def logical_value(name, text):
    """Parse a Java object's string form. Return None for a year outside Python's range."""
    if name in ("decimal", "uuid"):
        return decimal.Decimal(text) if name == "decimal" else uuid.UUID(text)
    if text.startswith(("+", "-", "0000")):
        return None
    kind = datetime.date if name == "date" else datetime.datetime if "timestamp" in name else datetime.time
    return kind.fromisoformat(text.replace("Z", "+00:00"))


def exact(value):
    """Return a form in which 1, 1.0 and True differ, and so do the signs of zero and the scales of decimals."""
    if isinstance(value, dict):
        return {key: exact(each) for key, each in value.items()}
    return [exact(each) for each in value] if isinstance(value, (list, tuple)) else repr(value)


def test_java_reads_what_kiel_writes(cases):
    assert len(cases) == SEEDS * VALUES_PER_SCHEMA
    for case in cases:
        assert case.java["foreign"] == case.java["own"] and case.java["own"][0] != "error", case


@pytest.mark.parametrize("names_branches", [False, True])
def test_kiel_reads_what_java_writes(cases, names_branches):
    failures = 0
    for case in cases:
        payload = bytes.fromhex(case.java["payload"])
        writer = AvroSchema(case.writer)
        for reader, described in (None, case.java["own"]), (AvroSchema(case.reader), case.java["resolved"]):
            read = reading.compile_reader(writer, reader, names_branches=names_branches)
            if described[0] == "error":
                failures += 1
                with pytest.raises(ValueError, match="cannot be read as|has no symbol"):
                    read(payload)
            else:
                assert exact(read(payload)) == exact(expected(described, names_branches)), case
    assert 0 < failures < len(cases) / 4


def test_consumed_value_is_produced_with_the_same_branches(cases):
    def normalized(read, payload):
        """Python has one type for int and long, and one for float and double."""
        return repr(read(payload)).replace("name='long'", "name='int'").replace("name='double'", "name='float'")

    for case in cases:
        schema = AvroSchema(case.writer)
        reencoded = value_checks.compile_writer(schema)(reading.compile_reader(schema)(case.payload))
        read = reading.compile_reader(schema, names_branches=True)
        assert normalized(read, reencoded) == normalized(read, case.payload), case


def test_dump_restores_to_the_same_bytes(cases):
    transcoder = json_transcoder.JsonTranscoder(Registry("http://127.0.0.1:1"))
    for case in cases:
        text = transcoder._compile_reader(case.writer)(case.payload)
        assert transcoder._compile_writer(case.writer)(text) == case.payload, case
