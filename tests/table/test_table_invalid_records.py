"""A Table never serves a value that an invalid record has replaced."""

import asyncio
import json

import pytest

import kiel
from kiel.web import check_health
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.tables import write


async def decode_later(data):
    await asyncio.sleep(0)
    return data.decode()


async def parse_later(data):
    await asyncio.sleep(0)
    return json.loads(data)


deserializers = pytest.mark.parametrize(
    "options",
    [{}, {"key_deserializer": bytes.decode}, {"key_deserializer": decode_later, "deserializer": parse_later}],
    ids=["default", "function", "coroutine"],
)


def write_invalid(cluster, key, topic="events", **options):
    cluster.produce(topic, b"", key=key, serializer=bytes, **options)


def assert_invalid(table, key):
    reads = [
        lambda: table[key],
        lambda: table.get(key, 0),
        lambda: key in table,
        lambda: key in table.keys(),
        lambda: next(iter(table.items())),
        lambda: list(table.values()),
        lambda: dict(table),
        lambda: table == {},
        table.copy,
    ]
    for read in reads:
        with pytest.raises(kiel.DeserializationError) as raised:
            read()
        assert raised.value.record.key == key.encode()


def assert_incomplete(table, keys):
    assert (list(table), len(table)) == (keys, len(keys))
    reads = [
        lambda: table["absent"],
        lambda: table.get("absent"),
        lambda: "absent" in table,
        lambda: next(iter(table.items())),
        lambda: list(table.values()),
        lambda: table == {},
        table.copy,
    ]
    for read in reads:
        with pytest.raises(kiel.DeserializationError, match="incomplete.*key_deserializer") as raised:
            read()
        assert raised.value.record.key == b"\xff"


@deserializers
def test_key_raises_until_a_valid_record_or_tombstone_replaces_it(cluster, logbook, options):
    async def main():
        changes = []
        write(cluster, tea=1, coffee=2, milk=3)
        async with kiel.Table(
            cluster.brokers, "events", on_change=lambda *each: changes.append(each), **options
        ) as table:
            items = table.items()
            for key, repair in ("tea", 4), ("coffee", None):
                write_invalid(cluster, key)
                write_invalid(cluster, key)
                await table.catch_up()
                assert_invalid(table, key)
                assert (sorted(table), len(table)) == (["coffee", "milk", "tea"], 3)
                assert (table["milk"], table.get("absent"), "absent" in table) == (3, None, False)
                assert (table.health()["invalid_values"], check_health([table])["problems"]) == (1, [])
                write(cluster, **{key: repair})
                await table.catch_up()
            assert dict(items) == {"tea": 4, "milk": 3}
            assert changes == [("tea", 1, None), ("tea", None, 4), ("coffee", 2, None)]
            assert (table.health()["invalid_values"], table.health()["skipped"]) == (0, 4)
            # Lookups are the dict's own again.
            assert type(table.__getitem__.__self__) is dict

    run(main())
    logbook.expect("reading its key raises")


@deserializers
def test_load_applies_invalid_records_in_log_order(cluster, logbook, options):
    async def main():
        write(cluster, tea=1)
        write_invalid(cluster, "tea")
        write_invalid(cluster, "coffee")
        write(cluster, coffee=2)
        async with kiel.Table(cluster.brokers, "events", **options) as table:
            assert_invalid(table, "tea")
            assert table["coffee"] == 2

    run(main())
    logbook.expect("reading its key raises")


def test_latest_record_decides_for_a_key_in_several_partitions(cluster, logbook):
    async def main():
        cluster.create_topic("moved", 2)
        write_invalid(cluster, "tea", "moved", partition=0, timestamp=2000)
        async with kiel.Table(cluster.brokers, "moved") as table:
            cluster.produce("moved", 1, key="tea", partition=1, timestamp=1000)
            await table.catch_up()
            assert_invalid(table, "tea")
            cluster.produce("moved", 2, key="tea", partition=1, timestamp=3000)
            await table.catch_up()
            assert table == {"tea": 2}

    run(main())
    logbook.expect("reading its key raises")
    logbook.expect("keys in several partitions")


@deserializers
def test_undecodable_key_makes_the_table_incomplete_until_its_tombstone(cluster, logbook, options):
    async def main():
        write(cluster, tea=1)
        cluster.produce("events", 2)
        async with kiel.Table(cluster.brokers, "events", **options) as table:
            assert (table.health()["skipped"], check_health([table])["problems"]) == (1, [])
            cluster.produce("events", 3, key=b"\xff")
            await table.catch_up()
            assert table.health()["undecodable_keys"] == 1
            assert (table["tea"], check_health([table])["problems"]) == (1, [])
            assert_incomplete(table, [b"\xff", "tea"])
            cluster.produce("events", None, key=b"\xff")
            await table.catch_up()
            assert (table, table.get("absent"), table.health()["undecodable_keys"]) == ({"tea": 1}, None, 0)
            assert type(table.__getitem__.__self__) is dict

    run(main())
    logbook.expect("the Table skips")


@deserializers
def test_loaded_undecodable_key_needs_a_tombstone_in_each_partition(cluster, logbook, options):
    async def main():
        cluster.create_topic("moved", 2)
        cluster.produce("moved", 1, key=b"\xff", partition=0)
        write_invalid(cluster, b"\xff", "moved", partition=1)
        async with kiel.Table(cluster.brokers, "moved", **options) as table:
            for partition in 0, 1:
                assert_incomplete(table, [b"\xff"])
                cluster.produce("moved", None, key=b"\xff", partition=partition)
                await table.catch_up()
            assert table == {}

    run(main())
    logbook.expect("the Table skips")


def test_key_deserializer_ignores_a_key_by_returning_none(cluster, logbook):
    async def main():
        write(cluster, tea=1)
        cluster.produce("events", 2, key=b"\xff")
        options = {"key_deserializer": lambda key: key.decode() if key.isascii() else None}
        async with kiel.Table(cluster.brokers, "events", **options) as table:
            assert (table, table.get("absent")) == ({"tea": 1}, None)

    run(main())
    logbook.expect("the Table skips")


def test_retention_removes_invalid_records(cluster, logbook):
    async def main():
        write_invalid(cluster, "tea")
        cluster.produce("events", 1, key=b"\xff")
        write(cluster, coffee=2)
        async with kiel.Table(cluster.brokers, "events") as table, kiel.Admin(cluster.brokers) as admin:
            assert (table.health()["invalid_values"], table.health()["undecodable_keys"]) == (1, 1)
            await admin.delete_records({"events": {0: 2}})
            await table.catch_up()
            assert (table, table.health()["undecodable_keys"]) == ({"coffee": 2}, 0)

    run(main())
    logbook.expect("the Table skips")
