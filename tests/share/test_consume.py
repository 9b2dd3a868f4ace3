"""ShareConsumer's batches, acknowledgements and settings, and the administration of its group."""

import asyncio
import contextlib
import contextvars
import re
import time

import pytest
from tornado import ioloop

import kiel
from kiel.testing import EmbeddedCluster
from tests.share.job_queue import ALL_BACKENDS, EMBEDDED, JobQueue, collect, next_batch, outcomes, scenario
from tests.support.waiting import until


@scenario(EMBEDDED + [pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.slow])])
async def test_released_record_is_redelivered_but_accepted_and_rejected_are_not(queue):
    await queue.put(range(3))
    consumer = await queue.consumer()
    seen = []
    while len(seen) < 4:
        for record in await next_batch(consumer):
            seen.append((record.value, record.delivery_count))
            if seen[-1] == (1, 1):
                consumer.release(record)
            elif record.value == 2:
                consumer.reject(record)
    consumer.acknowledge()
    await consumer.commit()
    assert sorted(seen) == [(0, 1), (1, 1), (1, 2), (2, 1)]
    assert outcomes(consumer) == {"accepted": 2, "released": 1, "rejected": 1}
    await queue.until_lag()


@scenario(ALL_BACKENDS, delivery_count_limit=2)
async def test_broker_drops_record_at_delivery_limit(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    for count in 1, 2:
        (record,) = await next_batch(consumer)
        assert record.delivery_count == count
        consumer.release(record)
    await queue.put([1])
    assert await collect(consumer, 1) == [(1, 1)]
    assert len(logbook.expect("the last delivery (2) of %s[0] at offset 0 ended unfinished" % queue.topic)) == 1


@scenario()
async def test_give_back_and_close_release_unhandled_records(queue):
    await queue.put(range(3))
    first = await queue.consumer()
    second = await queue.consumer()
    assert await first.consume(queue.topic) == [0, 1, 2]
    first.give_back(handled=1)
    assert await first.consume() == [1, 2]
    with pytest.raises(kiel.ConfigurationError, match="timeout_ms=5000"):
        first.close(5000)
    await first.close()
    assert [(each.value, each.delivery_count) for each in await next_batch(second)] == [(1, 3), (2, 3)]
    await second.close(acknowledge=True)
    await queue.cluster.caught_up(queue.group, [queue.topic])


@scenario(ALL_BACKENDS, record_lock_duration_ms=1000, renew_acknowledge_enable="false")
async def test_lock_expires_and_commit_fails_when_renewal_is_disabled(queue, logbook):
    await queue.put([0])
    slow = await queue.consumer()
    await next_batch(slow)
    other = await queue.consumer()
    assert (await next_batch(other))[0].delivery_count == 2
    slow.acknowledge()
    with pytest.raises(kiel.CommitFailedError, match="redelivered"):
        await slow.commit()
    await other.close()
    logbook.expect("could not acknowledge 1 records")
    logbook.allow("share.renew.acknowledge.enable")


@scenario(record_lock_duration_ms=3000, renew_acknowledge_enable="false")
async def test_disabled_lock_renewal_warns_once_and_keeps_the_lock(queue, logbook):
    await queue.put(range(2))
    consumer = await queue.consumer()
    for _ in range(2):
        await next_batch(consumer, 1)
        await asyncio.sleep(2)
    await consumer.close(acknowledge=True)
    assert outcomes(consumer) == {"accepted": 2}
    assert len(logbook.expect("share.renew.acknowledge.enable")) == 1


@scenario()
async def test_locks_outlast_connections_max_idle_ms(queue):
    await queue.put([0])
    consumer = await queue.consumer(connections_max_idle_ms=2000)
    await next_batch(consumer)
    await asyncio.sleep(5)
    await consumer.close(acknowledge=True)
    assert outcomes(consumer).keys() == {"accepted", "renewed"}


@scenario()
async def test_concurrent_commits_all_raise_when_acknowledgement_fails(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    await next_batch(consumer)
    queue.cluster.push_errors("share_acknowledge", ["SHARE_SESSION_NOT_FOUND"])
    consumer.acknowledge()
    results = await asyncio.gather(consumer.commit(), consumer.commit(), return_exceptions=True)
    assert [type(each) for each in results] == [kiel.CommitFailedError] * 2
    await consumer.commit()
    logbook.expect("could not acknowledge 1 records")


@pytest.mark.real_time
def test_acknowledgements_made_while_event_loop_is_stopped_are_committed():
    with EmbeddedCluster() as cluster, contextlib.closing(ioloop.IOLoop(make_current=False)) as loop:
        queue = JobQueue(cluster.brokers)
        try:
            loop.run_sync(queue.create)
            loop.run_sync(lambda: queue.put(range(2)))
            consumer = loop.run_sync(queue.consumer)
            consumer.reject(loop.run_sync(lambda: next_batch(consumer, 1))[0])
            loop.run_sync(lambda: next_batch(consumer))
            consumer.acknowledge()
            loop.run_sync(consumer.commit)
            assert outcomes(consumer) == {"accepted": 1, "rejected": 1}
        finally:
            loop.run_sync(queue.cleanup.aclose)


@scenario()
async def test_exceeding_max_poll_interval_releases_the_batch(queue, logbook):
    await queue.put([0])
    slow = await queue.consumer(max_poll_interval_ms=2000)
    other = await queue.consumer()
    await next_batch(slow)
    assert slow.health()["locks"][queue.topic][0]["oldest_offset"] == 0
    assert await collect(other, 1) == [(0, 2)]
    await other.close()
    await queue.put([1])
    assert await collect(slow, 1) == [(1, 1)]
    logbook.expect("max_poll_interval_ms")
    logbook.expect("could not acknowledge 1 records")


@scenario(EMBEDDED)
async def test_batch_delivered_after_a_blocked_event_loop_is_not_released(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer(max_poll_interval_ms=2000)
    await next_batch(consumer)
    await queue.put([1])
    time.sleep(2.5)
    assert await collect(consumer, 1) == [(1, 1)]
    await consumer.close(acknowledge=True)
    assert outcomes(consumer) == {"accepted": 2}
    logbook.allow("the event loop")
    logbook.allow("this process was stalled")


@scenario(ALL_BACKENDS, isolation_level="read_committed")
async def test_read_committed_skips_transaction_markers_and_aborted_records(queue):
    async with kiel.Producer(queue.brokers, transactional_id=queue.group, compression="gzip") as producer:
        for value in range(5):
            transaction = await producer.transaction().begin()
            await producer.produce(queue.topic, value)
            await (transaction.abort() if value % 2 else transaction.commit())
    await queue.put([5])
    consumer = await queue.consumer()
    assert await collect(consumer, 4) == [(0, 1), (2, 1), (4, 1), (5, 1)]
    await consumer.commit()


async def ignore_error(record, error):
    await asyncio.sleep(0)
    assert record.value == b'"bad"'


@pytest.mark.parametrize("on_error", ["skip", ignore_error, lambda record, error: None])
@scenario()
async def test_undecodable_record_is_rejected(queue, on_error, logbook):
    await queue.put([0, "bad", 2])
    consumer = await queue.consumer(deserializer=int, on_error=on_error)
    assert await collect(consumer, 2) == [(0, 1), (2, 1)]
    await consumer.commit()
    assert outcomes(consumer) == {"accepted": 2, "rejected": 1}
    assert consumer.skipped == consumer.metrics()["skipped"] == {queue.topic: 1}
    logbook.allow("the record is rejected")


@pytest.mark.parametrize("signal", [StopIteration, StopAsyncIteration, asyncio.CancelledError])
@scenario()
async def test_on_error_that_raises_a_control_signal_fails_the_call(queue, signal):
    def on_error(record, error):
        raise signal()

    await queue.put(["bad"])
    consumer = await queue.consumer(deserializer=int, on_error=on_error)
    with pytest.raises(RuntimeError, match="on_error raised %s" % signal.__name__):
        await next_batch(consumer)


@scenario()
async def test_on_error_raise_releases_only_the_undecodable_record(queue):
    await queue.put([0, "bad", 2])
    consumer = await queue.consumer(deserializer=int, on_error="raise")
    with pytest.raises(kiel.DeserializationError):
        await next_batch(consumer)
    assert await collect(consumer, 2) == [(0, 1), (2, 1)]
    await queue.until_lag(1)


@scenario(record_lock_duration_ms=1000)
async def test_deserializer_outage_does_not_increase_delivery_count(queue, logbook):
    failures = [ConnectionError()] * 6

    async def deserializer(data):
        if failures:
            raise failures.pop()
        return int(data)

    await queue.put(range(3))
    consumer = await queue.consumer(deserializer=deserializer)
    collecting = asyncio.ensure_future(collect(consumer, 3))
    await until(lambda: consumer.health()["held"])
    assert await collecting == [(0, 1), (1, 1), (2, 1)]
    logbook.expect("is held at offset 0")


@scenario()
async def test_corrupt_batch_is_released_and_others_are_delivered(queue):
    for value in range(3):
        await queue.put([value])
    stored = queue.cluster._store.state.log(queue.topic).batches
    stored[1] = stored[1]._replace(data=stored[1].data[:-2] + b"9\0")
    consumer = await queue.consumer()
    with pytest.raises(kiel.CorruptRecordError, match="offset 1"):
        await next_batch(consumer)
    assert await collect(consumer, 2) == [(0, 1), (2, 1)]
    await queue.until_lag(1)


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
@pytest.mark.parametrize("size", [2000, 500000])
@scenario()
async def test_batch_over_max_decompressed_bytes_stops_fetching(queue, codec, size):
    await queue.put(["small"])
    async with kiel.Producer(queue.brokers, compression=codec) as producer:
        await producer.produce(queue.topic, "x" * size)
    consumer = await queue.consumer(max_decompressed_bytes=1000)
    for _ in range(6):  # more than the delivery limit
        with pytest.raises(kiel.ConfigurationError, match="raise max_decompressed_bytes"):
            await next_batch(consumer)
    await consumer.commit()
    assert outcomes(consumer) == {"released": 2}
    assert await collect(await queue.consumer(), 2) == [("small", 2), ("x" * size, 2)]


@scenario()
async def test_empty_rack_is_sent_as_null_in_heartbeats(queue):
    await queue.put([0])
    proxy, consumer = await queue.proxied(rack="")
    await next_batch(consumer)
    assert {request.rack_id for request in proxy.seen["share_group_heartbeat"]} == {None}


@pytest.mark.parametrize("api", ["share_fetch", "share_group_heartbeat"])
@scenario()
async def test_authorization_error_is_raised_and_the_next_call_recovers(queue, api):
    await queue.put([0])
    queue.cluster.push_errors(api, ["GROUP_AUTHORIZATION_FAILED"])
    consumer = await queue.consumer()
    with pytest.raises(kiel.AuthorizationError):
        await next_batch(consumer)
    assert await collect(consumer, 1) == [(0, 1)]


@scenario()
async def test_call_raises_an_earlier_error_without_waiting_for_records(queue):
    async with kiel.Producer(queue.brokers, compression="gzip") as producer:
        await producer.produce(queue.topic, "x" * 10000)
    consumer = await queue.consumer(max_decompressed_bytes=1000, max_wait_time=3600000)
    for _ in range(10):  # more than the remaining responses, each of which wakes a call
        with pytest.raises(kiel.ConfigurationError, match="has stopped fetching"):
            await asyncio.wait_for(consumer.consume(), 30)


@scenario()
async def test_invalid_topic_error_is_raised_to_the_caller(queue):
    queue.cluster.topic_error(queue.topic, "INVALID_TOPIC_EXCEPTION")
    with pytest.raises(kiel.InvalidTopicError):
        await next_batch(await queue.consumer())


@scenario()
async def test_concurrent_call_stale_release_and_wrong_topic_raise_usage_error(queue):
    await queue.put([0])
    consumer = await queue.consumer()
    (record,) = await next_batch(consumer)
    pending = consumer.consume()
    for call in consumer.consume, lambda: consumer.process(print), lambda: consumer.release(record):
        with pytest.raises(kiel.UsageError):
            call()
    assert await pending == []
    with pytest.raises(kiel.UsageError, match="not subscribed"):
        consumer.consume("other")


@pytest.mark.parametrize(
    "settings, advice",
    [
        ({"auto_offset_reset": "earliest"}, "share.auto.offset.reset"),
        ({"out_of_range_reset": "earliest"}, "oldest retained record"),
        ({"isolation_level": "read_committed"}, "share.isolation.level"),
        ({"group_instance_id": "a"}, "ManagedConsumer"),
        ({"topics": re.compile("a")}, "patterns"),
        ({"max_records": 0}, "max_records"),
    ],
)
def test_invalid_setting_raises_configuration_error_with_advice(settings, advice):
    with pytest.raises(kiel.ConfigurationError, match=advice):
        kiel.ShareConsumer("localhost", "workers", **{"topics": ["jobs"], **settings})


@scenario()
async def test_broker_without_share_groups_raises_unsupported_version_error(queue):
    queue.cluster._store.state.features["share.version"] = 0
    with pytest.raises(kiel.UnsupportedVersionError, match="share.version=1"):
        await queue.consumer()
    queue.cluster.set_api_versions("share_fetch", 1, 1)
    with pytest.raises(kiel.UnsupportedVersionError, match="Kafka 4.2"):
        await queue.consumer()


@scenario(ALL_BACKENDS)
async def test_group_id_of_a_consumer_group_raises_configuration_error(queue):
    await queue.put([0])
    await queue.admin.set_offsets(queue.group, {queue.topic: {0: 0}})
    with pytest.raises(kiel.ConfigurationError, match="not a share group"):
        await next_batch(await queue.consumer())


@scenario(ALL_BACKENDS)
async def test_admin_describes_resets_and_deletes_a_share_group(queue):
    admin = queue.admin
    group = queue.group
    topic = queue.topic
    await queue.put(range(3))
    holder = await queue.consumer()
    other = await queue.consumer()
    await next_batch(holder, 1)
    await collect(other, 2)
    await queue.until_lag(1)
    described = (await admin.describe_groups(group))[group]
    assert described.kind == (await admin.list_groups())[group].kind == "share"
    assert [member.partitions for member in described.members] == [{topic: [0]}] * 2
    with pytest.raises(kiel.UsageError, match="active member"):
        await admin.reset_offsets(group, topic, to=0)
    await asyncio.gather(holder.close(acknowledge=True), other.close())
    assert await admin.reset_offsets(group, topic, to=2) == await admin.committed(group) == {topic: {0: 2}}
    async with await queue.consumer() as consumer:
        assert await collect(consumer, 1) == [(2, 1)]
    await admin.delete_offsets(group, {topic: [0]})
    assert await admin.committed(group) == {}
    await admin.delete_groups(group)


@scenario()
async def test_deserializer_sees_the_context_variables_of_each_call(queue):
    tenant = contextvars.ContextVar("tenant", default=None)
    consumer = await queue.consumer(deserializer=lambda value: tenant.get())
    await queue.put([0])
    await next_batch(consumer)
    for name in "first", "second":
        await queue.put([0])
        tenant.set(name)
        assert [each.value for each in await next_batch(consumer)] == [name]


@scenario()
async def test_error_of_a_response_handler_is_raised_and_loses_no_record(queue, logbook):
    class Failing(kiel.ShareConsumer):
        failures = 1

        def handle_share_fetch_response(self, response):
            result = super().handle_share_fetch_response(response)
            if self.failures and any(each.acquired_records for t in response.responses for each in t.partitions):
                self.failures -= 1
                raise LookupError("mine")
            return result

    await queue.put(range(3))
    seen = set()
    async with Failing(queue.brokers, queue.group, [queue.topic], max_records=1) as consumer:
        with pytest.raises(LookupError, match="mine"):
            while True:
                seen.update(await consumer.consume())
        while len(seen) < 3:
            seen.update(await consumer.consume())
    assert seen == {0, 1, 2}
    logbook.expect("could not acknowledge 1 records")
