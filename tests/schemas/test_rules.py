"""Schemas with Confluent's rules, which kiel does not apply, and a registry that sends Retry-After."""

import asyncio
import email.utils
import time

import pytest

import kiel
from kiel.net import http_request
from kiel.runtime import clock
from kiel.schemas import Avro, JsonSchema, Protobuf, Registry
from kiel.schemas.json_transcoder import JsonTranscoder
from kiel.serde.interface import NotReady
from kiel.testing import registry as server
from tests.support import schema_rules
from tests.support.asyncio_loop import async_test
from tests.support.schema_consumers import consume_values, member
from tests.support.schema_rules import FIELDS
from tests.support.schemas import decode, encode, framed, nested_message, record

CUSTOMER = record("Customer", ssn="string")
VALUE = {"ssn": "123"}
PAYLOAD = {"encodingRules": [{"name": "all", "kind": "TRANSFORM", "type": "ENCRYPT_PAYLOAD"}]}
CHECK = {"name": "length", "kind": "CONDITION", "type": "CEL"}
MASK = {"name": "mask", "kind": "TRANSFORM", "type": "CEL_FIELD"}


rules = schema_rules.rules


@pytest.mark.parametrize("rule_set", [FIELDS, PAYLOAD])
@pytest.mark.parametrize("schema, register", [(None, True), (CUSTOMER, True), (CUSTOMER, False), (CUSTOMER, "latest")])
@async_test
async def test_producer_refuses_clear_text(
    kiel_cluster, kiel_registry, registry, rules, logbook, rule_set, schema, register
):
    kiel_cluster.create_topic("orders", 1)
    rules[kiel_registry.register("orders-value", CUSTOMER)] = rule_set
    async with kiel.Producer(kiel_cluster.brokers, serializer=Avro(registry, schema, register=register)) as producer:
        for _ in range(2):
            with pytest.raises(kiel.ProduceError, match="orders-value has the encryption rule.*ignore_rules=True"):
                await producer.produce("orders", VALUE)
    assert kiel_cluster.values("orders", bytes) == []
    assert await encode(Avro(registry, schema, register=register, ignore_rules=True), VALUE) == framed(1, b"\x06123")
    logbook.expect("encryption rule")


@pytest.mark.parametrize("ruled_id", [1, 2])
@async_test
async def test_rule_of_own_or_latest_version_applies(kiel_registry, registry, rules, ruled_id):
    kiel_registry.register("orders-value", CUSTOMER)
    kiel_registry.register("orders-value", dict(CUSTOMER, doc="version 2"))
    rules[ruled_id] = FIELDS
    with pytest.raises(kiel.SchemaError, match="encryption rule 'pii'"):
        await encode(Avro(registry, CUSTOMER), VALUE)


@pytest.mark.parametrize("kind", ["json", "protobuf", "transcoder"])
@pytest.mark.parametrize("rule_set", [FIELDS, {"domainRules": [dict(MASK, mode="WRITE")]}])
@async_test
async def test_every_format_refuses_and_can_opt_out(kiel_registry, registry, rules, kind, rule_set):
    message = nested_message()
    build, value = {
        "json": (lambda **options: JsonSchema(registry, {}, **options), VALUE),
        "protobuf": (lambda **options: Protobuf(registry, message, **options), message(id=1)),
        "transcoder": (lambda **options: JsonTranscoder(registry, **options), b"{}"),
    }[kind]
    kiel_registry.register("orders-key", {}, "JSON")
    rules.update(dict.fromkeys(range(5), rule_set))
    with pytest.raises(kiel.SchemaError, match="orders-key has the (encryption|write) rule"):
        await encode(build(), value, is_key=True)
    assert (await encode(build(ignore_rules=True), value, is_key=True))[0] == 0


