"""A Registry with a TokenProvider."""

import asyncio

import kiel
from kiel.sasl import TokenProvider
from kiel.schemas import Avro, Registry
from kiel.testing import EmbeddedRegistry
from tests.support.asyncio_loop import async_test
from tests.support.schema_consumers import failure_after
from tests.support.schemas import encode
from tests.support.secrets import PASSWORD, WRONG_PASSWORD
from tests.support.token_issuer import CLIENT_ID, HANG, TokenIssuer, http
from tests.support.waiting import until


def issued(token):
    return http(200, {"access_token": token, "expires_in": 3600})


@async_test
async def test_rejected_token_is_replaced_and_the_new_one_is_shared(logbook):
    with TokenIssuer() as issuer, EmbeddedRegistry(auth="fresh") as server:
        provider = TokenProvider(issuer.url, CLIENT_ID, PASSWORD)
        issuer.reply = issued("revoked")
        await provider()
        issuer.reply = issued("fresh")
        avro = Avro(Registry(server.url, provider), "int")
        await encode(avro, 1)
        await encode(avro, 1, "other")
        assert await provider() == "fresh" and len(issuer.requests) == 2
    logbook.expect("HTTP 401")


@async_test
async def test_registry_uses_the_providers_current_token(tmp_path):
    (tmp_path / "token").write_text("first")
    with EmbeddedRegistry(auth="first") as server:
        avro = Avro(Registry(server.url, TokenProvider(token_file=tmp_path / "token")), "int")
        await encode(avro, 1)
        (tmp_path / "token").write_text("second")
        server._state.authorization = "Bearer second"
        await encode(avro, 1, "other")


@async_test
async def test_error_shows_the_issuers_reason(kiel_registry, logbook):
    with TokenIssuer() as issuer:
        avro = Avro(Registry(kiel_registry.url, TokenProvider(issuer.url, CLIENT_ID, WRONG_PASSWORD)), "int")
        assert "HTTP 401: invalid_client" in await failure_after(1, avro)
    logbook.expect("invalid_client")


@async_test
async def test_close_aborts_the_token_request(kiel_cluster, kiel_registry, logbook):
    with TokenIssuer() as issuer:
        issuer.reply = HANG
        provider = TokenProvider(issuer.url, CLIENT_ID, PASSWORD, timeout_ms=600000)
        producer = kiel.Producer(kiel_cluster.brokers, Avro(Registry(kiel_registry.url, provider), "int"))
        await producer.connect()
        sending = producer.produce("orders", 1)
        await until(lambda: issuer.requests)
        await asyncio.gather(producer.close(10), sending, return_exceptions=True)
        await until(lambda: not issuer.streams, 15)
    logbook.allow("not acknowledged")
