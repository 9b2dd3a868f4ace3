"""A worker can connect while another thread imports multiprocessing, or after a fork that interrupted the import."""

import sys
import types

import pytest

import kiel
from kiel.runtime import exit_hooks
from tests.support.asyncio_loop import async_test


@pytest.mark.embedded
@async_test
async def test_forked_worker_produces_while_multiprocessing_is_half_imported(cluster, monkeypatch):
    monkeypatch.setattr(exit_hooks, "_watched_process_id", 0)
    for name in "multiprocessing", "multiprocessing.process":
        monkeypatch.setitem(sys.modules, name, types.ModuleType(name))
    async with kiel.Producer(cluster.brokers) as producer:
        await producer.produce("events", 1)
    assert cluster.values("events") == [1]
