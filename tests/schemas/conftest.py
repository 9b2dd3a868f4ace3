import pytest


@pytest.fixture
def registry(kiel_registry):
    from kiel.schemas import Registry

    return Registry(kiel_registry.url)


@pytest.fixture(autouse=True)
def short_backoff(monkeypatch):
    monkeypatch.setattr("kiel.schemas.lookup_cache.FIRST_BACKOFF_SECONDS", 0.01)
    monkeypatch.setattr("kiel.schemas.lookup_cache.MAX_BACKOFF_SECONDS", 0.1)
