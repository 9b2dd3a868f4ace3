"""Subclasses with their own PartitionAllocator hand a partition over after its batch is committed."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.coordination.standalone import allocator_member
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected
from tests.support.own_group import OwnGroupConsumer
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


class Group:
    """Its members append to ``handled``, and finish a batch only while ``may_finish`` is set."""

    def __init__(self, cluster, zookeeper):
        self.cluster = cluster
        self.zookeeper = zookeeper
        self.handled = []
        self.may_finish = asyncio.Event()

    def produce(self, values):
        for value in values:
            self.cluster.produce("t", value, partition=value % 2)

    async def join(self):
        return await connected(OwnGroupConsumer(self.cluster.brokers, "g", self.zookeeper.hosts, max_wait_time=50))

    async def consume(self, consumer):
        with contextlib.suppress(kiel.ClosedError):
            while True:
                batch = await consumer.consume("t")
                self.handled += batch
                if batch:
                    await self.may_finish.wait()


@pytest.fixture
def group(kiel_cluster, kiel_zookeeper):
    kiel_cluster.create_topic("t", 2)
    group = Group(kiel_cluster, kiel_zookeeper)
    group.produce(range(10))
    return group


@pytest.mark.parametrize("has_loop", [False, True])
@async_test
async def test_rolling_deploy_repeats_nothing(group, has_loop):
    async def handle(batch):
        group.handled += batch
        await group.may_finish.wait()

    def start(consumer):
        if has_loop:
            return kiel.consume_until_closed(consumer, "t", handle, batch=True)
        return asyncio.ensure_future(group.consume(consumer))

    old = await group.join()
    old_task = start(old)
    await until(lambda: len(group.handled) == 10)
    new = await group.join()
    new_task = start(new)
    await until(lambda: len(old.allocator.places) == 1 and "t" in new.synced_offsets)
    assert old.allocation == {"t": [0, 1]} and not new.health()["assigned"].get("t")
    group.may_finish.set()
    await until(lambda: len(old.allocation["t"]) == 1 and new.health()["assigned"].get("t"))
    group.may_finish.clear()
    group.produce(range(10, 12))
    await until(lambda: len(group.handled) >= 12)
    stopping = asyncio.ensure_future(kiel.shut_down(old, old_task))
    group.may_finish.set()
    await stopping
    group.produce(range(12, 20))
    await until(lambda: {18, 19} <= set(group.handled))
    await kiel.shut_down(new, new_task)
    assert sorted(group.handled) == list(range(20))


@async_test
async def test_unacknowledged_batch_does_not_delay_another_topic(group, monkeypatch):
    monkeypatch.setattr(allocator_member, "DRAIN_SECONDS", 3600)
    group.cluster.create_topic("rare", 2)
    for partition in 0, 1:
        group.cluster.produce("rare", partition, partition=partition)
    group.may_finish.set()
    old = await group.join()
    assert len(list(await until(lambda: old.consume("rare")))) == 2
    tasks = [asyncio.ensure_future(group.consume(old))]
    await until(lambda: len(group.handled) == 10)
    new = await group.join()
    tasks.append(asyncio.ensure_future(group.consume(new)))
    await until(lambda: new.health()["assigned"].get("t"))
    assert old.allocation["rare"] == [0, 1]
    old.acknowledge("rare")
    await until(lambda: len(old.allocation["rare"]) == 1)
    await kiel.shut_down(old, new, *tasks)
    assert sorted(group.handled) == list(range(10))


@pytest.mark.parametrize("is_acknowledged", [False, True])
@async_test
async def test_member_that_makes_no_call_hands_over(group, is_acknowledged, monkeypatch, logbook):
    if not is_acknowledged:
        monkeypatch.setattr(allocator_member, "DRAIN_SECONDS", 0.05)
    group.may_finish.set()
    old = await group.join()
    assert len(list(await until(lambda: old.consume("t")))) == 10
    if is_acknowledged:
        old.acknowledge("t")
    new = await group.join()
    task = asyncio.ensure_future(group.consume(new))
    group.produce([10, 11])
    await until(lambda: {10, 11} & set(group.handled))
    assert len(group.handled) == (1 if is_acknowledged else 6)
    await kiel.shut_down(old, new, task, drain_ms=0)
    if not is_acknowledged:
        logbook.expect("with unacknowledged records")
        logbook.expect("shutdown stopped waiting for unacknowledged records of t")
