"""Handlers for tests of seeks under process()."""

import pytest

from tests.support.waiting import until

either_committer = pytest.mark.parametrize("transactional_id", [None, "id"])


class Handler:
    """Hangs at the values in ``blocked``."""

    def __init__(self, blocked=()):
        self.blocked = blocked
        self.started = []

    async def __call__(self, record):
        self.started.append(record.value)
        await until(lambda: record.value not in self.blocked)


async def handled_by_successor(connect, **options):
    handler = Handler()
    async with await connect(**options) as consumer:
        processing = consumer.process(handler)
        await consumer.stop_at("parts")
    await processing
    return sorted(handler.started)


@pytest.fixture(autouse=True)
def long_transactions(monkeypatch):
    """Keep a transaction open for the whole `auto_commit_interval_ms`, so that a test can act before its commit."""
    monkeypatch.setattr("kiel.handlers.process.committer.AWAITED_INTERVAL_SECONDS", float("inf"))
