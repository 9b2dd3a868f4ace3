"""A client that can never recover fails the liveness probe at once, although the application catches its errors."""

import asyncio
import os

import pytest

import kiel
from kiel.web import check_health
from tests.support.processing_helpers import member
from tests.support.waiting import until


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders")
    return kiel_cluster.brokers


def liveness(client):
    return " ".join(check_health([client], "alive")["problems"])


async def consume_until_error(consumer, error, match):
    with pytest.raises(error, match=match):
        while True:
            await consumer.consume("orders")


@pytest.mark.parametrize("protocol, api", [("classic", "heartbeat"), ("consumer", "consumer_group_heartbeat")])
def test_static_member_fails_only_once_fenced(kiel_cluster, brokers, protocol, api):
    async def scenario():
        async with member(brokers, group_instance_id="pod-0", group_protocol=protocol) as consumer:
            await consumer.wait_until_ready()
            kiel_cluster.push_errors(api, ["GROUP_AUTHORIZATION_FAILED"])
            await consume_until_error(consumer, kiel.AuthorizationError, "GROUP_AUTHORIZATION_FAILED")
            assert liveness(consumer) == ""
            while not consumer.health()["is_member"]:
                await consumer.consume("orders")
            kiel_cluster.push_errors(api, ["FENCED_INSTANCE_ID"])
            await consume_until_error(consumer, kiel.BrokerError, "FENCED_INSTANCE_ID")
            assert "same group_instance_id" in liveness(consumer)

    asyncio.run(scenario())


def test_outage_does_not_hide_a_fenced_producer(kiel_cluster, brokers, logbook):
    async def scenario():
        async with kiel.Producer(brokers, transactional_id="shop") as old:
            with pytest.raises(kiel.FencedError):
                async with old.transaction():
                    await old.produce("orders", 1)
                    async with kiel.Producer(brokers, transactional_id="shop") as new, new.transaction():
                        await new.produce("orders", 2)
            kiel_cluster.broker_down()
            await old.cluster.heal()
            assert "same transactional_id" in liveness(old)

    asyncio.run(scenario())
    logbook.expect("no broker could be reached")


def test_share_consumer_that_stopped_fetching_fails(brokers):
    async def scenario():
        async with kiel.ShareConsumer(brokers, "billing", ["orders"], max_decompressed_bytes=1000) as consumer:
            await consumer.wait_until_ready()
            async with kiel.Producer(brokers, compression="gzip") as producer:
                await producer.produce("orders", "x" * 10000)
            await consume_until_error(consumer, kiel.ConfigurationError, "has stopped fetching")
            assert "max_decompressed_bytes" in liveness(consumer)

    asyncio.run(scenario())


def test_grouped_consumer_that_closed_itself_fails(brokers, refusing_address, real_time_for_kazoo):
    async def scenario():
        consumer = kiel.GroupedConsumer(brokers, "billing", [refusing_address], api_timeout_ms=200)
        with pytest.raises(kiel.ZooKeeperError):
            await consumer.connect()
        assert "could not connect to ZooKeeper" in liveness(consumer)

    asyncio.run(scenario())


def test_table_that_stopped_loading_fails(kiel_cluster, logbook):
    kiel_cluster.create_topic("prices", configs={"cleanup.policy": "compact"})
    kiel_cluster.produce("prices", 1, key="book")

    async def scenario():
        options = dict(key_deserializer=lambda data: [data], connect_in_background=True)
        async with kiel.Table(kiel_cluster.brokers, "prices", **options) as table:
            await until(lambda: "cannot be loaded" in liveness(table))

    asyncio.run(scenario())
    logbook.expect("cannot load")
    logbook.expect("its key cannot be hashed")


def test_client_of_an_ended_event_loop_fails(brokers):
    producer = kiel.Producer(brokers)

    async def connect():
        await producer.connect()

    async def probe():
        assert "event loop that has stopped" in liveness(producer)
        await producer.close()

    asyncio.run(connect())
    asyncio.run(probe())


@pytest.mark.skipif(not hasattr(os, "fork"), reason="requires fork()")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_client_connected_before_a_fork_fails_only_in_the_child(brokers, virtual_clock):
    virtual_clock.allow_threads_and_processes()

    async def scenario():
        unconnected = kiel.Producer(brokers)
        async with kiel.Producer(brokers) as connected:
            child = os.fork()
            if child == 0:
                status = 1
                try:
                    if "before a fork" in liveness(connected) and liveness(unconnected) == "":
                        status = 0
                finally:
                    os._exit(status)
            assert os.waitpid(child, 0) == (child, 0)
            assert liveness(connected) == ""

    asyncio.run(scenario())
