"""Hosted registry features: contexts, permissions, extra headers and schemas that were registered in advance."""

import asyncio
import contextlib
import json

import pytest
from tornado import httpserver, netutil, web

import kiel
from kiel.schemas import Avro, Json, JsonSchema, Protobuf, Registry
from kiel.serde import interface as serde_interface
from kiel.serde.interface import NotReady
from tests.support.asyncio_loop import async_test
from tests.support.schema_models import dataclass
from tests.support.schemas import ORDER, decode, encode, framed, nested_message, record


@contextlib.asynccontextmanager
async def scripted_registry(responses, requests=None):
    """Run a registry that serves `responses`, {path and query: body}, and 404 for anything else. Yield its URL."""

    class Handler(web.RequestHandler):
        def get(self):
            if requests is not None:
                requests.append(self.request)
            self.set_status(200 if self.request.uri in responses else 404)
            self.finish(responses.get(self.request.uri, {"error_code": 40403, "message": "Schema not found"}))

    (listener,) = netutil.bind_sockets(0, "127.0.0.1")
    server = httpserver.HTTPServer(web.Application([(".*", Handler)], log_function=lambda _: None))
    server.add_sockets([listener])
    try:
        yield "http://127.0.0.1:%d" % listener.getsockname()[1]
    finally:
        server.stop()
        await server.close_all_connections()


@pytest.mark.parametrize("padding", [0, 5000])
@async_test
async def test_schema_id_and_references_resolve_in_subject_context(padding):
    def response(schema, **fields):
        return dict(fields, schema=json.dumps(schema) + " " * padding)

    linked = {"subject": ":.eu:payments-value", "references": [{"name": "Payment", "subject": "payment", "version": 1}]}
    responses = {
        "/schemas/ids/1?subject=users-value": response(record("User", id="int")),
        "/schemas/ids/1?subject=payments-value": response("Payment", **linked),
        "/subjects/%3A.eu%3Apayment/versions/1?deleted=true": response(record("Payment", cents="int")),
    }
    async with scripted_registry(responses) as url:
        avro = Avro(Registry(url))
        data = framed(1, b"\2")
        for topic, value in [("payments", {"cents": 1}), ("users", {"id": 1})] * 2:
            assert (
                await serde_interface.when_ready(lambda topic=topic: avro.decoder(topic, False)(data), 60000) == value
            )
        assert avro(data) == {"id": 1}


@async_test
async def test_prefetch_caches_schema_for_topic_subject(kiel_registry, registry):
    avro = Avro(registry)
    data = framed(kiel_registry.register("s", '"int"'), b"\2")
    await asyncio.gather(*avro.prefetch([(data, None)], False, "orders"))
    assert avro.decoder("orders", False)(data) == 1


@pytest.mark.parametrize("strategy", ["topic", "topic-record"])
@async_test
async def test_unknown_schema_id_is_retried_unless_subject_is_readable(
    kiel_registry, registry, logbook, monkeypatch, strategy
):
    monkeypatch.setattr("kiel.schemas.registry.DEFAULT_MISSING_SECONDS", 0)
    avro = Avro(Registry(kiel_registry.url), ORDER, subject=strategy)
    # Another event type may have another ACL.
    kiel_registry.register("orders-shop.Order", ORDER)
    attempts = 0
    while attempts < 3:
        with pytest.raises(NotReady) as caught:
            avro.decoder("orders", False)(framed(9))
        attempts = caught.value.attempts
        await caught.value.future
    assert "permission" in str(caught.value) and len(logbook.expect("permission")) == 1
    with pytest.raises(kiel.SchemaMismatchError, match="cannot find schema id 9"):
        await decode(Avro(Registry(kiel_registry.url, missing_ms=0), ORDER, subject=strategy), framed(9))
    if strategy == "topic":
        kiel_registry.register("orders-value", ORDER)
        with pytest.raises(kiel.SchemaMismatchError, match="cannot find schema id 9"):
            await decode(avro, framed(9))


@async_test
async def test_extra_headers_are_sent_to_registry():
    requests = []
    async with scripted_registry({"/schemas/ids/1?subject=orders-value": {"schema": '"int"'}}, requests) as url:
        registry = Registry(url, lambda: "token", headers={"target-sr-cluster": "lsrc-1", "accept": "text/json"})
        assert await decode(Avro(registry), framed(1, b"\2")) == 1
    sent = [requests[0].headers[name] for name in ("target-sr-cluster", "Accept", "Authorization")]
    assert sent == ["lsrc-1", "text/json", "Bearer token"]


@pytest.mark.parametrize(
    "headers",
    [
        ["hunter2"],
        {"a": "hunter2\r\nb: c"},
        {"a: hunter2": "b"},
        {"a": 1},
        {"authorization": "hunter2"},
        {"content-length": "1"},
    ],
)
def test_invalid_headers_are_rejected_without_leaking_values(kiel_registry, headers):
    with pytest.raises(kiel.ConfigurationError, match="header") as caught:
        Registry(kiel_registry.url, ("ada", "secret"), headers=headers)
    assert "hunter2" not in str(caught.value)


@async_test
async def test_register_latest_encodes_with_registered_schema(kiel_registry, registry):
    kiel_registry.register("orders-value", record("shop.Order", total=("int", 3), id="int"))
    kiel_registry.register("json-value", {"required": ["id"]}, "JSON")
    assert await encode(Avro(registry, ORDER, register="latest"), {"id": 1}) == framed(1, b"\6\2")
    with pytest.raises(kiel.SchemaMismatchError, match="required"):
        await encode(JsonSchema(registry, {}, register="latest"), {}, "json")
    assert {method for method, _ in kiel_registry.requests()} == {"GET"}
    with pytest.raises(kiel.ConfigurationError, match='True, False or "latest"'):
        Avro(registry, register="last")


@async_test
async def test_register_latest_uses_message_indexes_of_registered_protobuf(kiel_registry, registry):
    text = """syntax = "proto3"; // message Comment {
        option (note) = { message: "message Text {" }; enum Kind { A = 0; } /* } */
        message Events { oneof body { string message = 1; } message A {} message B {} message Order {} }"""
    order = nested_message()
    protobuf = Protobuf(registry, order, register="latest")
    kiel_registry.register("orders-value", text, "PROTOBUF")
    kiel_registry.register("other-value", "message Other {}", "PROTOBUF")
    assert await encode(protobuf, order(id=1)) == framed(1, b"\4\0\4\x08\1")
    with pytest.raises(kiel.SchemaError, match="does not define the message shop.Events.Order"):
        await encode(protobuf, order(), "other")


def test_schema_id_header_is_dropped_only_for_registry_formats(registry):
    headers = {b"__value_schema_id": b"v", "__key_schema_id": b"k"}
    assert serde_interface.without_id_header(headers, Avro(registry), False) == [("__key_schema_id", b"k")]
    assert serde_interface.without_id_header(headers, Avro(registry), True) == [(b"__value_schema_id", b"v")]
    for serializer in bytes, Json(dataclass("Order")):
        assert serde_interface.without_id_header(headers, serializer, False) is headers
