"""kiel.Table on the embedded cluster."""

import asyncio

import pytest

import kiel
from kiel.protocol.list_offsets import LATEST
from kiel.table import BATCH_RECORDS
from kiel.web import health, metric_collector
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.batches import batch_of
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.tables import write
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until


def problems(table):
    return [each.text for each in health.problems(table)]


def test_table_loads_topic_then_applies_and_reports_changes(cluster):
    async def main():
        changes = []
        write(cluster, "parts", tea=1, coffee=2, milk=3)
        write(cluster, "parts", tea=4, milk=None)
        table = kiel.Table(cluster.brokers, "parts", on_change=lambda *change: changes.append(change))
        for read in len, list, lambda table: table.get("tea"), lambda table: "tea" in table:
            with pytest.raises(kiel.UsageError, match="not loaded"):
                read(table)
        assert problems(table) == ["topic parts is not loaded yet"]
        async with table, kiel.Producer(cluster.brokers) as producer:
            assert (table, changes, problems(table)) == ({"tea": 4, "coffee": 2}, [], [])
            for key, value in ("tea", 5), ("coffee", None), ("absent", None), ("milk", 0):
                await table.wait_for(await producer.produce("parts", value, key=key))
                assert table.get(key) == value
        assert changes == [("tea", 4, 5), ("coffee", 2, None), ("milk", None, 0)]
        assert (table, problems(table)) == ({"tea": 5, "milk": 0}, ["closed"])

    run(main())


def test_load_and_catch_up_wait_behind_an_open_transaction(cluster):
    async def main():
        table = kiel.Table(cluster.brokers, "events", load_timeout_ms=2000)
        async with kiel.Producer(cluster.brokers, transactional_id="id") as producer:
            async with producer.transaction():
                await producer.produce("events", 1, key="inside")
                write(cluster, behind=2)
                with pytest.raises(kiel.DeadlineError, match="load_timeout_ms.*open transactions"):
                    await table.connect()
                assert not table.health()["loaded"]
            async with table:
                assert table == {"inside": 1, "behind": 2}
                transaction = await producer.transaction().begin()
                await producer.produce("events", "aborted", key="inside")
                write(cluster, behind=3)
                with pytest.raises(kiel.DeadlineError, match="timeout_ms"):
                    await table.catch_up(timeout_ms=1000)
                await transaction.abort()
                await table.catch_up()
                assert table == {"inside": 1, "behind": 3}

    run(main())


def test_table_behind_an_open_transaction_is_stale_but_does_not_reload(cluster):
    async def main():
        cluster.create_topic("flags", configs={"cleanup.policy": "compact", "delete.retention.ms": "5000"})
        async with kiel.Table(cluster.brokers, "flags") as table:
            async with kiel.Producer(cluster.brokers, transactional_id="id") as producer, producer.transaction():
                await producer.produce("flags", 1, key="inside")
                await until(lambda: table.health()["stale_ms"] > 8000, 15)
                assert table.health()["error"] == "open transactions block partition 0 at offset 0"
            await until(lambda: table.health()["stale_ms"] < 2000)
            assert (table, table.health()["error"]) == ({"inside": 1}, None)

    run(main())


def test_table_finds_an_added_partition_within_seconds(cluster, logbook):
    async def main():
        write(cluster, tea=1)
        async with kiel.Table(cluster.brokers, "events") as table, kiel.Admin(cluster.brokers) as admin:
            for partition in 1, 2:
                await admin.create_partitions({"events": partition + 1})
                cluster.produce("events", 10 * partition, key="tea", partition=partition)
                await until(lambda: table["tea"] == 10 * partition, 10)

    run(main())
    logbook.expect("has keys in several partitions")


def test_catch_up_passes_trailing_transaction_marker_without_waiting(cluster):
    async def main():
        async with kiel.Table(cluster.brokers, "events", max_wait_time=200000) as table:
            async with kiel.Producer(cluster.brokers, transactional_id="id") as producer:
                transaction = await producer.transaction().begin()
                sent = await producer.produce("events", 1, key="aborted")
                await transaction.abort()
            # Waiting for a call or a fetch to time out would exceed the limit of run().
            await table.wait_for(sent)
            await table.catch_up()
            assert table == {}

    run(main())


def test_catch_up_finds_new_partitions():
    async def main():
        with scripted_cluster() as cluster:
            async with kiel.Table(cluster.addresses, "t") as table:
                cluster.topics["t"] = {0: 1, 1: 1}
                cluster.append("t", 1, batch_of([(1000, b"tea", b"1", None)]))
                await table.catch_up()
                assert table == {"tea": 1}

    run(main())


