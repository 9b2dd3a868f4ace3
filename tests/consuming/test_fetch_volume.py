"""The broker sends a record once, and a held record's retry costs one batch."""

import asyncio
import collections

import pytest

import kiel
from kiel.consuming.fetching import fetch_requests
from tests.support.embedded import embedded_cluster
from tests.support.waiting import until


class CountingConsumer(kiel.SingleConsumer):
    """``sizes`` is {partition: the bytes of each response that had records for it}."""

    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self.sizes = collections.defaultdict(list)

    def handle_fetch_response(self, response):
        for topic in response.responses:
            for each in topic.partitions:
                if each.records:
                    self.sizes[each.partition_index].append(len(each.records))
        return super().handle_fetch_response(response)


def test_session_with_more_partitions_than_a_request_fetches_each_batch_once(monkeypatch):
    monkeypatch.setattr(fetch_requests, "MAX_PARTITIONS", 5)

    async def main(cluster):
        async with CountingConsumer(cluster.brokers) as consumer:
            await consumer.seek_to_beginning("t")
            # The first records arrive while the session grows, and the second ones all in one response.
            for _ in range(2):
                for partition in range(40):
                    cluster.produce("t", partition, partition=partition)
                values = []
                while len(values) < 40:
                    values += await consumer.consume("t")
                assert sorted(values) == list(range(40))
            assert await consumer.consume("t") == []
            assert [len(sizes) for sizes in consumer.sizes.values()] == [2] * 40

    with embedded_cluster() as cluster:
        cluster.create_topic("t", 40)
        asyncio.run(main(cluster))


@pytest.mark.parametrize("cause", ["bad record", "deserializer outage", "handler failure"])
def test_retry_of_a_held_record_fetches_only_its_batch(cause, logbook):
    failures = []
    handled = []
    is_fixed = False

    def check(number, error):
        if number == 3 and not is_fixed:
            failures.append(error)
            raise error

    def deserialize(data):
        number = int(bytes(data).strip(b'" '))
        if cause != "handler failure":
            check(number, ValueError("bad") if cause == "bad record" else ConnectionRefusedError("down"))
        return number

    def handle(number):
        check(number, ValueError("bad"))
        handled.append(number)

    async def main(cluster):
        nonlocal is_fixed
        # The partition's data exceeds half of prefetch_bytes, so no hold can keep it.
        settings = {"deserializer": deserialize, "max_bytes": 64000, "prefetch_bytes": 64000}
        async with CountingConsumer(cluster.brokers, **settings) as consumer:
            await consumer.seek_to_beginning("t")
            consuming = asyncio.ensure_future(kiel.consume_until_closed(consumer, "t", handle))
            await until(lambda: len(failures) >= 6, 300, interval=0.5)
            assert handled == [0, 1, 2]
            assert sum(consumer.sizes[0][1:]) < 1200 * len(failures)
            is_fixed = True
            fetches = len(consumer.sizes[0])
            await until(lambda: len(handled) >= 50, 300, interval=0.5)
            assert handled == list(range(50))
            assert len(consumer.sizes[0]) <= fetches + 2
        await consuming

    with embedded_cluster() as cluster:
        cluster.create_topic("t", 1)
        for number in range(50):
            cluster.produce("t", str(number).ljust(1000))
        asyncio.run(main(cluster))
    logbook.expect("at offset 3")
