"""prometheus_text() gives other web frameworks the response of MetricsHandler."""

import asyncio

import prometheus_client
import pytest
from prometheus_client.parser import text_string_to_metric_families

import kiel
from kiel.web import prometheus_text


def samples(body, name):
    families = text_string_to_metric_families(body.decode("utf-8"))
    found = [sample for family in families for sample in family.samples if sample.name == name]
    return [sample.value for sample in found if "error_type" not in sample.labels]


@pytest.mark.parametrize("by_partition, sent", [(True, [1, 1]), (False, [2])])
def test_concurrent_scrapes_have_client_and_application_metrics(kiel_cluster, by_partition, sent):
    kiel_cluster.create_topic("orders", 2)
    registry = prometheus_client.CollectorRegistry()
    prometheus_client.Counter("votes", "The application's own", registry=registry).inc(3)

    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            for partition in 0, 1:
                await producer.produce("orders", 1, partition=partition)
            return await asyncio.gather(*[prometheus_text([producer], registry, by_partition) for _ in range(2)])

    for body in asyncio.run(scenario()):
        assert samples(body, "votes_total") == [3]
        assert samples(body, "messaging_client_sent_messages_total") == sent


def test_default_registry_is_included_before_a_client_connects():
    body = asyncio.run(prometheus_text([kiel.Producer("localhost")]))
    assert samples(body, "python_info") == [1]


def test_client_without_a_list_is_refused():
    with pytest.raises(kiel.ConfigurationError, match="clients must be a list"):
        asyncio.run(prometheus_text(kiel.Producer("localhost")))