def test_catch_up_returns_when_all_records_are_deleted(cluster):
    async def main():
        write(cluster, tea=1)
        cluster.delete_records("events", 0, 1)
        async with kiel.Table(cluster.brokers, "events") as table:
            await table.catch_up()
            assert table == {}

    run(main())


def test_reload_of_several_batches_replaces_contents_atomically(cluster):
    count = 3 * BATCH_RECORDS

    async def main():
        changes = []
        states = set()
        new = {str(number): number for number in range(count)}

        def deserializer(data):
            if table.health()["loaded"]:
                states.add(tuple(table))
            return int(data)

        write(cluster, old=1, same=2)
        table = kiel.Table(cluster.brokers, "events", deserializer, on_change=lambda *change: changes.append(change))
        async with table:
            cluster.delete_topic("events")
            cluster.create_topic("events", 2)
            cluster.produce_many("events", range(count), key=str)
            write(cluster, same=2)
            await table.catch_up()
            assert table == dict(new, same=2)
            assert states == {("old", "same")}
            await until(lambda: len(changes) > count)
        assert set(changes) == {("old", 1, None), *((key, None, value) for key, value in new.items())}

    run(main())


def test_catch_up_notices_a_recreated_topic_although_its_metadata_refresh_fails(cluster, logbook):
    async def main():
        write(cluster, tea=1)
        async with kiel.Table(cluster.brokers, "events") as table:
            cluster.push_errors("metadata", [cluster.DISCONNECT] * 8)
            cluster.delete_topic("events")
            cluster.create_topic("events")
            write(cluster, coffee=2)
            await table.catch_up()
            assert table == {"coffee": 2}

    run(main())
    logbook.allow("no broker could be reached")


def test_load_does_not_end_at_the_end_offsets_of_a_recreated_topic(cluster):
    proxy = InterceptingProxy(cluster.brokers[0], ["offset", "metadata"])

    async def recreate_before_end_offsets(request, forward):
        if request.topics[0].partitions[0].timestamp == LATEST:
            # The table buffers the old records meanwhile, and is then slow to notice the new topic.
            await asyncio.sleep(0.1)
            proxy.hooks = {"metadata": delay}
            cluster.delete_topic("events")
            cluster.create_topic("events")
            write(cluster, coffee=2)
        return await forward()

    async def delay(request, forward):
        await asyncio.sleep(0.1)
        return await forward()

    async def main():
        cluster.produce_many("events", range(BATCH_RECORDS + 1), key=str)
        proxy.hooks["offset"] = recreate_before_end_offsets
        async with proxy, kiel.Table(cluster.brokers, "events", address_map=proxy.address_map) as table:
            assert table == {"coffee": 2}

    run(main())


def test_deleted_topic_keeps_the_last_state(cluster, logbook):
    async def main():
        write(cluster, tea=1)
        async with kiel.Table(cluster.brokers, "events") as table:
            cluster.delete_topic("events")
            await until(lambda: table.health()["error"])
            assert table == {"tea": 1}
            cluster.create_topic("events")
            write(cluster, coffee=2)
            await until(lambda: table == {"coffee": 2} and table.health()["error"] is None)

    run(main())
    logbook.expect("serves its last state")


def test_missed_tombstone_causes_a_reload(cluster, logbook):
    async def main():
        write(cluster, tea=1)
        async with kiel.Table(cluster.brokers, "events") as table:
            cluster.broker_down()
            write(cluster, tea=None, coffee=2)
            cluster.delete_records("events", 0, 2)
            cluster.broker_up()
            await table.catch_up()
            assert table == {"coffee": 2}

    run(main())
    logbook.expect("its Table reloads")


def test_outage_serves_the_last_state_and_shows_staleness(cluster, logbook):
    async def main():
        write(cluster, tea=1)
        async with kiel.Table(cluster.brokers, "events") as table:
            await asyncio.sleep(10)
            assert table.health()["stale_ms"] < 2000
            cluster.broker_down()
            with pytest.raises(kiel.DeadlineError):
                await table.catch_up(timeout_ms=20000)
            assert (table, problems(table)) == ({"tea": 1}, [])
            assert table.health()["stale_ms"] > 17000 and table.client.lag("events") == {0: None}
            assert table.health()["error"] == "no broker is reachable"
            samples = list(metric_collector.gather({"table": table}))[-1]
            assert samples[metric_collector.TABLE_STALENESS][0][1] > 17
            assert samples[metric_collector.TABLE_KEYS][0][1] == 1
            cluster.broker_up()
            await until(lambda: table.health()["stale_ms"] < 2000)

    run(main(), 120)
    for text in "no broker could be reached", "stalled":
        logbook.allow(text)


