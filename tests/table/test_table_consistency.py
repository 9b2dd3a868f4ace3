"""Tables agree through moved keys, retention and expired tombstones, and report what delays them."""

import asyncio

import pytest

import kiel
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.embedded import embedded_cluster
from tests.support.tables import write
from tests.support.waiting import until


@pytest.fixture
def outages(logbook):
    yield
    for text in "no broker could be reached", "stalled":
        logbook.allow(text)


@pytest.mark.parametrize("old, new", [(0, 1), (1, 0)])
def test_newer_record_wins_across_partitions(cluster, logbook, old, new):
    async def main():
        changes = []
        async with kiel.Table(cluster.brokers, "parts", on_change=lambda *change: changes.append(change)) as running:
            for partition, timestamp, values in (new, 2000, [2, None]), (old, 1000, [1, 1]):
                for key, value in zip(["tea", "milk"], values):
                    cluster.produce("parts", value, key, partition, timestamp)
                await running.catch_up()
            async with kiel.Table(cluster.brokers, "parts") as loaded:
                assert running == loaded == {"tea": 2}
        assert changes == [("tea", None, 2)]

    run(main())
    logbook.expect("topic parts has keys in several partitions")


def test_retention_removes_keys_and_reports_them(cluster):
    async def main():
        changes = []
        write(cluster, tea=1, milk=1, coffee=1)
        write(cluster, tea=2)
        async with kiel.Table(cluster.brokers, "events", on_change=lambda *change: changes.append(change)) as table:
            cluster.delete_records("events", 0, 2)
            await until(lambda: table == {"tea": 2, "coffee": 1})
        assert changes == [("milk", 1, None)]

    run(main())


def test_catch_up_includes_retention_without_waiting_for_a_fetch(cluster):
    async def main():
        write(cluster, tea=1, milk=1)
        async with kiel.Table(cluster.brokers, "events", max_wait_time=200000) as table:
            await asyncio.sleep(1)
            cluster.delete_records("events", 0, 1)
            await table.catch_up()
            assert table == {"milk": 1}

    run(main())


def test_prefetched_records_expire_too(cluster):
    async def main():
        may_continue = asyncio.Event()
        async with kiel.Table(cluster.brokers, "events", on_change=lambda *_: may_continue.wait()) as table:
            write(cluster, tea=1)
            await table.catch_up()
            cluster.produce_many("events", range(2500), key=str)
            await asyncio.sleep(1)
            cluster.delete_records("events", 0, 2500)
            await asyncio.sleep(1)
            may_continue.set()
            await table.catch_up()
            assert table == {"2499": 2499}

    run(main())


def counting_table(cluster, configs, **settings):
    """Return a table of a new topic with one key, and a list that grows whenever the table reads its value."""
    reads = []
    cluster.create_topic("prices", configs=configs)
    write(cluster, "prices", tea=1)
    return kiel.Table(cluster.brokers, "prices", lambda data: reads.append(data) or int(data), **settings), reads


@pytest.mark.parametrize("retention_ms", [1000, 10000])
@pytest.mark.parametrize("call", ["catch_up", "wait_for"])
def test_table_reloads_after_a_tombstone_has_expired(cluster, logbook, outages, call, retention_ms):
    async def main():
        table, _ = counting_table(cluster, {"cleanup.policy": "compact", "delete.retention.ms": retention_ms})
        async with table:
            cluster.broker_down()
            write(cluster, "prices", tea=None)
            cluster.compact("prices")
            await asyncio.sleep(retention_ms / 1000 + 0.6)
            cluster.compact("prices")
            assert (table, cluster.records("prices")) == ({"tea": 1}, [])
            cluster.broker_up()
            await (table.catch_up() if call == "catch_up" else table.wait_for(kiel.RecordMetadata("prices", 0, 1, 0)))
            assert table == {}

    run(main())
    logbook.expect("may have expired unread")


@pytest.mark.parametrize(
    "policy, retention_ms, outage",
    [("compact", 15000, 5), ("delete", 0, 5), ("compact", 0, 0)],
)
def test_table_does_not_reload_needlessly(cluster, outages, policy, retention_ms, outage):
    async def main():
        table, reads = counting_table(cluster, {"cleanup.policy": policy, "delete.retention.ms": retention_ms})
        async with table:
            cluster.broker_down()
            await asyncio.sleep(outage)
            cluster.broker_up()
            await table.catch_up()
            await asyncio.sleep(7)
        assert len(reads) == 1

    run(main())


