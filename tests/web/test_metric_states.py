"""Every exporter covers every kind of client, in each state of its life."""

import asyncio

import prometheus_client
import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import kiel
from kiel.web import TopicStream, instrument, prometheus_text
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until


def create_clients(brokers, zk_hosts):
    """Return {client id: client}. The topic has one partition, so one member of each pair has none."""
    member = dict(topics=["t"], auto_offset_reset="earliest")
    clients = {
        "producer": kiel.Producer(brokers, client_id="producer"),
        "admin": kiel.Admin(brokers, client_id="admin"),
        "table": kiel.Table(brokers, "t", client_id="table"),
        "stream": TopicStream(brokers, "t", client_id="stream"),
        "loop-single": kiel.SingleConsumer(brokers, client_id="loop-single"),
        "process-share": kiel.ShareConsumer(brokers, "share", ["t"], client_id="process-share"),
    }
    for use in "loop", "process":
        for number in 1, 2:
            name = f"{use}-managed-{number}"
            clients[name] = kiel.ManagedConsumer(brokers, use, client_id=name, heartbeat_interval_ms=200, **member)
            name = f"{use}-grouped-{number}"
            clients[name] = kiel.GroupedConsumer(brokers, f"{use}-grouped", zk_hosts, client_id=name, **member)
    return clients


async def check_exports(clients, reader):
    """MetricsHandler serves the same text as prometheus_text()."""
    for by_partition, registry in (True, None), (False, prometheus_client.CollectorRegistry()):
        text = await prometheus_text(list(clients.values()), registry, by_partition)
        assert all(f'messaging_client_id="{name}"'.encode() in text for name in clients)
        assert by_partition or b"partition_id" not in text
    [resource] = reader.get_metrics_data().resource_metrics
    [errors] = [each for each in resource.scope_metrics[0].metrics if each.name == "kiel.client.errors"]
    assert {each.attributes["messaging.client.id"] for each in errors.data.data_points} == set(clients)


@pytest.mark.slow
@pytest.mark.real_time
@async_test
async def test_clients_are_exported_in_every_state(kiel_cluster, kiel_zookeeper, logbook):
    kiel_cluster.create_topic("t", 1)
    clients = create_clients(kiel_cluster.brokers, kiel_zookeeper.hosts)
    reader = InMemoryMetricReader()
    instrument(*clients.values(), meter_provider=MeterProvider([reader], shutdown_on_exit=False))
    await check_exports(clients, reader)

    failed = []

    async def fail(argument):
        failed.append(argument)
        raise kiel.Retry(after_ms=600000)

    await asyncio.gather(*(each.connect() for each in clients.values()))
    running = [kiel.consume_until_closed(clients[name], "t", fail) for name in clients if name.startswith("loop")]
    running += [clients[name].process(fail) for name in clients if name.startswith("process")]
    members = [clients[name] for name in clients if name[-1].isdigit()]
    await until(lambda: all(each.health()["is_member"] for each in members), 60)
    await until(lambda: sum(not each.health()["assigned"].get("t") for each in members) == 4, 60)
    await check_exports(clients, reader)

    await clients["producer"].produce("t", 1, key="k")
    await until(lambda: len(failed) >= 4, 60)
    kiel_cluster.broker_down()
    await check_exports(clients, reader)

    kiel_cluster.broker_up()
    await asyncio.gather(*(each.close() for each in clients.values()), *running)
    await check_exports(clients, reader)
    logbook.expect("retry requested")
    logbook.allow("broker at 127.0.0.1")