@pytest.mark.parametrize("rule", [CHECK, MASK])
@pytest.mark.parametrize("mode", ["WRITE", "WRITEREAD", None])
@async_test
async def test_write_rule_fails_the_record_unless_rules_are_ignored(registry, rules, rule, mode):
    rules[1] = {"domainRules": [dict(rule, mode=mode)]}
    with pytest.raises(kiel.SchemaError, match=f"has the write rule '{rule['name']}'.*ignore_rules=True"):
        await encode(Avro(registry, CUSTOMER), VALUE)
    assert await encode(Avro(registry, CUSTOMER, ignore_rules=True), VALUE) == framed(1, b"\x06123")


@pytest.mark.parametrize("group, mode", [("domainRules", "READ"), ("migrationRules", "UPGRADE")])
@async_test
async def test_rules_for_readers_are_reported_once_and_disabled_ones_never(registry, rules, logbook, group, mode):
    rules[1] = {group: [dict(CHECK, mode=mode)], "encodingRules": [dict(PAYLOAD["encodingRules"][0], disabled=True)]}
    avro = Avro(registry, CUSTOMER)
    for _ in range(2):
        assert await decode(avro, await encode(avro, VALUE)) == VALUE
    assert len(logbook.expect("'length' (CEL) of schema id 1")) == 1


@async_test
async def test_consumer_does_not_warn_about_a_write_rule(kiel_registry, registry, rules):
    rules[kiel_registry.register("orders-value", CUSTOMER)] = {"domainRules": [dict(MASK, mode="WRITE")]}
    assert await decode(Avro(registry), framed(1, b"\x06XXX")) == {"ssn": "XXX"}


@pytest.mark.parametrize("rule_set, reason", [(FIELDS, "encrypts fields"), (PAYLOAD, "encrypts the payload")])
@async_test
async def test_protobuf_delivers_no_ciphertext_unless_rules_are_ignored(registry, rules, rule_set, reason):
    message = nested_message(ssn="string")
    ignoring = Protobuf(registry, message, ignore_rules=True)
    data = await encode(ignoring, message(ssn="c2Ft"))
    rules[2] = rule_set
    for protobuf in [Protobuf(registry, message)] * 2:
        with pytest.raises(kiel.SchemaError, match=reason):
            await decode(protobuf, data)
    assert await decode(ignoring, data) == message(ssn="c2Ft")


@async_test
async def test_encrypted_field_raises_unless_rules_are_ignored(kiel_registry, registry, rules):
    rules[kiel_registry.register("orders-value", CUSTOMER)] = FIELDS
    for avro in [Avro(registry)] * 2:
        with pytest.raises(kiel.SchemaError, match="'pii'.* encrypts fields.*ignore_rules=True"):
            await decode(avro, framed(1, b"\x08c2Ft"))
    assert await decode(Avro(registry, ignore_rules=True), framed(1, b"\x08c2Ft")) == {"ssn": "c2Ft"}


@pytest.mark.parametrize("on_error", ["hold", "skip"])
@async_test
async def test_consumer_stays_before_encrypted_field(kiel_cluster, kiel_registry, registry, rules, logbook, on_error):
    rules[kiel_registry.register("orders-value", CUSTOMER)] = FIELDS
    kiel_cluster.produce("orders", framed(1, b"\x08c2Ft"), serializer=bytes)
    async with member(kiel_cluster, Avro(registry), on_error=on_error) as consumer:
        with pytest.raises(kiel.SchemaError, match="encrypts fields"):
            await consume_values(consumer, 1)
        assert consumer.position("orders", 0) == 0
    logbook.expect("is held")


@async_test
async def test_encrypted_payload_is_not_a_bad_record(kiel_registry, registry, rules, logbook):
    rules[kiel_registry.register("orders-value", CUSTOMER)] = PAYLOAD
    avro = Avro(registry)
    assert await decode(avro, framed(1, b"\x06123")) == VALUE
    with pytest.raises(kiel.SchemaError, match="encrypts the payload"):
        await decode(avro, framed(1, b"\x7f\x01"))
    with pytest.raises(kiel.SchemaMismatchError):
        await decode(Avro(registry, ignore_rules=True), framed(1, b"\x7f\x01"))
    logbook.expect("encrypted payloads cannot be read")


