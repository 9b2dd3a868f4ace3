"""Share session, membership and lock failures, most of them injected by a proxy in front of the broker.

Other share consumer implementations have had bugs in these cases.
"""

import asyncio

import pytest

import kiel
from kiel.protocol import errors
from kiel.protocol.share_group_heartbeat import ShareGroupHeartbeatRequest
from tests.share.job_queue import (
    ALL_BACKENDS,
    KAFKA,
    check_failed_acknowledgement,
    collect,
    next_batch,
    outcomes,
    scenario,
)
from tests.support.waiting import until


def partitions_of(request):
    return [each for topic in request.topics for each in topic.partitions]


@scenario(ALL_BACKENDS)
async def test_member_rejoins_a_deleted_group(queue, logbook):
    proxy, consumer = await queue.proxied()
    await consumer.wait_until_ready()

    async def delete_group(request, forward):
        del proxy.hooks["share_group_heartbeat"]
        leave = ShareGroupHeartbeatRequest(group_id=queue.group, member_id=request.member_id, member_epoch=-1)
        await (await queue.admin.cluster.connection(1)).send(leave)
        await queue.admin.delete_groups(queue.group)
        return await forward()

    proxy.seen.clear()
    proxy.hooks["share_group_heartbeat"] = delete_group
    await until(lambda: any(each.member_epoch == 0 for each in proxy.seen["share_group_heartbeat"]))
    await queue.put([0])
    assert await collect(consumer, 1) == [(0, 1)]
    assert len({each.member_id for each in proxy.seen["share_group_heartbeat"]}) == 1
    logbook.expect("lost membership")


@pytest.mark.parametrize("error", ["INVALID_SHARE_SESSION_EPOCH", "SHARE_SESSION_LIMIT_REACHED"])
@scenario(ALL_BACKENDS)
async def test_acknowledgements_are_resent_after_the_share_session_is_reopened(queue, error):
    await queue.put(range(2))
    proxy, consumer = await queue.proxied()
    await next_batch(consumer, 1)

    async def return_error(request, forward):
        proxy.hooks.clear()
        return request.response(error_code=errors.named(error).code)

    proxy.hooks["share_acknowledge"] = return_error
    consumer.acknowledge()
    await consumer.commit()
    assert outcomes(consumer) == {"accepted": 1} and not consumer.health()["locks"]
    assert await collect(consumer, 1) == [(1, 1)]
    for request in proxy.seen["share_fetch"] + proxy.seen["share_acknowledge"]:
        assert request.share_session_epoch or not any(each.acknowledgement_batches for each in partitions_of(request))


@scenario(ALL_BACKENDS)
async def test_disconnect_fails_acknowledgements(queue, logbook):
    await queue.put([0])
    proxy, consumer = await queue.proxied()
    await next_batch(consumer)

    async def disconnect(request, forward):
        proxy.hooks.clear()

    proxy.hooks["share_acknowledge"] = disconnect
    await check_failed_acknowledgement(queue, consumer, logbook)


@scenario(partitions=2, record_lock_duration_ms=1000, renew_acknowledge_enable="false")
async def test_confirmed_acknowledgement_does_not_fail_with_another_partitions_expired_lock(queue, logbook):
    for partition in range(2):
        await queue.put([partition], partition)
    proxy, consumer = await queue.proxied()
    assert len(await next_batch(consumer)) == 2
    await asyncio.sleep(1.1)

    async def confirm_last_partition(request, forward):
        proxy.hooks.clear()
        response = await forward()
        response.responses[0].partitions[-1].error_code = 0
        return response

    proxy.hooks["share_acknowledge"] = confirm_last_partition
    consumer.acknowledge()
    with pytest.raises(kiel.CommitFailedError):
        await consumer.commit()
    assert outcomes(consumer) == {"accepted": 1, "failed": 1}
    for text in "could not acknowledge 1 records", "share.renew.acknowledge.enable":
        logbook.expect(text)


@scenario(brokers=2)
async def test_leader_error_without_new_leader_refreshes_metadata(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    await next_batch(consumer)
    queue.cluster.set_leader(queue.topic, 0, 2)
    await check_failed_acknowledgement(queue, consumer, logbook)
    assert not queue.cluster._store.state.broker(1).share_sessions


@scenario(KAFKA, partitions=2)
async def test_acknowledgement_does_not_add_revoked_partition_to_share_session(queue):
    proxy, consumer = await queue.proxied()
    running = []
    finish = asyncio.Event()

    async def handle(record):
        running.append(record)
        await finish.wait()

    processing = consumer.process(handle, on_failure="raise")
    for partition in range(2):
        await queue.put([partition], partition)
    await until(lambda: len(running) == 2)
    other = await queue.consumer()
    await until(lambda: len(consumer.allocation[queue.topic]) == 1 and proxy.seen["share_fetch"])
    revoked = 1 - consumer.allocation[queue.topic][0]
    await until(lambda: any(each.forgotten_topics_data for each in proxy.seen["share_fetch"]))
    proxy.seen.clear()
    finish.set()
    await until(lambda: outcomes(consumer).get("accepted") == 2)
    await queue.put([2], revoked)
    assert await collect(other, 1) == [(2, 1)]
    assert revoked not in [
        each.partition_index for request in proxy.seen["share_fetch"] for each in partitions_of(request)
    ]
    await asyncio.gather(consumer.close(), processing)


@scenario(ALL_BACKENDS, record_lock_duration_ms=6000)
async def test_late_renewal_response_does_not_undo_a_reject(queue):
    await queue.put([0])
    proxy, consumer = await queue.proxied()
    (record,) = await next_batch(consumer)

    async def reject_during_renewal(request, forward):
        proxy.hooks.clear()
        response = await forward()
        consumer.reject(record)
        return response

    proxy.hooks["share_acknowledge"] = reject_during_renewal
    await until(lambda: "renewed" in outcomes(consumer))
    with pytest.raises(kiel.UsageError):
        consumer.release(record)
    await consumer.close(acknowledge=True)
    assert outcomes(consumer) == {"renewed": 1, "rejected": 1}


@scenario(KAFKA, record_lock_duration_ms=5000)
async def test_slow_member_locks_only_the_records_it_requested(queue):
    await queue.put(range(300))
    slow = await queue.consumer()
    held = len(await next_batch(slow, 3))
    other = await queue.consumer()
    assert held <= 3 and await collect(other, 300 - held) == [(value, 1) for value in range(held, 300)]
    while outcomes(slow).get("renewed", 0) < 3 * held:
        assert await other.consume() == []
    slow.acknowledge()
    await slow.commit()
