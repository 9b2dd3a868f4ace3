"""The commands read and write Protobuf as JSON, without a generated class."""

import json

import pytest

from kiel.schemas import Protobuf, Registry
from tests.support.proto_files import ORDER_V1, ORDER_V2, full_order, generated
from tests.support.schemas import framed

pytestmark = pytest.mark.real_time

# Field 99, which no schema defines
UNKNOWN = b"\x98\6\1"


@pytest.fixture
def run(kiel_cluster, kiel_registry, kiel_cli):
    for topic in "orders", "copy":
        kiel_cluster.create_topic(topic, 1)

    def run(line, *documents):
        data = "\n".join(each if isinstance(each, str) else json.dumps(each) for each in documents).encode()
        status, out, err = kiel_cli(kiel_cluster, *line.split(), "--schema-registry", kiel_registry.url, data=data)
        return status, out if line.startswith("produce") else list(map(json.loads, out.splitlines())), err

    return run


@pytest.fixture
def send(kiel_cluster, kiel_registry):
    """Return a function that produces a message, and so registers its schema."""
    registry = Registry(kiel_registry.url)

    def send(value, topic="orders", key=None):
        key_serializer = key and Protobuf(registry, type(key))
        kiel_cluster.produce(
            topic, value, key=key, serializer=Protobuf(registry, type(value)), key_serializer=key_serializer
        )

    return send


def payloads(cluster, topic):
    """Return the message indexes and the payload of each value."""
    return [each[5:] for each in cluster.values(topic, bytes)]


def test_every_kind_of_field_is_printed_and_produced(run, send, kiel_cluster, kiel_registry):
    order, document = full_order()
    send(order)
    assert run("consume orders -e") == (0, [document], "")
    assert run("produce orders", document)[0] == 0
    assert kiel_cluster.values("orders", Protobuf(Registry(kiel_registry.url), type(order))) == [order, order]


def test_filters_see_defaults_nested_fields_and_64_bit_integers(run, send):
    for number in 1, 2:
        order = generated()(id=number, status=number - 1, total_price={"cents": number})
        send(order, key=generated("Money")(cents=number))
    for flag in "--where=id=1", "--where=status=NEW", "--where=total_price.cents=1", '--match-key={"cents":1}':
        assert [each["id"] for each in run("consume orders -e --schema-keys " + flag)[1]] == ["1"]


def test_field_without_a_json_form_does_not_hide_the_record(run, send):
    detail = {"type_url": "type.googleapis.com/other.Thing", "value": b"\x08\1"}
    send(generated()(id=1, at={"seconds": 1714996800000}, detail=detail, lines=[{"item": "a"}], extras={"b": {}}))
    (document,) = run("consume orders -e --where id=1")[1]
    assert document["at"] == {"seconds": 1714996800000} and document["detail"] == dict(detail, value="CAE=")
    assert (document["lines"], document["extras"]) == ([{"item": "a", "code": ""}], {"b": {"item": "", "code": ""}})


def test_restore_keeps_every_field_of_every_version(run, send, kiel_cluster):
    nested = generated()()
    nested.lines.add().MergeFromString(UNKNOWN)
    newer = generated("Order", ORDER_V2)(id=5, priority=3)
    values = [full_order()[0], nested, generated().FromString(newer.SerializeToString()), generated("Refund")(id=1)]
    for value in *values, generated("Order.Line")(), newer:
        send(value, key=generated("Money").FromString(UNKNOWN))
    send(newer, "copy", generated("Money")())
    dump = run("consume orders -e --format json --schema-keys")[1]
    assert run("produce copy --restore --schema-keys", *dump)[::2] == (0, "")
    assert payloads(kiel_cluster, "copy")[1:] == payloads(kiel_cluster, "orders")
    assert {each.key[6:] for each in kiel_cluster.records("copy", bytes)[1:]} == {UNKNOWN}


def test_restore_follows_the_names_if_the_target_numbers_its_fields_differently(run, send, kiel_cluster):
    send(generated("Refund")(id=1, reason="late"))
    text = 'syntax = "proto3"; package shop; message Refund { optional int64 id = 5; optional string reason = 6; }'
    refund = generated("Refund", text)(id=1, reason="late")
    send(refund, "copy")
    assert run("produce copy --restore", *run("consume orders -e --format json")[1])[0] == 0
    assert payloads(kiel_cluster, "copy") == [b"\0" + refund.SerializeToString()] * 2


def test_edited_line_does_not_silently_lose_unknown_fields(run, send, kiel_cluster):
    send(generated("Refund").FromString(b"\x08\1" + UNKNOWN))
    (line,) = run("consume orders -e --format json")[1]
    line["value"] = '{"id": 2}'
    status, _, err = run("produce orders --restore", line)
    assert status == 1 and "line 1" in err and 'remove "unknown_fields"' in err
    del line["value_types"]["unknown_fields"]
    assert run("produce orders --restore", line)[0] == 0
    assert payloads(kiel_cluster, "orders")[1:] == [b"\2\2\x08\2"]


