"""``kiel replay`` while it waits for a member to read the replay topic."""

import asyncio
import types

import pytest

import kiel
from kiel.cli.commands.records import replay_readers
from tests.support.asyncio_loop import async_test
from tests.support.replays import replay

DEAD = "dlq.shop.baskets"
RETRY = "retry.shop.baskets.0s"


@pytest.mark.real_time
@async_test
async def test_records_that_another_run_replays_during_the_wait_are_skipped(kiel_cluster, capsys, monkeypatch):
    for topic in "baskets", DEAD:
        kiel_cluster.create_topic(topic, 1)
    origin = {"topic": "baskets", "partition": "0", "offset": "7", "group": "shop"}
    kiel_cluster.produce(DEAD, "a", headers={"__dlq.errors." + name: text for name, text in origin.items()})
    # The first run stays in its wait until the second has finished.
    is_waiting = asyncio.Event()
    may_continue = asyncio.Event()

    async def sleep(seconds):
        is_waiting.set()
        await may_continue.wait()

    monkeypatch.setattr(replay_readers, "asyncio", types.SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(replay_readers, "WAIT_SECONDS", 600)
    first = asyncio.create_task(replay(kiel_cluster.brokers, DEAD))
    await is_waiting.wait()
    assert "for a member of group shop to read %s[0]" % RETRY in capsys.readouterr().err
    async with kiel.Admin(kiel_cluster.brokers) as admin:
        await admin.set_offsets("shop", {RETRY: {0: 0}})
    await replay(kiel_cluster.brokers, DEAD)
    may_continue.set()
    await first
    assert kiel_cluster.values(RETRY) == ["a"]
    assert capsys.readouterr().err == ""
