"""Which objects the metrics exporters accept as clients."""

import asyncio

import pytest

import kiel
from kiel.web import instrument
from tests.support.metric_scrapes import scrape, value


def test_subclass_with_client_attribute_is_exported(kiel_cluster):
    class Forwarder(kiel.Producer):
        client = "the application's HTTP client"

    async def main():
        async with Forwarder(kiel_cluster.brokers, client_id="forwarder") as producer:
            await producer.produce("events", 1)
            return await scrape(clients=[producer])

    assert value(asyncio.run(main())["messaging_client_sent_messages_total"], messaging_client_id="forwarder") == 1


def test_instrument_rejects_non_client_argument():
    with pytest.raises(kiel.ConfigurationError, match=r"instrument\(\) must consist of kiel clients.*type list"):
        instrument([kiel.Producer("localhost")])
