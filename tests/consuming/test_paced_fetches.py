"""During sustained traffic, the broker waits out the default fetch interval."""

import asyncio

import pytest

import kiel
from kiel.runtime import clock
from tests.support.embedded import embedded_cluster


class RecordingConsumer(kiel.SingleConsumer):
    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self.requests = []

    def handle_fetch_response(self, response):
        self.requests.append(response.request)
        return super().handle_fetch_response(response)


async def stream(cluster, consumer, count, gap_seconds):
    """Produce `count` records, and return the seconds that each took to arrive."""

    async def produce():
        for number in range(count):
            await asyncio.sleep(gap_seconds)
            cluster.produce("t", clock.now(), partition=number % 2)

    producing = asyncio.ensure_future(produce())
    delays = []
    while len(delays) < count:
        delays += [clock.now() - sent_at for sent_at in await consumer.consume("t")]
    await producing
    return delays


def run(test, brokers=1, **settings):
    async def main(cluster):
        async with RecordingConsumer(cluster.brokers, **settings) as consumer:
            await consumer.seek_to_beginning("t")
            await stream(cluster, consumer, 300, 0.002)
            consumer.requests.clear()
            await test(cluster, consumer)

    with embedded_cluster(brokers=brokers) as cluster:
        cluster.create_topic("t", 2)
        asyncio.run(main(cluster))


@pytest.mark.parametrize("brokers", [1, 2])
def test_broker_collects_the_records_of_one_interval(brokers):
    async def test(cluster, consumer):
        delays = await stream(cluster, consumer, 100, 0.002)
        assert max(delays) <= 0.022
        assert len(consumer.requests) <= 11 * brokers
        assert all(0 < each.max_wait_ms <= 21 and each.min_bytes == consumer.max_bytes for each in consumer.requests)

    run(test, brokers)


@pytest.mark.parametrize("quiet_seconds", [0.05, 0.3])
def test_record_after_the_traffic_arrives_immediately(quiet_seconds):
    async def test(cluster, consumer):
        assert await stream(cluster, consumer, 1, quiet_seconds) == [pytest.approx(0, abs=0.002)]
        assert len(consumer.requests) <= 2

    run(test)


def test_min_bytes_of_the_application_is_sent_unchanged():
    async def test(cluster, consumer):
        await stream(cluster, consumer, 100, 0.002)
        assert len(consumer.requests) <= 11
        assert {(each.min_bytes, each.max_wait_ms) for each in consumer.requests} == {(2, 500)}

    run(test, min_bytes=2)
