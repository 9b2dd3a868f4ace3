"""The committed offsets of workers with `partitions`: their tag, their restoration, and a missing coordinator."""

import asyncio

import pytest

import kiel
from kiel.coordination.offsets import commit_tags
from kiel.coordination.starts import group_start
from kiel.runtime import clock
from tests.support.asyncio_loop import async_test
from tests.support.consuming import gathered
from tests.support.embedded import embedded_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

VANISHED = "t[0] have vanished"


@pytest.fixture
def cluster():
    with embedded_cluster(brokers=1) as cluster:
        cluster.create_topic("t", 1)
        for value in range(3):
            cluster.produce("t", value, key=str(value))
        cluster.track_requests()
        yield cluster


def worker_of(cluster, **options):
    options.setdefault("auto_offset_reset", "earliest")
    return kiel.ManagedConsumer(cluster.brokers, "g", partitions={"t": [0]}, **options)


def remove_topic_ids(cluster):
    for api, highest in ("metadata", 9), ("fetch", 11), ("offset_commit", 8), ("offset_fetch", 7):
        cluster.set_api_versions(api, 4, highest)


async def stored(admin):
    return (await admin.committed("g", metadata=True)).get("t", {}).get(0)


async def commit_all(worker, **options):
    await gathered(worker, "t", 3, start=None)
    worker.acknowledge()
    await worker.commit_offsets(**options)


@pytest.mark.parametrize("is_at_close", [False, True])
@pytest.mark.parametrize("way", ["auto", "own metadata", "inherited", "transaction", "process", "exactly once"])
@async_test
async def test_vanished_offset_is_restored_by_refresh_and_reported_by_close(cluster, logbook, way, is_at_close):
    options = {} if is_at_close else {"offset_refresh_ms": 2000}
    running = []
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.set_offsets("g", {"t": {0: 3 if way == "inherited" else 0}})
        async with worker_of(cluster, autocommit=way not in ("own metadata", "transaction"), **options) as worker:
            await worker.wait_until_ready()
            if way == "auto":
                await gathered(worker, "t", 3, start=None)
                worker.acknowledge()
            elif way == "own metadata":
                await commit_all(worker, metadata="mine")
            elif way == "transaction":
                async with kiel.Producer(cluster.brokers, transactional_id="x") as producer:
                    async with producer.transaction(worker):
                        await gathered(worker, "t", 3, start=None)
            elif way != "inherited":
                name = "x" if way == "exactly once" else None
                running.append(worker.process(lambda record: None, on_failure="skip", transactional_id=name))
            before = await until(lambda: stored(admin), accept=lambda found: found.offset == 3)
            await admin.delete_groups("g", workers_stopped=True)
            if not is_at_close:
                await until(lambda: stored(admin))
        await asyncio.gather(*running)
        assert await stored(admin) == (None if is_at_close else before)
    assert commit_tags.is_from_worker(before.metadata) == (way not in ("own metadata", "inherited"))
    assert len(logbook.expect("--offsets t:0=3" if is_at_close else VANISHED)) == 1


@async_test
async def test_failed_restore_is_retried_and_logged_once(cluster, logbook):
    async with kiel.Admin(cluster.brokers) as admin, worker_of(cluster, offset_refresh_ms=2000) as worker:
        await commit_all(worker)
        await admin.delete_groups("g", workers_stopped=True)
        cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 3)
        assert (await until(lambda: stored(admin))).offset == 3
    assert len(logbook.expect(VANISHED)) == 1


@pytest.mark.parametrize("has_ids_in_commits", [False, True])
@async_test
async def test_offset_of_a_recreated_topic_is_not_restored(cluster, logbook, has_ids_in_commits):
    if not has_ids_in_commits:
        cluster.set_api_versions("offset_commit", 2, 8)
        cluster.set_api_versions("offset_fetch", 1, 8)
    async with kiel.Admin(cluster.brokers) as admin:
        async with worker_of(cluster, autocommit=False, offset_refresh_ms=2000, max_wait_time=10) as worker:
            await commit_all(worker)
            # Without fetches, the worker does not notice the new topic.
            worker.pause("t")
            cluster.clear_requests()
            await until(lambda: cluster.requests("offset_commit"))
            cluster.delete_topic("t")
            cluster.create_topic("t", 1)
            cluster.clear_requests()
            await until(lambda: len(cluster.requests("offset_fetch")) >= 4)
        assert await stored(admin) is None
    logbook.allow("topic t")


