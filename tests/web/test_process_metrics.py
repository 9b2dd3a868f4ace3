"""The exported metrics, the log and the manual's alert rules show what is stuck in process()."""

import asyncio
import json
import re
import shutil
import subprocess

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import kiel
from kiel.web import instrument
from tests.support import needs, shop_example
from tests.support.metric_scrapes import scrape, value
from tests.support.processing_helpers import member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

GAUGES = "unfinished", "committed_lag", "breaker_open", "oldest_age_seconds"
AGE = "kiel_process_oldest_age_seconds"


class Service:
    """Its handler needs a database for "order", rejects "invalid" and ignores other values."""

    def __init__(self, cluster, **settings):
        for topic in "orders", "dlq.billing.orders":
            cluster.create_topic(topic, 2)
        self._brokers = cluster.brokers
        self.is_down = True
        self.consumer = member(cluster.brokers, **settings)
        self._processing = self.consumer.process(self._handle, outage_errors=ConnectionError)

    def _handle(self, record):
        if record.value == "invalid":
            raise kiel.Reject("no total")
        if record.value == "order" and self.is_down:
            raise ConnectionError("the database is down")

    async def produce(self, values, partition=0):
        async with kiel.Producer(self._brokers) as producer:
            await asyncio.gather(*[producer.produce("orders", each, partition=partition) for each in values])

    def status(self):
        return self.consumer.health()["processing"]

    async def close(self):
        await self.consumer.close()
        await self._processing


def test_exporters_show_unfinished_records_until_they_finish(kiel_cluster, logbook):
    async def gauges(service):
        found = await scrape(clients=[service.consumer], by_partition=False)
        return [value(found["kiel_process_" + name]) for name in GAUGES]

    async def scenario():
        service = Service(kiel_cluster)
        reader = InMemoryMetricReader()
        provider = MeterProvider([reader], shutdown_on_exit=False)
        instrument(service.consumer, meter_provider=provider)
        await service.produce(["order", "visit", "visit"])
        await until(lambda: service.status()["events"]["done"] == 2)
        await service.produce(["order"] * 30, 1)
        await until(lambda: service.status()["is_outage"])
        await asyncio.sleep(1)
        *counts, age = await gauges(service)
        assert counts == [31, 33, 1] and age >= 1
        (scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics
        points = {each.name: each.data.data_points for each in scope.metrics}
        assert sorted(each.value for each in points["kiel.process.unfinished"]) == [1, 30]
        assert sorted(each.value for each in points["kiel.process.committed.lag"]) == [3, 30]
        assert [each.value for each in points["kiel.process.breaker.open"]] == [1]
        assert min(each.value for each in points["kiel.process.oldest.age"]) >= 1
        service.is_down = False
        await until(lambda: service.status()["events"]["done"] == 33)
        await until(lambda: service.status()["partitions"]["orders"][1]["committed"] == 30)
        await until(lambda: service.status()["partitions"]["orders"][0]["committed"] == 3)
        assert await gauges(service) == [0, 0, 0, 0]
        await service.close()
        assert "kiel_process_unfinished" not in await scrape(clients=[service.consumer], by_partition=False)

    asyncio.run(scenario())
    logbook.expect("circuit breaker closed after")
    logbook.expect("the database is down")


def series_of(scrapes):
    """Convert scrapes to the input series of a promtool test."""
    names = {(name, labels) for each in scrapes for name in each for labels in each[name]}
    return [
        {
            "series": "%s{%s}" % (name, ",".join('%s="%s"' % each for each in labels)),
            "values": " ".join(str(each.get(name, {}).get(labels, "_")) for each in scrapes),
        }
        for name, labels in names
        if name.startswith("kiel_process")
    ]


@pytest.mark.slow
@pytest.mark.real_time
def test_alert_rules_fire_only_during_trouble(kiel_cluster, logbook, tmp_path):
    if shutil.which("promtool") is None:
        needs.missing("promtool (from Prometheus) is not installed")
    rules = shop_example.alert_rules("kiel-process")
    alerts = re.findall(r"alert: (\w+)", rules)
    scrapes = []

    async def hold(service, minutes):
        """Repeat the current metrics for each of the next minutes. Only the age of unfinished records changes."""
        found = await scrape(clients=[service.consumer])
        for _ in range(minutes):
            scrapes.append(
                dict(found, **{AGE: {key: age and age + 60 * len(scrapes) for key, age in found[AGE].items()}})
            )

    async def scenario():
        service = Service(kiel_cluster)
        await service.produce(["visit"])
        await until(lambda: service.status()["events"]["done"])
        await hold(service, 2)
        await service.produce(["order"] + ["visit"] * 10000)
        await until(lambda: service.status()["events"]["done"] == 10001)
        await service.produce(["order"] * 30)
        await until(lambda: service.status()["is_outage"])
        await hold(service, 11)
        await service.produce(["invalid"])
        await until(lambda: service.status()["events"]["dead_lettered"])
        await hold(service, 1)
        service.is_down = False
        await until(lambda: service.status()["partitions"]["orders"][0]["committed"] == 10033)
        await hold(service, 2)
        await service.close()

    asyncio.run(scenario())
    # After the recovery, only the dead letter is still within its rule's range.
    firing = {1: [], 13: alerts, 15: ["KielDeadLetters"]}
    checks = [
        {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": "%dm" % minute,
            "exp_samples": [{"labels": '{alertname="%s"}' % name, "value": 1} for name in names],
        }
        for minute, names in firing.items()
    ]
    test = {"interval": "1m", "input_series": series_of(scrapes), "promql_expr_test": checks}
    (tmp_path / "rules.yml").write_text(rules)
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    result = subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert len(alerts) == 4 and result.returncode == 0, result.stdout + result.stderr
    logbook.expect("the database is down")
    logbook.expect("dead-letter topic")
