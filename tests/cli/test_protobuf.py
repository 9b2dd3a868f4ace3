"""The commands read and write Protobuf as JSON, without a generated class."""

import asyncio
import json
import pathlib
import re

import pytest

import kiel
from kiel.schemas import Protobuf, Registry
from tests.support.proto_files import ORDER_V1, ORDER_V2, full_order, generated
from tests.support.schemas import framed

pytestmark = pytest.mark.real_time

# Field 99, which no schema defines
UNKNOWN = b"\x98\6\1"
PARCEL = """syntax = "proto3"; package shop; import "google/protobuf/any.proto";
message Parcel {
  string item = 1; bool gift = 2; optional int32 unit_count = 3; float weight = 4; double price = 5;
  repeated float sizes = 6; Parcel inner = 7; google.protobuf.Any detail = 8;
}"""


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


@pytest.mark.parametrize(
    "line, cause",
    [
        ('{"weight": true}', "field weight: true and false require a bool field"),
        ('{"sizes": [1, false]}', "field sizes: true and false require a bool field"),
        ('{"detail": {"@type": "a/shop.Parcel", "price": true}}', "field detail.price: true and false require"),
        ('{"weight": "1e60"}', "field weight: the number is out of range"),
        ('{"weight": 1%s}' % ("0" * 40), "field weight: the number is out of range"),
        ('{"price": "-1e999"}', "field price: the number is out of range"),
        ('{"inner": {"item": "a", "item": "b"}}', 'the name "item" twice'),
    ],
)
def test_value_is_not_sent_changed(run, send, kiel_cluster, line, cause):
    send(generated("Parcel", PARCEL)())
    status, _, err = run("produce orders", line, '{"weight": "Infinity", "price": 1e300}')
    assert status == 1 and err.startswith("line 1: ") and cause in err
    assert len(kiel_cluster.values("orders", bytes)) == 2


def test_unknown_field_is_reported_in_one_sentence(run, send):
    send(generated("Parcel", PARCEL)())
    assert run("produce orders", {"colour": 1})[2].endswith('has no field named "colour" at "Parcel".\n')


def test_csv_cell_is_read_as_its_field_requires(run, send, kiel_cluster):
    parcel = generated("Parcel", PARCEL)
    send(parcel())
    rows = (
        "item,gift,unit_count,weight,sizes,inner",
        'true,TRUE,7.0,1.5,"[1,2]",{}',
        "007,false,,,,",
        ",,0,,,",
        "a,yes,,,,",
    )
    status, _, err = run("produce orders --format csv --header-line 1", *rows)
    assert status == 1 and err.startswith("line 5: ") and err.endswith("field gift: expected true or false\n")
    assert [parcel.FromString(each[1:]) for each in payloads(kiel_cluster, "orders")[1:]] == [
        parcel(item="true", gift=True, unit_count=7, weight=1.5, sizes=[1, 2], inner={}),
        parcel(item="007"),
        parcel(unit_count=0),
    ]


def test_restore_without_a_subject_says_how_to_register_the_schema(run, send):
    send(generated("Money")(cents=1))
    dump = run("consume orders -e --format json")[1]
    for flags, cause in ("", "subject copy-value"), (" --schema-file order.proto", "only Avro and JSON Schema"):
        status, _, err = run("produce copy --restore" + flags, *dump)
        assert status == 1 and cause in err and "register a Protobuf schema with the registry's API" in err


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
    (warning,) = logbook.expect("orders[0] is held at offset 2")
    assert warning.endswith("reading stops with this error")


def test_unknown_id_does_not_hold_a_dead_letter_topic(run, send, kiel_cluster, monkeypatch):
    monkeypatch.setattr("kiel.schemas.registry.DEFAULT_MISSING_SECONDS", 0.01)
    for number in 6, 7:
        send(generated("Refund")(id=number, reason="wrong"))
    kiel_cluster.create_topic("dlq.billing.orders", 1)
    for value in framed(99, b"\0"), *kiel_cluster.values("orders", bytes):
        kiel_cluster.produce(
            "dlq.billing.orders", value, key="ann", serializer=bytes, headers={"__dlq.errors.topic": "orders"}
        )
    _, (line,), err = run("consume dlq.billing.orders -e --where id=7 --format json")
    assert "offset 0" in err and "schema id 99" in err
    assert json.loads(line["value"])["id"] == "7"


def test_manual_corrects_a_dead_letter_in_its_original_partition(kiel_cluster, kiel_registry, kiel_cli, logbook):
    manual = (pathlib.Path(__file__).parents[2] / "docs/schemas.rst").read_text()
    recipe = manual.partition("resend a dead letter::")[2].replace("\\\n", "").replace("URL", kiel_registry.url)
    find, resend = re.findall(r"^ +kiel (.*)", recipe, re.MULTILINE)[:2]
    kiel_cluster.create_topic("orders", 3)
    kiel_cluster.create_topic("dlq.billing.orders", 1)
    refunds = Protobuf(Registry(kiel_registry.url), generated("Refund"))
    # No partitioner puts a key in all three partitions.
    for number in 6, 7, 8:
        refund = generated("Refund")(id=number, reason="wrong")
        kiel_cluster.produce("orders", refund, "ann", number % 3, headers={"source": "web"}, serializer=refunds)

    async def reject(record):
        raise kiel.Reject("wrong reason")

    async def bill():
        async with kiel.ManagedConsumer(kiel_cluster.bootstrap, "billing", ["orders"], deserializer=bytes) as consumer:
            done = consumer.stop_at("orders")
            processing = asyncio.ensure_future(consumer.process(reject, on_failure="dead-letter"))
            await done
        await processing

    asyncio.run(bill())
    logbook.expect("wrong reason")
    for number in 6, 7, 8:
        line = json.loads(kiel_cli(kiel_cluster, *find.replace("id=7", f"id={number}").partition(">")[0].split())[1])
        (partition,) = [each["value"] for each in line["headers"] if each["name"] == "__dlq.errors.partition"]
        line["value"] = line["value"].replace("wrong", "right")
        line["headers"] = [each for each in line["headers"] if not each["name"].startswith(("__dlq.", "kiel."))]
        command = resend.replace("fix.jsonl", "").replace("PARTITION", partition).split()
        assert kiel_cli(kiel_cluster, *command, data=json.dumps(line).encode())[::2] == (0, "")
    corrected = [each for each in kiel_cluster.records("orders", refunds) if each.value.reason == "right"]
    assert sorted((each.value.id, each.partition, each.key, list(each.headers)) for each in corrected) == [
        (number, number % 3, b"ann", [("source", b"web")]) for number in (6, 7, 8)
    ]
    assert len(kiel_cluster.records("dlq.billing.orders", bytes)) == 3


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