@pytest.mark.parametrize("status", [403, 404, 405])
@pytest.mark.parametrize("hidden", [["/versions/latest"], ["/schemas/ids/"], ["/versions/latest", "/schemas/ids/"]])
@async_test
async def test_unreadable_rules_fail_the_record(kiel_registry, registry, monkeypatch, status, hidden):
    def prepare(self):
        if any(each in self.request.path for each in hidden):
            self.set_status(status)
            self.finish({"error_code": status * 100 + 1, "message": "no"})

    monkeypatch.setattr(server.RegistryHandler, "prepare", prepare)
    monkeypatch.setattr("kiel.schemas.registry.RULES_SECONDS", 0.02)
    kiel_registry.register("orders-value", CUSTOMER)
    kiel_registry.register("orders-value", dict(CUSTOMER, doc="version 2"))
    with pytest.raises(kiel.SchemaError, match="cannot check subject orders-value.*Grant.*ignore_rules=True"):
        await encode(Avro(registry, CUSTOMER), VALUE)
    assert await encode(Avro(registry, CUSTOMER, ignore_rules=True), VALUE) == framed(1, b"\x06123")


@async_test
async def test_producer_waits_for_a_replica_that_lacks_the_new_subject(kiel_registry, registry, monkeypatch):
    monkeypatch.setattr("kiel.schemas.registry.RULES_SECONDS", 600)
    await encode(Avro(registry, CUSTOMER, ignore_rules=True), VALUE)
    kiel_registry.push_errors([404, 404])
    assert await encode(Avro(registry, CUSTOMER), VALUE) == framed(1, b"\x06123")


@async_test
async def test_outage_does_not_bypass_rule(kiel_registry, registry, rules, logbook):
    rules[1] = FIELDS
    await encode(Avro(registry, CUSTOMER, ignore_rules=True), VALUE)
    kiel_registry.push_errors([503, 401])
    with pytest.raises(kiel.SchemaError, match="encryption rule"):
        await encode(Avro(registry, CUSTOMER), VALUE)
    logbook.expect("retrying with backoff")


@pytest.fixture
def throttled(kiel_registry, monkeypatch, logbook):
    """Make the registry answer its next request with 429 and a Retry-After of 200 s."""

    def set_default_headers(self):
        self.set_header("Retry-After", "200")

    monkeypatch.setattr(server.RegistryHandler, "set_default_headers", set_default_headers)
    kiel_registry.register("s", '"int"')
    kiel_registry.register("s", '"long"')
    kiel_registry.push_errors([429])
    yield
    logbook.expect("HTTP 429 (Retry-After: 200 s)")


@async_test
async def test_retry_after_delays_all_requests(kiel_registry, registry, throttled, monkeypatch):
    avro = Avro(registry)
    for schema_id in 1, 1, 1, 1, 2, 2, 2:
        with pytest.raises(NotReady) as caught:
            avro(framed(schema_id, b"\2"))
        await caught.value.future
    assert len(kiel_registry.requests()) == 1 and "Retry-After" in str(caught.value)
    now = clock.now
    monkeypatch.setattr(clock, "now", lambda: now() + 200)
    assert await asyncio.gather(*[decode(avro, framed(each, b"\2")) for each in (1, 2)]) == [1, 1]


@async_test
async def test_retry_after_does_not_delay_other_urls(kiel_registry, throttled):
    with server.EmbeddedRegistry() as second:
        second.register("s", '"int"')
        assert await decode(Avro(Registry([kiel_registry.url, second.url])), framed(1, b"\2")) == 1


def test_retry_after_forms(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1.7e9)
    date = email.utils.formatdate(1.7e9 + 30, usegmt=True)
    headers = ["7", "0.5", date, "9" * 400, "", "-1", "soon", "Wed, 21 Oct 2015 07:28:00 GMT"]
    assert list(map(http_request.parse_retry_after, headers)) == [7, 0.5, 30, 300, 0, 0, 0, 0]
