"""Skipped records show in metrics(), in both exporters and in the manual's alert rule."""

import asyncio
import json
import re
import shutil
import subprocess
import textwrap

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import kiel
from kiel.web import instrument
from tests.docs import blocks
from tests.support import needs
from tests.support.metric_scrapes import scrape

pytestmark = pytest.mark.embedded

NAME = "kiel_consumer_skipped_total"


async def read_one(consumer, topic):
    while True:
        try:
            if await consumer.consume(topic, start=consumer.BEGINNING):
                return
        except kiel.DeserializationError:
            assert consumer.on_error == "raise"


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
            expected = {"bad": 2, "good": 0}
            assert consumer.metrics()["skipped"] == expected
            series = (await scrape(clients=[consumer]))[NAME]
            assert {dict(labels)["messaging_destination_name"]: count for labels, count in series.items()} == expected
            (scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics
            (points,) = [each.data.data_points for each in scope.metrics if each.name == "kiel.consumer.skipped"]
            assert {each.attributes["messaging.destination.name"]: each.value for each in points} == expected

    asyncio.run(scenario())
    logbook.allow("the record is skipped")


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
def test_alert_fires_for_each_skip_even_before_first_scrape(kiel_cluster, tmp_path):
    if shutil.which("promtool") is None:
        needs.missing("promtool (from Prometheus) is not installed")
    groups = re.findall(r"code-block:: yaml\n\n((?: +.*\n)+)", blocks.page("docs/metrics.rst"))
    (rules,) = [each for each in groups if "KielRecordsSkipped" in each]
    kiel_cluster.produce("t", 1)

    async def exported_labels():
        async with kiel.SingleConsumer(kiel_cluster.brokers) as consumer:
            await read_one(consumer, "t")
            (labels,) = (await scrape(clients=[consumer]))[NAME]
            return ",".join('%s="%s"' % each for each in labels)

    series = "%s{%s}" % (NAME, asyncio.run(exported_labels()))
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
    (tmp_path / "rules.yml").write_text(textwrap.dedent(rules))
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": tests}))
    result = subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