@async_test
async def test_offset_of_a_recreated_topic_without_an_id_is_not_restored(cluster, logbook):
    remove_topic_ids(cluster)
    async with kiel.Admin(cluster.brokers) as admin:
        async with worker_of(cluster, autocommit=False) as worker:
            await commit_all(worker)
            cluster.delete_topic("t")
            cluster.create_topic("t", 1)
            cluster.produce("t", 7)
            assert await gathered(worker, "t", 1, start=None) == [7]
        assert await stored(admin) is None
    logbook.allow("t[0]")


@async_test
async def test_vanished_offset_without_a_topic_id_is_only_reported(cluster, logbook):
    remove_topic_ids(cluster)
    async with worker_of(cluster, autocommit=False, offset_refresh_ms=2000) as worker:
        await commit_all(worker)
        cluster.delete_topic("t")
        cluster.create_topic("t", 1)
        cluster.produce_many("t", range(10, 15))
        cluster.clear_requests()
        await until(lambda: len(cluster.requests("offset_fetch")) >= 6)
        assert not cluster.requests("offset_commit")
        assert len(logbook.expect("--offsets t:0=3")) == 1
    async with worker_of(cluster) as successor:
        assert await gathered(successor, "t", 5, start=None) == [10, 11, 12, 13, 14]
    # The first worker's log check has noticed the new topic.
    logbook.expect("truncated or recreated")


@async_test
async def test_offsets_of_every_send_offsets_call_are_restored(cluster, logbook):
    cluster.create_topic("u", 1)
    cluster.produce_many("u", range(2))
    options = dict(partitions={"t": [0], "u": [0]}, autocommit=False, offset_refresh_ms=2000)
    async with kiel.Admin(cluster.brokers) as admin, kiel.Producer(cluster.brokers, transactional_id="x") as producer:
        await admin.set_offsets("g", {"t": {0: 0}, "u": {0: 0}})
        async with kiel.ManagedConsumer(cluster.brokers, "g", **options) as worker:
            await worker.wait_until_ready()
            async with producer.transaction() as transaction:
                await transaction.send_offsets(worker, {"t": {0: 3}})
                await transaction.send_offsets(worker, {"u": {0: 2}})
            await admin.delete_groups("g", workers_stopped=True)
            restored = await until(lambda: admin.committed("g"), accept=lambda found: len(found) == 2)
    assert restored == {"t": {0: 3}, "u": {0: 2}}
    logbook.expect("have vanished")


@pytest.mark.parametrize("limit, has_tag", [(4096, True), (55, False)])
@async_test
async def test_tag_never_displaces_the_group_start(limit, has_tag):
    with embedded_cluster(brokers=1, configs={"offset.metadata.max.bytes": limit}) as cluster:
        cluster.create_topic("t", 1)
        worker = worker_of(cluster, auto_offset_reset="latest")
        worker.name = "w"
        async with kiel.Admin(cluster.brokers) as admin, worker:
            await worker.wait_until_ready()
            await worker.commit_offsets({"t": {0: 0}})
            metadata = (await stored(admin)).metadata
    assert group_start.read(metadata).partition_count == 1
    assert commit_tags.is_from_worker(metadata) == has_tag


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize("error", ["GROUP_AUTHORIZATION_FAILED", "COORDINATOR_NOT_AVAILABLE"])
@async_test
async def test_close_is_prompt_if_process_has_found_no_coordinator(cluster, logbook, error, is_connected):
    cluster.push_errors("find_coordinator", [error] * 200)
    worker = worker_of(cluster)
    if is_connected:
        await worker.connect()
    processing = worker.process(lambda record: None, on_failure="skip")
    await until(lambda: len(cluster.requests("find_coordinator")) >= 4)
    began = clock.now()
    await worker.close()
    await asyncio.gather(processing, return_exceptions=True)
    assert clock.now() - began < 3
    logbook.allow(error)
