"""The readiness probe reports wrong ACLs and credentials. Liveness does not, because a restart would not help."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.sasl import Plain
from kiel.web import check_health, health
from kiel.web.topic_access import DENIAL_SECONDS
from tests.support.accounts import Accounts
from tests.support.asyncio_loop import async_test
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD, WRONG_PASSWORD
from tests.support.waiting import until

DENIED = "TOPIC_AUTHORIZATION_FAILED"
NOT_AUTHORIZED = [health.Problem("not authorized to read any of its topics (a, b); check the ACLs")]
TOPICS = ["a", "b"]


def single(brokers):
    return kiel.SingleConsumer(brokers)


def managed(brokers):
    return kiel.ManagedConsumer(brokers, "billing", TOPICS)


each_consumer = pytest.mark.parametrize("new_consumer", [single, managed])


@pytest.fixture
def cluster(kiel_cluster, logbook):
    logbook.allow(DENIED)
    for topic in TOPICS:
        kiel_cluster.create_topic(topic)
    return kiel_cluster


async def poll(consumer):
    """No call is running afterwards, as during the backoff of an application's own loop."""
    for topic in TOPICS * 3:
        with contextlib.suppress(kiel.AuthorizationError):
            await consumer.consume(topic, timeout_ms=1500)


@each_consumer
@async_test
async def test_consumer_is_ready_once_one_topic_is_allowed(cluster, new_consumer):
    for topic in TOPICS:
        cluster.topic_error(topic, DENIED)
    async with new_consumer(cluster.brokers) as consumer:
        # A probe may pass before the first call.
        check_health([consumer])
        await poll(consumer)
        await until(lambda: health.problems(consumer) == NOT_AUTHORIZED)
        assert check_health([consumer], "alive")["status"] == "ok"
        cluster.topic_error("b", 0)
        await poll(consumer)
        await until(lambda: not health.problems(consumer))


@each_consumer
@async_test
async def test_later_denial_keeps_consumer_ready(cluster, new_consumer):
    async with new_consumer(cluster.brokers) as consumer:
        await poll(consumer)
        for topic in TOPICS:
            cluster.topic_error(topic, DENIED)
        await consumer.cluster.refresh()
        assert health.problems(consumer) != NOT_AUTHORIZED


@pytest.mark.parametrize("is_polled", [True, False])
@async_test
async def test_describe_without_read_permission_fails_readiness(cluster, is_polled):
    cluster.push_errors("fetch", [DENIED] * 1000)
    async with single(cluster.brokers) as consumer:
        await poll(consumer)
        assert health.problems(consumer) == NOT_AUTHORIZED
        cluster.clear_errors("fetch")
        if is_polled:
            await poll(consumer)
        else:
            await asyncio.sleep(DENIAL_SECONDS)
        assert not health.problems(consumer)


@pytest.mark.parametrize("timeout_ms", [None, 0, 1500])
@async_test
async def test_denial_of_a_topic_that_is_no_longer_requested_expires(cluster, timeout_ms):
    for topic in TOPICS:
        cluster.topic_error(topic, DENIED)
    async with single(cluster.brokers) as consumer:
        for topic in TOPICS:
            with contextlib.suppress(kiel.AuthorizationError):
                await consumer.consume(topic, timeout_ms=timeout_ms)
        await until(lambda: health.problems(consumer) == NOT_AUTHORIZED)
        await asyncio.sleep(DENIAL_SECONDS)
        assert not health.problems(consumer)


@each_consumer
@async_test
async def test_loop_that_keeps_being_denied_stays_unready(cluster, new_consumer, logbook, monkeypatch):
    """Its backoff may outlast a denial."""
    monkeypatch.setattr("kiel.web.topic_access.DENIAL_SECONDS", 3.0)
    for topic in TOPICS:
        cluster.topic_error(topic, DENIED)
    async with new_consumer(cluster.brokers) as consumer:
        consumer.retry_backoff_ms = consumer.retry_backoff_max_ms = 10000
        for topic in TOPICS:
            kiel.consume_until_closed(consumer, topic, print)
        await until(lambda: health.problems(consumer) == NOT_AUTHORIZED)
        for _ in range(20):
            await asyncio.sleep(1)
            assert health.problems(consumer) == NOT_AUTHORIZED
    logbook.expect(DENIED)


@pytest.mark.real_time
@async_test
async def test_denial_of_an_unlisted_topic_expires_unless_it_is_requested(
    kiel_cluster, kiel_zookeeper, logbook, monkeypatch
):
    logbook.allow("does not exist")
    kiel_cluster.push_errors("offset", [DENIED] * 10000)
    async with kiel.GroupedConsumer(kiel_cluster.brokers, "billing", kiel_zookeeper.hosts) as consumer:
        await consumer.consume("a", timeout_ms=1)
        loop = kiel.consume_until_closed(consumer, "b", print)
        await until(lambda: health.problems(consumer) == NOT_AUTHORIZED)
        monkeypatch.setattr("kiel.web.topic_access.DENIAL_SECONDS", 0.0)
        assert health.problems(consumer) == [
            health.Problem("not authorized to read any of its topics (b); check the ACLs")
        ]
        loop.cancel()
        await until(lambda: not health.problems(consumer))


@pytest.mark.real_time
@async_test
async def test_cancelling_all_tasks_during_a_permission_check_logs_no_error(kiel_cluster, kiel_zookeeper, logbook):
    logbook.allow("does not exist")
    kiel_cluster.push_errors("offset", [DENIED] * 10000)
    async with kiel.GroupedConsumer(kiel_cluster.brokers, "billing", kiel_zookeeper.hosts) as consumer:
        for topic in TOPICS:
            await consumer.consume(topic, timeout_ms=1)
        before = asyncio.all_tasks()
        await until(lambda: health.problems(consumer) and asyncio.all_tasks() - before)
        for task in asyncio.all_tasks() - before:
            task.cancel()
        await until(lambda: health.problems(consumer) == NOT_AUTHORIZED)


@pytest.mark.real_time
@async_test
async def test_unlisted_topics_fail_readiness_only_if_denied(kiel_cluster, kiel_zookeeper, logbook):
    logbook.allow("does not exist")
    kiel_cluster.push_errors("offset", [DENIED] * 10000)
    async with kiel.GroupedConsumer(kiel_cluster.brokers, "billing", kiel_zookeeper.hosts) as consumer:
        for topic in TOPICS:
            await consumer.consume(topic, timeout_ms=1)
        assert health.problems(consumer)
        await until(lambda: health.problems(consumer) == NOT_AUTHORIZED)
        kiel_cluster.clear_errors("offset")
        await until(lambda: not health.problems(consumer))


@async_test
async def test_rejected_credentials_are_not_reported_as_an_outage(logbook):
    broker = ScriptedBroker()
    broker.accounts = Accounts({"clerk": PASSWORD}, None)
    with broker:
        async with kiel.Producer(broker.address, sasl=Plain("clerk", PASSWORD)) as producer:
            broker.accounts.passwords["clerk"] = WRONG_PASSWORD
            broker.disconnect()
            found = await until(lambda: health.problems(producer))
            assert found == [health.Problem("authentication with the brokers failed; check the credentials")]
            broker.accounts.passwords["clerk"] = PASSWORD
            await until(lambda: not health.problems(producer))
    logbook.expect("rejected the credentials")