def test_json_that_does_not_fit_is_reported_and_not_sent(run, send, kiel_cluster):
    send(generated()())
    lines = {
        '{"colour": 1}': 'no field named "colour"',
        '{"status": "LOST"}': "Invalid enum value LOST",
        '{"status": 1.5}': "field status: expected the name or number",
        '{"status": true}': "field status: expected the name or number",
        '{"account": -1}': "account",
        '{"account": 1.5}': "account",
        '{"account": 9007199254740993.0}': "field account: write an integer",
        '{"account": 1, "card": "a"}': "oneof",
        '{"total_price": []}': "field total_price: expected a JSON object",
        '{"total_price": {}, "totalPrice": {}}': "also given as totalPrice",
        '{"lines": [{"code": "not Base64!"}]}': "field lines.code: expected Base64",
        '{"extras": {"a": {"code": "a b c d"}}}': "expected Base64",
        '{"token": "a b c d"}': "field token: expected Base64",
        '{"detail": {"@type": "type.googleapis.com/other.Thing"}}': "other.Thing",
        "[]": "expected a JSON object",
    }
    status, _, err = run("produce orders", *lines)
    assert status == 1 and len(kiel_cluster.values("orders", bytes)) == 1
    for number, (report, cause) in enumerate(zip(err.splitlines(), lines.values(), strict=True), 1):
        assert report.startswith(f"line {number}: ") and cause in report


def test_message_must_be_named_unless_only_the_first_fits(run, send, kiel_cluster):
    send(generated()(), key=generated()())
    for flags, document in ("", {"id": 1}), ("", {"reason": "a"}), (" --schema-message Sale", {}):
        status, _, err = run("produce orders" + flags, document)
        assert status == 1 and "Refund" in err and "--schema-message" in err
    assert run("produce orders", {"status": "PAID"})[0] == 0
    assert run("produce orders --schema-message shop.Refund", {"id": 1})[0] == 0
    flags = "--schema-message Order.Line --schema-keys --schema-key-message Refund -K |"
    assert run("produce orders " + flags, '{"id": 2}|{}')[0] == 0
    assert payloads(kiel_cluster, "orders")[1:] == [b"\0\x10\1", b"\2\2\x08\1", b"\4\0\0"]
    assert kiel_cluster.records("orders", bytes)[-1].key[5:] == b"\2\2\x08\2"


def test_bad_record_or_schema_is_named(run, send, kiel_cluster, kiel_registry, logbook):
    send(generated("Money")(cents=1))
    kiel_cluster.produce("orders", framed(1, b"\2\4"), serializer=bytes)
    kiel_cluster.produce(
        "orders", framed(kiel_registry.register("other", ORDER_V1, "PROTOBUF"), b"\0"), serializer=bytes
    )
    status, out, err = run("consume orders -e")
    assert (status, out) == (1, [{"cents": "1"}])
    skipped, *rest = err.splitlines()
    assert "offset 1" in skipped and "indexes [2]" in skipped
    assert "shop/money.proto: File not found" in rest[-1]
    logbook.expect("orders[0] is held at offset 2")


def test_dead_letter_is_found_and_corrected(run, send, kiel_cluster, monkeypatch):
    monkeypatch.setattr("kiel.schemas.registry.DEFAULT_MISSING_SECONDS", 0.01)
    for number in 6, 7:
        send(generated("Refund")(id=number, reason="wrong"))
    kiel_cluster.create_topic("dlq.billing.orders", 1)
    # An unknown id must not hold the topic, although it has no subject.
    for value in framed(99, b"\0"), *kiel_cluster.values("orders", bytes):
        kiel_cluster.produce(
            "dlq.billing.orders", value, key="ann", serializer=bytes, headers={"__dlq.errors.topic": "orders"}
        )
    _, (line,), err = run("consume dlq.billing.orders -e --where id=7 --format json")
    assert "offset 0" in err and "schema id 99" in err
    line["value"] = line["value"].replace("wrong", "right")
    assert run("produce orders --restore --any-partition", line)[0] == 0
    corrected = kiel_cluster.records("orders", bytes)[-1]
    assert (corrected.key, corrected.value[5:]) == (b"ann", b"\2\2\x08\7\x12\5right")


def test_skip_prints_json_that_can_be_restored(run, send, kiel_cluster, kiel_cli, kiel_registry, ini):
    send(generated("Money").FromString(b"\x08\1" + UNKNOWN))
    kiel_cluster.produce("orders", b"\xff", serializer=bytes)
    (line,) = run("groups skip billing orders:0=0")[1]
    assert json.loads(line["value"]) == {"cents": "1"}
    assert run("produce orders --restore", line)[0] == 0
    assert kiel_cluster.values("orders", bytes)[::2] == [framed(1, b"\0\x08\1" + UNKNOWN)] * 2
    assert run("groups skip billing orders:0=1")[1][0]["value_base64"] == "/w=="
    # Without the flag, a skip does not depend on the registry.
    ini.write("[DEFAULT]\nschema-registry = " + kiel_registry.url)
    kiel_registry.down()
    assert "value_base64" in json.loads(kiel_cli(kiel_cluster, "groups", "skip", "billing", "orders:0=0")[1])