def test_unhashable_key_raises_from_connect_and_from_waits(cluster, logbook):
    async def main():
        async with kiel.Table(cluster.brokers, "events", key_deserializer=bytes.split) as running:
            write(cluster, tea=1)
            new = kiel.Table(cluster.brokers, "events", key_deserializer=bytes.split)
            for call in running.catch_up, new.__aenter__:
                with pytest.raises(kiel.ConfigurationError, match="offset 0 cannot be hashed.*key_deserializer"):
                    await call()
            assert "cannot be hashed" in running.health()["error"]

    run(main())
    logbook.expect("cannot be hashed")


def test_reload_reports_values_that_cannot_be_compared(cluster):
    class Array(bytes):
        def __eq__(self, other):
            raise ValueError("the truth value is ambiguous")

        __ne__ = __eq__

    async def main():
        keys = []
        write(cluster, tea=1)
        async with kiel.Table(cluster.brokers, "events", Array, on_change=lambda key, *_: keys.append(key)) as table:
            view = table.keys()
            cluster.delete_topic("events")
            cluster.create_topic("events")
            write(cluster, tea=1, milk=2)
            await table.catch_up()
            await asyncio.sleep(10)
            assert (keys, view, table.health()["error"]) == (["tea", "milk"], {"tea", "milk"}, None)

    run(main())


def test_catch_up_notices_a_recreated_topic_behind_a_retriable_metadata_error(cluster):
    async def main():
        write(cluster, tea=1, milk=1)
        async with kiel.Table(cluster.brokers, "events") as table:
            cluster.push_errors("metadata", ["LEADER_NOT_AVAILABLE"] * 8)
            cluster.delete_topic("events")
            cluster.create_topic("events")
            write(cluster, coffee=2)
            await table.catch_up()
            assert table == {"coffee": 2}

    run(main())


def test_async_deserializers_work_and_on_change_failure_is_logged(cluster, logbook):
    async def number(data):
        await asyncio.sleep(0)
        return int(data)

    async def on_change(key, old, new):
        raise asyncio.CancelledError() if key == 1 else ValueError("broken")

    async def main():
        async with kiel.Table(cluster.brokers, "events", number, number, on_change) as table:
            cluster.produce_many("events", [1, 2, 3], key=str)
            await table.catch_up()
            assert table == {1: 1, 2: 2, 3: 3}

    run(main())
    logbook.expect("on_change for topic events failed")


def test_run_until_stopped_closes_table(cluster):
    async def main():
        table = kiel.Table(cluster.brokers, "events")
        await table.connect()
        waiting = asyncio.ensure_future(kiel.run_until_stopped(table))
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert waiting.cancelled()
        await kiel.run_until_stopped(table, asyncio.sleep(0))
        with pytest.raises(kiel.ClosedError):
            await table.catch_up()

    run(main())


def test_invalid_settings_and_arguments_raise_descriptive_errors(cluster):
    async def main():
        with pytest.raises(kiel.ConfigurationError, match="remove partitions"):
            kiel.Table(cluster.brokers, "events", partitions={"events": [0]})
        with pytest.raises(kiel.ConfigurationError, match="remove out_of_range_reset"):
            kiel.Table(cluster.brokers, "events", out_of_range_reset="latest")
        with pytest.raises(kiel.UnknownSettingError, match="Table has no setting on_changed; did you mean on_change"):
            kiel.Table(cluster.brokers, "events", on_changed=print)
        with pytest.raises(kiel.UnknownTopicError):
            await kiel.Table(cluster.brokers, "missing").__aenter__()
        async with kiel.Table(cluster.brokers, "events") as table:
            for sent in None, kiel.RecordMetadata("parts", 0, 0, 0), kiel.RecordMetadata("events", 0, -1, 0):
                with pytest.raises(kiel.UsageError, match="wait_for"):
                    await table.wait_for(sent)

    run(main())


def test_short_load_timeout_names_the_topics_error(cluster):
    async def main():
        cluster.topic_error("events", "UNKNOWN_TOPIC_OR_PARTITION")
        table = kiel.Table(cluster.brokers, "events", load_timeout_ms=500, max_wait_time=60000)
        with pytest.raises(kiel.DeadlineError, match="UNKNOWN_TOPIC_OR_PARTITION"):
            await table.connect()
        await table.close()

    run(main())
