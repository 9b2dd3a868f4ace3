import pytest


@pytest.fixture(autouse=True)
def complete_backfill(monkeypatch):
    """A busy machine must not cut a stream's backfill short."""
    monkeypatch.setattr("kiel.web.stream.startup_backfill.OLDER_RECORDS_SECONDS", 60)
