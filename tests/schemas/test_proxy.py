"""Schema Registry requests through tinyproxy."""

import pytest

from kiel.schemas import Avro, Registry
from kiel.testing import EmbeddedRegistry
from tests.support.asyncio_loop import async_test
from tests.support.certificates import Authority, server_context
from tests.support.schema_consumers import failure_after
from tests.support.schemas import decode, encode
from tests.support.secrets import PASSWORD, WRONG_PASSWORD, found_in
from tests.support.tinyproxy import Tinyproxy


@pytest.fixture(autouse=True)
def no_exceptions(monkeypatch):
    monkeypatch.setenv("no_proxy", "")


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("source", ["variable", "setting", "disabled"])
@async_test
async def test_schemas_are_registered_and_fetched_through_the_proxy(tmp_path, monkeypatch, scheme, source):
    authority = Authority(str(tmp_path))
    context = server_context(authority.issue("registry")) if scheme == "https" else None
    auth = "user", PASSWORD
    with EmbeddedRegistry(auth, context) as server, Tinyproxy([server.url], PASSWORD) as proxy:
        monkeypatch.setenv(scheme + "_proxy", "" if source == "setting" else proxy.url)
        setting = {"variable": None, "setting": proxy.url, "disabled": False}[source]
        writer, reader = (
            Registry(server.url, auth, context and {"ca_certs": authority.path}, proxy=setting) for _ in "wr"
        )
        assert await decode(Avro(reader), await encode(Avro(writer, "int"), 7)) == 7
        assert len(proxy.requests) == (0 if source == "disabled" else len(server.requests()))


@async_test
async def test_error_names_the_proxy_without_its_credentials(kiel_registry, logbook):
    with Tinyproxy([kiel_registry.url], PASSWORD) as proxy:
        registry = Registry(kiel_registry.url, proxy=proxy.url.replace(PASSWORD, WRONG_PASSWORD))
        text = await failure_after(2, Avro(registry))
    assert "via the proxy http://" + proxy.address in text and found_in(text) == []
    assert kiel_registry.requests() == []
    logbook.expect(proxy.address)