def test_load_that_outlasts_tombstones_is_repeated_only_once(cluster, logbook):
    async def main():
        reads = []

        async def slow(data):
            reads.append(data)
            await asyncio.sleep(3.5)
            return int(data)

        cluster.create_topic("prices", configs={"cleanup.policy": "compact", "delete.retention.ms": 1000})
        write(cluster, "prices", tea=1)
        async with kiel.Table(cluster.brokers, "prices", slow) as table:
            await asyncio.sleep(12)
            await table.catch_up()
        assert len(reads) == 2

    run(main())
    logbook.expect("may have expired unread")
    logbook.expect("raise the topic's delete.retention.ms")


@pytest.mark.parametrize("error, loads", [("TOPIC_AUTHORIZATION_FAILED", 1), ("DISCONNECT", 2)])
def test_config_lookup_is_retried_unless_it_is_denied(cluster, logbook, error, loads):
    async def main():
        cluster.push_errors("describe_configs", [getattr(cluster, error, error)])
        configs = {"cleanup.policy": "compact", "delete.retention.ms": 0}
        table, reads = counting_table(cluster, configs, on_change=lambda *_: asyncio.sleep(4))
        async with table:
            write(cluster, "prices", milk=2)
            await asyncio.sleep(8)
            await table.catch_up()
            assert (reads.count(b"1"), table.health()["error"]) == (loads, None)

    run(main())
    logbook.allow("may have expired unread")


def test_waits_end_when_the_record_is_applied_and_name_a_stuck_callback(cluster):
    async def main():
        table = kiel.Table(cluster.brokers, "events", on_change=lambda *_: asyncio.Event().wait())
        async with table, kiel.Producer(cluster.brokers) as producer:
            first, second = await asyncio.gather(*[producer.produce("events", 1, key=key) for key in ("tea", "milk")])
            await table.wait_for(first, timeout_ms=5000)
            assert table == {"tea": 1}
            with pytest.raises(kiel.DeadlineError, match="on_change has been running"):
                await table.wait_for(second, timeout_ms=2000)
            assert "on_change has been running" in table.health()["error"]
        assert table.health()["error"] == "this Table is closed"

    run(main())


def test_catch_up_passes_a_transaction_marker_that_follows_a_coroutine_callback(cluster):
    async def main():
        async with kiel.Table(
            cluster.brokers, "events", on_change=lambda *_: asyncio.sleep(0.2), max_wait_time=9000
        ) as table:
            async with kiel.Producer(cluster.brokers, transactional_id="id") as producer, producer.transaction():
                await producer.produce("events", 1, key="tea")
            await until(lambda: table)
            # The first call ends during the callback, and the second one after it.
            for _ in range(2):
                await table.catch_up(timeout_ms=100)
                await asyncio.sleep(1)

    run(main())


def test_on_change_can_wait_for_its_own_update_and_close_the_table(cluster):
    async def main():
        async def on_change(*change):
            await table.catch_up()
            await table.close()

        async with kiel.Table(cluster.brokers, "events", on_change=on_change) as table:
            write(cluster, tea=1)
            await until(lambda: table.client.closing)

    run(main())


def test_health_clears_an_outage_and_names_the_deserializer(cluster, logbook, outages):
    def deserializer(data):
        raise ConnectionError("the registry is down")

    async def main():
        async with kiel.Table(cluster.brokers, "events", deserializer) as table:
            cluster.broker_down()
            await until(lambda: table.health()["error"] == "no broker is reachable")
            cluster.broker_up()
            await until(lambda: table.health()["error"] is None)
            write(cluster, tea=1)
            with pytest.raises(kiel.DeadlineError, match="partition 0 waits for the deserializer.*registry is down"):
                await table.catch_up(timeout_ms=1000)
            assert "registry is down" in table.health()["error"]

    run(main())
    logbook.expect("is held at offset 0")


def test_health_and_waits_name_an_unavailable_partition(outages):
    async def main():
        with embedded_cluster(brokers=2) as cluster:
            cluster.create_topic("parts", 2)
            async with kiel.Table(cluster.brokers, "parts") as table:
                cluster.broker_down(table.client.cluster.leader("parts", 1))
                with pytest.raises(kiel.DeadlineError, match="partition 1"):
                    await table.catch_up(timeout_ms=5000)
                assert "partition 1" in table.health()["error"]

    run(main())


def test_cancelled_task_shows_in_health_and_connect_restarts_it(cluster):
    async def main():
        before = asyncio.all_tasks()
        async with kiel.Table(cluster.brokers, "events") as table:
            (task,) = asyncio.all_tasks() - before
            task.cancel()
            with pytest.raises(kiel.UsageError, match="was cancelled"):
                await table.wait_for(kiel.RecordMetadata("events", 0, 0, 0))
            assert "was cancelled" in table.health()["error"]
            write(cluster, tea=1)
            await table.connect()
            await table.catch_up()
            assert table == {"tea": 1}

    run(main())
