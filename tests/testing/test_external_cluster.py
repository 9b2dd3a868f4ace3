"""The helpers behind ``--kiel-brokers``, with an embedded cluster in the role of Kafka."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from kiel.testing.external_cluster import ExternalCluster
from kiel.testing.state.transactions import ONGOING, STATE_NAMES
from tests.support.waiting import until
from tests.testing.scenarios.support import asynchronous

pytestmark = pytest.mark.embedded


@pytest.fixture
def target():
    with EmbeddedCluster() as cluster:
        yield cluster


@pytest.fixture
def cluster(target):
    with ExternalCluster(target.brokers, pytest.fail) as cluster:
        yield cluster


@asynchronous
async def test_values_waits_for_pending_transaction_markers_of_its_topic(target, cluster, monkeypatch):
    monkeypatch.setitem(STATE_NAMES, ONGOING, "PrepareCommit")
    target.produce("unrelated", 0)
    async with kiel.Producer(target.brokers, transactional_id="writer") as producer, producer.transaction():
        await producer.produce("events", 1)
        assert cluster.values("unrelated") == [0]
        target.track_requests()
        reading = asyncio.get_running_loop().run_in_executor(None, cluster.values, "events")
        await until(lambda: reading.done() or len(target.requests("describe_transactions")) > 1)
    assert await reading == [1]


def test_values_works_without_the_list_transactions_api(target):
    target.set_api_versions("list_transactions", None, None)
    target.produce("events", 1)
    with ExternalCluster(target.brokers, pytest.fail) as cluster:
        assert cluster.values("events") == [1]


def test_threads_can_produce_concurrently(target, cluster):
    target.create_topic("events")
    target.set_rtt(None, 10)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(cluster.produce, ["events"] * 4, range(4)))
    assert sorted(target.values("events")) == [0, 1, 2, 3]


@asynchronous
async def test_close_stops_the_consumer_of_a_cancelled_caught_up(target, cluster, monkeypatch):
    consumers = []
    build = kiel.SingleConsumer

    def build_and_remember(*args, **kwargs):
        consumers.append(build(*args, **kwargs))
        return consumers[-1]

    monkeypatch.setattr(kiel, "SingleConsumer", build_and_remember)
    target.produce("events", 1)
    target.push_errors("fetch", ["NOT_LEADER_OR_FOLLOWER"] * 3)
    waiting = cluster.caught_up("readers", "events")
    await until(lambda: consumers)
    waiting.cancel()
    cluster.close()
    assert all(each.closing for each in consumers)
