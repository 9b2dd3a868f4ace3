"""The registry client: subjects, retries, authentication, TLS and failover."""

import asyncio
import json
import logging
import socket

import pytest

import kiel
from kiel.runtime import clock
from kiel.schemas import Avro, Registry, lookup_cache, registry_transport
from kiel.serde.interface import NotReady
from kiel.testing import EmbeddedRegistry
from tests.support.asyncio_loop import async_test
from tests.support.certificates import Authority, server_context
from tests.support.schema_consumers import failure_after
from tests.support.schemas import ORDER, decode, encode, framed


@async_test
async def test_concurrent_callers_share_one_request(kiel_registry, registry):
    kiel_registry.register("s", '"int"')
    assert await asyncio.gather(*[decode(Avro(registry), framed(1, b"\2")) for _ in range(50)]) == [1] * 50
    assert kiel_registry.requests() == [("GET", "/schemas/ids/1?subject=orders-value")]


def test_schema_is_registered_per_subject_across_event_loops(kiel_registry, registry):
    avro = Avro(registry, ORDER)
    for topic, is_key in ("a", False), ("b", False), ("a", True):
        asyncio.run(encode(avro, {"id": 1}, topic, is_key))
    for strategy in "record", "topic-record":
        asyncio.run(encode(Avro(registry, ORDER, subject=strategy), {"id": 1}, "a"))
    assert list(kiel_registry.subjects()) == ["a-value", "b-value", "a-key", "shop.Order", "a-shop.Order"]


@async_test
async def test_schema_ids_are_cached_per_registry(registry):
    with EmbeddedRegistry() as other:
        other.register("s", '"string"')
        assert await encode(Avro(registry, "int"), 0) == framed(1, b"\0")
        assert await encode(Avro(Registry(other.url), "int"), 0) == framed(2, b"\0")


@pytest.mark.parametrize("indent, queries", [(2, [""]), (4, ["", "?normalize=true"])])
@async_test
async def test_schema_lookup_tries_original_text_then_normalized_form(kiel_registry, registry, indent, queries):
    kiel_registry.register("orders-value", json.dumps(ORDER, indent=2))
    avro = Avro(registry, json.dumps(ORDER, indent=indent), register=False)
    assert await encode(avro, {"id": 1}) == framed(1, b"\2\0")
    lookups = [path for method, path in kiel_registry.requests() if method == "POST"]
    assert lookups == ["/subjects/orders-value" + query for query in queries]
    with pytest.raises(kiel.SchemaError, match="subject other-value.*Subject not found"):
        await encode(avro, {"id": 1}, "other")


@pytest.mark.parametrize("data", [b"", b"\0\0\0", b'{"id": 1}', framed(-5, b"\2")])
def test_data_without_schema_id_causes_no_request(kiel_registry, registry, data):
    with pytest.raises(kiel.SchemaMismatchError, match="no valid schema id"):
        Avro(registry)(data)
    assert kiel_registry.requests() == []


@async_test
async def test_outage_is_retried_and_logged_once(kiel_registry, logbook):
    kiel_registry.register("s", '"int"')
    kiel_registry.push_errors([500, 503, 429, 404, 200, 302, 422])
    assert await decode(Avro(Registry(kiel_registry.url, missing_ms=0)), framed(1, b"\2")) == 1
    assert len(logbook.expect("retrying")) == 1


@async_test
async def test_closed_connection_is_an_outage(logbook):
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        registry = Registry("http://127.0.0.1:%d" % server.sockets[0].getsockname()[1])
        assert "unreachable" in await failure_after(2, Avro(registry))
    logbook.expect("unreachable")


def test_push_errors_requires_a_list(kiel_registry):
    with pytest.raises(kiel.ConfigurationError, match="codes must be a list"):
        kiel_registry.push_errors(503)


@async_test
async def test_wrong_url_path_is_retried_with_hint(kiel_registry, logbook):
    assert "check the URL" in await failure_after(2, Avro(Registry(kiel_registry.url + "/wrong", missing_ms=0)))
    logbook.expect("HTTP 404")


@async_test
async def test_unknown_schema_id_error_names_registry_and_is_cached(kiel_registry, monkeypatch):
    avro = Avro(Registry(kiel_registry.url, missing_ms=20))
    for _ in range(2):
        with pytest.raises(kiel.SchemaMismatchError, match=f"schema id 1.*{kiel_registry.url}.*missing_ms=None"):
            await decode(avro, framed(1, b"\2"))
        kiel_registry.register("s", '"int"')
    assert len(kiel_registry.requests()) > 1
    now = clock.now
    monkeypatch.setattr(clock, "now", lambda: now() + lookup_cache.REFUSAL_SECONDS + 1)
    assert await decode(avro, framed(1, b"\2")) == 1


@async_test
async def test_lookup_error_reaches_caller_even_after_cache_expiry(kiel_registry, monkeypatch):
    monkeypatch.setattr(lookup_cache, "REFUSAL_SECONDS", 0)
    with pytest.raises(kiel.SchemaMismatchError):
        await decode(Avro(Registry(kiel_registry.url, missing_ms=20)), framed(1))


