"""Skipped records, holds and expired offsets show in metrics(), in both exporters and in the manual's alert rules."""

import asyncio
import json
import shutil
import subprocess

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import kiel
from kiel.web import instrument
from tests.support import needs, shop_example
from tests.support.metric_scrapes import scrape
from tests.support.schema_consumers import member
from tests.support.schemas import share_member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


async def read_one(consumer, topic):
    while True:
        try:
            if await consumer.consume(topic, start=consumer.BEGINNING):
                return
        except kiel.DeserializationError:
            assert consumer.on_error == "raise"


async def assert_exported(consumer, reader, name, expected):
    assert consumer.metrics()[name] == expected
    exported_name = "kiel_consumer_held" if name == "held" else "kiel_consumer_%s_total" % name
    series = (await scrape(clients=[consumer]))[exported_name]
    assert {dict(labels)["messaging_destination_name"]: count for labels, count in series.items()} == expected
    (scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics
    (points,) = [each.data.data_points for each in scope.metrics if each.name == "kiel.consumer." + name]
    assert {each.attributes["messaging.destination.name"]: each.value for each in points} == expected


@pytest.mark.parametrize("on_error", ["skip", "raise", lambda record, error: None])
def test_skipped_records_are_exported_by_topic(kiel_cluster, logbook, on_error):
    kiel_cluster.produce_many("bad", [b"{", b"{", b"1"], serializer=bytes)
    kiel_cluster.produce("good", 1)

    async def scenario():
        reader = InMemoryMetricReader()
        async with kiel.SingleConsumer(kiel_cluster.brokers, on_error=on_error) as consumer:
            instrument(consumer, meter_provider=MeterProvider([reader], shutdown_on_exit=False))
            for topic in "bad", "good":
                await read_one(consumer, topic)
            await assert_exported(consumer, reader, "skipped", {"bad": 2, "good": 0})

    asyncio.run(scenario())
    logbook.allow("the record is skipped")


@pytest.mark.parametrize("is_share_group", [False, True])
@pytest.mark.parametrize("error, is_process", [(ValueError(), False), (ConnectionError(), True)])
def test_held_partitions_are_exported_until_hold_ends(kiel_cluster, logbook, is_share_group, error, is_process):
    kiel_cluster.create_topic("orders", 3)
    for partition in 0, 1:
        kiel_cluster.produce("orders", 1, partition=partition)
    errors = [error]
    handled = []

    def deserializer(data):
        if errors:
            raise errors[0]
        return data

    async def consume(consumer):
        while len(handled) < 2:
            handled.extend(await consumer.consume("orders"))

    async def scenario():
        reader = InMemoryMetricReader()
        if is_share_group:
            consumer = await share_member(kiel_cluster, deserializer)
        else:
            consumer = member(kiel_cluster, deserializer)
        async with consumer:
            instrument(consumer, meter_provider=MeterProvider([reader], shutdown_on_exit=False))
            running = consumer.process(handled.append) if is_process else asyncio.ensure_future(consume(consumer))
            await until(lambda: consumer.metrics()["held"] == {"orders": 2})
            await assert_exported(consumer, reader, "held", {"orders": 2})
            errors.clear()
            await until(lambda: len(handled) == 2)
            await assert_exported(consumer, reader, "held", {"orders": 0})
        await running

    asyncio.run(scenario())
    logbook.expect("at offset 0")


def test_expired_offsets_are_exported_by_topic_and_are_not_skipped_records(kiel_cluster, logbook):
    for topic in "expired", "good":
        kiel_cluster.create_topic(topic, 1)
        kiel_cluster.produce_many(topic, range(5))
    kiel_cluster.delete_records("expired", 0, 4)

    async def scenario():
        reader = InMemoryMetricReader()
        async with kiel.SingleConsumer(kiel_cluster.brokers) as consumer:
            instrument(consumer, meter_provider=MeterProvider([reader], shutdown_on_exit=False))
            for topic in "expired", "good":
                consumer.seek(topic, 0, 1)
                await read_one(consumer, topic)
            await assert_exported(consumer, reader, "expired", {"expired": 3, "good": 0})
            await assert_exported(consumer, reader, "skipped", {"expired": 0, "good": 0})

    asyncio.run(scenario())
    logbook.expect("3 offsets expired")


def test_table_counts_invalid_keys_and_values(kiel_cluster, logbook):
    kiel_cluster.produce("t", b"{", key="a", serializer=bytes)
    kiel_cluster.produce("t", 1)

    async def load():
        async with kiel.Table(kiel_cluster.brokers, "t") as table:
            return table.metrics()["skipped"]

    assert asyncio.run(load()) == {"t": 2}
    logbook.expect("skip")


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("name", ["kiel_consumer_skipped_total", "kiel_consumer_expired_total"])
def test_alert_fires_for_each_increase_even_before_first_scrape(kiel_cluster, tmp_path, name):
    if shutil.which("promtool") is None:
        needs.missing("promtool (from Prometheus) is not installed")
    rules = shop_example.alert_rules("kiel-consumer")
    kiel_cluster.produce("t", 1)

    async def exported_labels():
        async with kiel.SingleConsumer(kiel_cluster.brokers) as consumer:
            await read_one(consumer, "t")
            (labels,) = (await scrape(clients=[consumer]))[name]
            return ",".join('%s="%s"' % each for each in labels)

    series = "%s{%s}" % (name, asyncio.run(exported_labels()))
    # {values per minute: {minute: whether the alert fires}}
    cases = {"0x14 1x20": {14: False, 16: True, 30: False}, "_x15 9x20": {14: False, 16: True, 30: False}}
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values}],
            "promql_expr_test": [
                {
                    "expr": 'count(ALERTS{alertstate="firing"})',
                    "eval_time": "%dm" % minute,
                    "exp_samples": [{"labels": "{}", "value": 1}] if fires else [],
                }
                for minute, fires in firing.items()
            ],
        }
        for values, firing in cases.items()
    ]
    (tmp_path / "rules.yml").write_text(rules)
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": tests}))
    result = subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
