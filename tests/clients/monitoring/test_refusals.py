"""Every client reports a request that brokers keep refusing: one warning, an entry in health(), and the recovery."""

import asyncio
import contextlib
import itertools

import pytest

import kiel
from kiel.cluster.remedies import REMEDIES
from kiel.protocol import errors, offset_fetch
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from kiel.web.metric_collector import underlying_client
from tests.support.waiting import block_until, until

pytestmark = pytest.mark.slow

WARNING = " has been refused for "


@pytest.fixture
def cluster():
    with EmbeddedCluster(brokers=2) as embedded:
        embedded.create_topic("orders", 1, 2, {"cleanup.policy": "compact"})
        embedded.produce("orders", "book", key="key")
        yield embedded


# Each application returns its client, and a coroutine function for one step of its loop.


def producer(brokers):
    client = kiel.Producer(brokers)
    return client, lambda: client.produce("orders", "book", key="key")


def transactional(brokers):
    client = kiel.Producer(brokers, transactional_id="shop")

    async def step():
        async with client.transaction():
            await client.produce("orders", "book", key="key")

    return client, step


def single(brokers):
    client = kiel.SingleConsumer(brokers)
    return client, lambda: client.consume("orders")


def classic(brokers, protocol="classic"):
    client = kiel.ManagedConsumer(brokers, "billing", ["orders"], auto_offset_reset="earliest", group_protocol=protocol)
    return client, lambda: client.consume("orders")


def kip848(brokers):
    return classic(brokers, "consumer")


def share(brokers):
    client = kiel.ShareConsumer(brokers, "billing", ["orders"])
    return client, client.consume


def table(brokers):
    client = kiel.Table(brokers, "orders", connect_in_background=True)
    return client, client.catch_up


def admin(brokers):
    client = kiel.Admin(brokers)
    numbers = itertools.count()
    return client, lambda: client.create_topics(["new-%d" % next(numbers)])


@contextlib.asynccontextmanager
async def running(application, cluster):
    client, step = application(cluster.brokers)
    is_running = True

    async def loop():
        async with client:
            await step()
            while is_running:
                await asyncio.sleep(0.5)
                await step()

    task = asyncio.ensure_future(loop())
    # A transactional producer's connect() waits for its coordinator, so wait only for the first metadata.
    await until(lambda: underlying_client(client).metrics()["brokers"], interval=0.2)
    yield client
    is_running = False
    await task


async def check_episode(client, caplog, logbook, repair):
    """Return the health() entry of a refusal that lasts until `repair` is called."""
    began = clock.now()
    await until(lambda: "refused" in client.health(), interval=0.2)
    assert 4 < clock.now() - began < 15
    await asyncio.sleep(6)
    (entry,) = client.health()["refused"]
    assert entry["refused_ms"] > 10000
    repair()
    await until(lambda: "refused" not in client.health(), interval=0.2)
    (warning,) = logbook.expect(WARNING)
    operation = "%(request)s for %(resource)s " % entry
    assert warning.startswith(operation) and entry["error"] in warning and warning.endswith(entry["remedy"])
    assert caplog.text.count(operation + "is no longer refused") == 1
    return entry


TOPIC = "topic orders"
GROUP = "group billing"
BOTH = "group billing, topic orders"
TRANSACTION = "transactional id shop"

