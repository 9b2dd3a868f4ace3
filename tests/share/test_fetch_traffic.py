"""How often a share consumer fetches, and which fetch problems it logs or raises."""

import asyncio

import pytest

import kiel
from kiel.clients.admin import QuotaEntity
from kiel.protocol import errors
from kiel.protocol.share_acknowledge import ShareLeader
from kiel.protocol.share_fetch import ShareFetchableTopicResponse, ShareFetchPartitionData
from kiel.runtime import clock
from tests.share.job_queue import KAFKA, collect, next_batch, outcomes, scenario
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def failed_fetch(request, consumer, topic, name):
    leader = ShareLeader(leader_id=-1, leader_epoch=-1)
    data = ShareFetchPartitionData(error_code=errors.named(name).code, current_leader=leader, records=b"")
    result = ShareFetchableTopicResponse(topic_id=consumer.cluster.topic_ids[topic], partitions=[data])
    return request.response(responses=[result])


@scenario(record_lock_duration_ms=2000)
async def test_throttled_fetch_pauses_fetches_but_not_acknowledgements(queue, logbook):
    await queue.put(range(2))
    proxy, consumer = await queue.proxied()
    resume = asyncio.Event()

    async def throttle(request, forward):
        proxy.hooks.clear()
        await forward()
        return request.response(throttle_time_ms=100)

    async def handle(record):
        if record.value == 0:
            proxy.hooks["share_fetch"] = throttle
            await resume.wait()

    processing = consumer.process(handle, concurrency=2)
    await until(lambda: logbook.records)
    proxy.seen.clear()
    resume.set()
    await asyncio.sleep(10)
    assert outcomes(consumer)["accepted"] >= 1 and not proxy.seen["share_fetch"]
    await until(lambda: proxy.seen["share_fetch"])
    await queue.until_lag()
    await asyncio.gather(consumer.close(), processing)
    logbook.expect("throttled a fetch")


@scenario(KAFKA)
async def test_kafka_increments_delivery_count_for_a_throttled_fetch(queue, logbook):
    entity = QuotaEntity(client_id=queue.group)
    await queue.admin.alter_quotas({entity: {"consumer_byte_rate": 10000}})
    queue.cleanup.push_async_callback(queue.admin.alter_quotas, {entity: {"consumer_byte_rate": None}})
    # A broker that knows this topic has also applied the quota.
    await queue.admin.create_topics(queue.topic + "-later", 1, 1)
    await queue.put(["x" * 120000])
    throttled = await queue.consumer(client_id=queue.group)
    while not logbook.records:
        assert await throttled.consume() == []
    await throttled.close()
    assert [count for _, count in await collect(await queue.consumer(), 1)] == [2]
    logbook.expect("throttled a fetch")


@pytest.mark.parametrize("batch_size, warnings", [(100, 1), (5, 0)])
@scenario()
async def test_overfetching_of_large_record_batches_is_logged_once(queue, batch_size, warnings, logbook, monkeypatch):
    monkeypatch.setattr("kiel.share.fetcher.OVERFETCH_SAMPLE_BYTES", 20000)
    async with kiel.Producer(queue.brokers, batch_size=batch_size, linger_ms=100) as producer:
        await producer.produce_many(queue.topic, ["x" * 100] * 100)
    consumer = await queue.consumer()
    for _ in range(100):
        await next_batch(consumer, 1)
    assert len(logbook.lines()) == warnings
    logbook.allow("lower the producer's batch_size")


@pytest.mark.parametrize("concurrency", [1, 2])
@scenario(brokers=3, partitions=3)
async def test_unresponsive_leader_does_not_increase_fetch_rate_of_other_brokers(queue, concurrency, logbook):
    await queue.put(range(1000))
    leader = queue.producer.cluster.leader(queue.topic, 0)
    proxy = await queue.proxy(leader - 1)
    resume = asyncio.Event()
    consumer = await queue.consumer(address_map=proxy.address_map)
    done = []

    async def hang(request, forward):
        await resume.wait()
        return await forward()

    def fetches():
        found = consumer.metrics()["requests"].values()
        return sum(each["share_fetch"]["duration"]["count"] for each in found if "share_fetch" in each)

    processing = consumer.process(done.append, concurrency=concurrency)
    await until(lambda: len(done) > 5)
    proxy.hooks.update(share_fetch=hang, share_acknowledge=hang)
    before = fetches()
    end = clock.now() + 8
    await until(lambda: clock.now() > end or fetches() > before + 8 * 45)
    assert before < fetches() <= before + 8 * 45
    logbook.expect("requests have waited 5 s")
    resume.set()
    await asyncio.gather(consumer.close(), processing)


@scenario()
async def test_unknown_server_error_is_raised_only_if_it_persists(queue):
    proxy, consumer = await queue.proxied()
    failures = []

    async def fail(request, forward):
        response = await forward()
        if not failures:
            return response
        return failed_fetch(request, consumer, queue.topic, failures.pop())

    proxy.hooks["share_fetch"] = fail
    # Kafka fails one fetch whenever a topic is deleted.
    for _ in range(10):
        failures.append("UNKNOWN_SERVER_ERROR")
        for _ in range(5):
            assert await consumer.consume() == []
    failures += ["UNKNOWN_SERVER_ERROR"] * 100
    with pytest.raises(kiel.BrokerError, match="UNKNOWN_SERVER_ERROR"):
        await next_batch(consumer)
    failures.clear()