@async_test
async def test_unknown_schema_id_is_retried_until_registered_if_missing_ms_is_none(kiel_registry, logbook):
    avro = Avro(Registry(kiel_registry.url, missing_ms=None))
    assert "Schema not found" in await failure_after(4, avro)
    kiel_registry.register("s", '"int"')
    assert await decode(avro, framed(1, b"\2")) == 1
    assert len(logbook.expect("schema id 1")) == 1


@async_test
async def test_failed_lookup_cache_is_bounded(kiel_registry, monkeypatch):
    monkeypatch.setattr(lookup_cache, "MAX_UNRESOLVED", 4)
    avro = Avro(Registry(kiel_registry.url, missing_ms=0))
    for schema_id in [*range(1, 11), 10, 1]:
        with pytest.raises(kiel.SchemaMismatchError):
            await decode(avro, framed(schema_id))
    assert len(kiel_registry.requests()) == 11


@async_test
async def test_missing_reference_raises_schema_error(kiel_registry):
    kiel_registry.register("s", ["Money"], references={"Money": ("money", 1)})
    with pytest.raises(kiel.SchemaError):
        await decode(Avro(Registry(kiel_registry.url, missing_ms=0)), framed(1))


@async_test
async def test_failover_skips_failed_urls_and_keeps_using_the_working_one(kiel_registry, refusing_address, logbook):
    with EmbeddedRegistry() as broken:
        broken.down()
        avro = Avro(Registry([broken.url, "http://" + refusing_address, kiel_registry.url]), "int")
        assert await decode(avro, await encode(avro, 1)) == 1
        assert len(broken.requests()) == 1
    logbook.expect("unreachable")


@async_test
async def test_queued_requests_avoid_failed_url(kiel_registry, logbook):
    with EmbeddedRegistry() as broken:
        broken.down()
        avro = Avro(Registry([broken.url, kiel_registry.url]), "int")
        await asyncio.gather(*[encode(avro, 1, f"topic-{number}") for number in range(12)])
        assert len(broken.requests()) == registry_transport.MAX_CONCURRENT_REQUESTS
    logbook.expect("unreachable")


@async_test
async def test_unknown_id_is_requested_from_every_url(kiel_registry, logbook):
    kiel_registry.register("s", '"int"')
    with EmbeddedRegistry() as lagging, EmbeddedRegistry() as broken:
        broken.down()
        assert await decode(Avro(Registry([lagging.url, broken.url, kiel_registry.url])), framed(1, b"\2")) == 1
    logbook.expect("unreachable")
    logbook.expect("permission")


def test_pending_schema_lookup_is_started_once_per_event_loop(registry):
    async def poll():
        with pytest.raises(NotReady) as caught:
            avro(framed(1))
        return caught.value

    async def cancel(waiting):
        await waiting.cancel()

    avro = Avro(registry)
    loops = [asyncio.new_event_loop() for _ in range(2)]
    errors = [loop.run_until_complete(poll()) for loop in loops * 2]
    for loop, error in zip(loops, errors):
        loop.run_until_complete(cancel(error))
        loop.close()
    assert [len(each.requests) for each in errors] == [1, 1, 0, 0]


@async_test
async def test_unresponsive_registry_times_out(monkeypatch, logbook):
    monkeypatch.setattr(registry_transport, "TIMEOUT_SECONDS", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert "Timeout" in await failure_after(1, Avro(Registry("http://%s:%d" % silent.getsockname())))
    logbook.expect("unreachable")


@async_test
async def test_basic_auth_works_and_wrong_password_is_not_logged(logbook, caplog):
    with EmbeddedRegistry(auth=("ada", "pä:ss")) as server:
        assert await encode(Avro(Registry(server.url, ("ada", "pä:ss")), "int"), 1) == framed(1, b"\2")
        text = await failure_after(2, Avro(Registry(server.url, ("ada", "hunter2"))))
    assert "hunter2" not in text + caplog.text
    assert [each.levelno for each in logbook.records] == [logging.ERROR]
    logbook.expect("HTTP 401")


@pytest.mark.parametrize("is_async", [False, True])
@async_test
async def test_bearer_token_is_cached_until_rejected(logbook, caplog, is_async):
    results = [OSError("hunter2"), "hunter2\n", "expired", "fresh"]

    def token():
        if isinstance(results[0], Exception):
            raise results.pop(0)
        return results.pop(0)

    async def async_token():
        return token()

    with EmbeddedRegistry(auth="fresh") as server:
        avro = Avro(Registry(server.url, async_token if is_async else token), "int")
        assert await decode(avro, await encode(avro, 1)) == 1
    logbook.expect("auth() raised OSError")
    assert "hunter2" not in caplog.text


@async_test
async def test_mutual_tls_verifies_server(tmp_path, logbook):
    authority = Authority(str(tmp_path))
    options = {"ca_certs": authority.path, "certfile": authority.issue("client")}
    with EmbeddedRegistry(ssl_options=server_context(authority.issue("registry"), authority)) as server:
        assert "CERTIFICATE_VERIFY_FAILED" in await failure_after(1, Avro(Registry(server.url)))
        assert await encode(Avro(Registry(server.url, ssl_options=options), "int"), 1) == framed(1, b"\2")
    logbook.expect("unreachable")
    logbook.allow_tls_failures()