REFUSALS = [
    (producer, "produce", "NOT_ENOUGH_REPLICAS", TOPIC, "min.insync.replicas"),
    (producer, "produce", "NOT_LEADER_OR_FOLLOWER", TOPIC, "advertised.listeners"),
    (producer, "init_producer_id", "COORDINATOR_LOAD_IN_PROGRESS", "the cluster", "log cleaner"),
    (transactional, "group_coordinator", "COORDINATOR_NOT_AVAILABLE", TRANSACTION, "transaction.state.log"),
    (transactional, "init_producer_id", "CONCURRENT_TRANSACTIONS", TRANSACTION, "in-sync"),
    (transactional, "end_txn", "NOT_COORDINATOR", TRANSACTION, "advertised.listeners"),
    (single, "offset", "OFFSET_NOT_AVAILABLE", TOPIC, "out of sync"),
    (single, "fetch", "KAFKA_STORAGE_ERROR", TOPIC, "disk"),
    (single, "fetch", "UNKNOWN_SERVER_ERROR", TOPIC, "logs"),
    (classic, "group_coordinator", "COORDINATOR_NOT_AVAILABLE", GROUP, "offsets.topic.replication.factor"),
    (classic, "join_group", "COORDINATOR_LOAD_IN_PROGRESS", GROUP, "log cleaner"),
    (classic, "sync_group", "NOT_COORDINATOR", GROUP, "advertised.listeners"),
    (classic, "heartbeat", "COORDINATOR_LOAD_IN_PROGRESS", GROUP, "log cleaner"),
    (classic, "offset_fetch", "UNSTABLE_OFFSET_COMMIT", BOTH, "find-hanging"),
    (classic, "offset_commit", "REQUEST_TIMED_OUT", BOTH, "replication lag"),
    (kip848, "consumer_group_heartbeat", "COORDINATOR_LOAD_IN_PROGRESS", GROUP, "log cleaner"),
    (share, "share_group_heartbeat", "NOT_COORDINATOR", GROUP, "advertised.listeners"),
    (share, "share_fetch", "SHARE_SESSION_LIMIT_REACHED", GROUP + ", broker 1", "share.sessions"),
    (table, "fetch", "KAFKA_STORAGE_ERROR", TOPIC, "disk"),
    (table, "offset", "OFFSET_NOT_AVAILABLE", TOPIC, "out of sync"),
    (admin, "create_topics", "THROTTLING_QUOTA_EXCEEDED", "topic new-0", "quota"),
]


@pytest.mark.parametrize("application, api, error, resource, remedy", REFUSALS)
def test_repeated_refusal_is_reported(cluster, caplog, logbook, application, api, error, resource, remedy):
    async def scenario():
        cluster.push_errors(api, [error] * 1000)
        async with running(application, cluster) as client:
            entry = await check_episode(client, caplog, logbook, lambda: cluster.clear_errors(api))
        assert (entry["error"], entry["resource"]) == (error, resource)
        assert remedy in entry["remedy"]

    asyncio.run(scenario())


@pytest.mark.parametrize("application", [producer, single, classic, share])
def test_offline_partition_is_reported(cluster, caplog, logbook, application):
    async def scenario():
        cluster.set_leader("orders", 0, None)
        async with running(application, cluster) as client:
            entry = await check_episode(client, caplog, logbook, lambda: cluster.set_leader("orders", 0, 1))
        assert (entry["request"], entry["error"], entry["partitions"]) == ("Metadata", "LEADER_NOT_AVAILABLE", [0])

    asyncio.run(scenario())


@pytest.mark.parametrize("application", [transactional, classic, share])
def test_slow_start_and_leader_changes_are_quiet(cluster, logbook, application):
    async def scenario():
        cluster.push_errors("group_coordinator", ["COORDINATOR_NOT_AVAILABLE"] * 3)
        async with running(application, cluster) as client:
            for broker_id in 2, 1, 2, 1, 2:
                await asyncio.sleep(3)
                cluster.set_leader("orders", 0, None)
                cluster.set_coordinator("group", "billing", broker_id)
                await asyncio.sleep(2)
                cluster.set_leader("orders", 0, broker_id)
                assert "refused" not in client.health()
        assert logbook.lines() == []

    asyncio.run(scenario())


def test_routed_offset_request_is_reported(cluster, caplog, logbook):
    class Reader(kiel.SingleConsumer):
        def handle_offset_fetch_response(self, response):
            return response

    def application(brokers):
        client = Reader(brokers)
        topics = [offset_fetch.TopicRequest(name="orders", partitions=[0])]
        return client, lambda: client.send({1: offset_fetch.OffsetFetchRequest(group_name="billing", topics=topics)})

    async def scenario():
        cluster.push_errors("offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000)
        async with running(application, cluster) as client:
            await check_episode(client, caplog, logbook, lambda: cluster.clear_errors("offset_fetch"))

    asyncio.run(scenario())


@pytest.mark.real_time
def test_blocking_producer_lists_refusals(cluster, logbook, monkeypatch):
    monkeypatch.setattr("kiel.cluster.refusal_tracker.WARN_AFTER_SECONDS", 0)
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 1000)
    with kiel.BlockingProducer(cluster.brokers) as client:
        client.produce("orders", "book", key="key")
        block_until(lambda: "refused" in client.health() and logbook.records, interval=0.2)
        cluster.clear_errors("produce")
    logbook.expect("Produce for topic orders [0]" + WARNING)


def test_every_remedy_is_for_a_known_error():
    assert [errors.named(name).name for name in REMEDIES] == list(REMEDIES)
