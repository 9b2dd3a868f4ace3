"""The warning about repeated refusals, on real brokers: when it appears, and that its remedy works."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.protocol import txn_offset_commit
from kiel.protocol.coordinator import TRANSACTION, GroupCoordinatorRequest
from tests.support import needs
from tests.support.hanging_transactions import without_verification
from tests.support.kafka import KafkaServers
from tests.support.waiting import until
from tests.testing.scenarios.raw_requests import initialize, repeat
from tests.testing.wire import Wire

pytestmark = pytest.mark.slow


def member(servers, group, topic, **options):
    return kiel.ManagedConsumer(servers.bootstrap, group, [topic], auto_offset_reset="earliest", **options)


@contextlib.asynccontextmanager
async def polling(consumer, topic):
    """Run the plain consume loop, and return the list of the values that it receives."""
    values = []

    async def poll():
        with contextlib.suppress(kiel.ClosedError):
            while True:
                values.extend(await consumer.consume(topic))

    async with consumer:
        task = asyncio.ensure_future(poll())
        yield values
    await task


async def until_advised(client, text):
    await until(lambda: any(text in each["remedy"] for each in client.health().get("refused", ())))


def test_hanging_transactional_commit_is_reported_until_aborted(kafka, logbook, caplog):
    name = "hanging-commit"
    kafka.create_topic(name)
    with without_verification(kafka.bootstrap), Wire(kafka.bootstrap[0]) as wire:
        repeat(lambda: wire.ask(GroupCoordinatorRequest(coordinator_key=name), 2))
        repeat(lambda: wire.ask(GroupCoordinatorRequest(coordinator_key=name, key_type=TRANSACTION), 2))
        partitions = [txn_offset_commit.TxnOffsetCommitRequestPartition(committed_offset=1)]
        topics = [txn_offset_commit.TxnOffsetCommitRequestTopic(name=name, partitions=partitions)]
        request = txn_offset_commit.TxnOffsetCommitRequest(group_id=name, topics=topics, **initialize(wire, name))
        # Version 3 does not tell the transaction coordinator, so this transaction never times out.
        repeat(lambda: wire.ask(request, 3).topics[0].partitions[0], lambda result: not result.error_code)

    async def scenario():
        async with kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce(name, "book")
        consumer = member(kafka, name, name)
        async with polling(consumer, name) as values, kiel.Admin(kafka.bootstrap) as admin:
            await until_advised(consumer, "find-hanging")
            assert values == []
            found = await admin.find_hanging_transactions(["__consumer_offsets"], max_transaction_timeout_ms=0)
            ((partition, (hanging,)),) = found["__consumer_offsets"].items()
            await admin.abort_transaction("__consumer_offsets", partition, hanging.start_offset)
            await until(lambda: values == ["book"] and "refused" not in consumer.health())

    asyncio.run(scenario())
    assert len(logbook.expect("UNSTABLE_OFFSET_COMMIT")) == 1
    assert "OffsetFetch for group hanging-commit, topic hanging-commit is no longer refused" in caplog.text


@pytest.mark.soak
def test_single_broker_with_default_replication_factors_names_the_settings(zookeeper, logbook):
    needs.kafka()
    offsets = "offsets.topic.replication.factor"
    transactions = "transaction.state.log.replication.factor"

    async def scenario(servers):
        consumers = [
            member(servers, "classic", "orders"),
            member(servers, "kip848", "orders", group_protocol="consumer"),
            kiel.ShareConsumer(servers.bootstrap, "share", ["orders"]),
            kiel.GroupedConsumer(servers.bootstrap, "no-coordinator", ["127.0.0.1:%d" % zookeeper.port]),
        ]
        async with contextlib.AsyncExitStack() as stack:
            for each in consumers:
                await stack.enter_async_context(polling(each, "orders"))
            producer = kiel.Producer(servers.bootstrap, transactional_id="shop", api_timeout_ms=10000)
            with pytest.raises(kiel.DeadlineError):
                await producer.connect()
            for each in consumers:
                await until_advised(each, offsets)

    with KafkaServers(config={offsets: 3, transactions: 3}) as servers:
        servers.create_topic("orders")
        asyncio.run(scenario(servers))
    assert (len(logbook.expect(offsets)), len(logbook.expect(transactions))) == (4, 1)


@pytest.mark.soak
def test_first_start_and_rolling_restart_are_quiet(logbook):
    needs.kafka()

    async def scenario(servers):
        def roll():
            for broker_id in 1, 2, 3:
                servers.shut_down(broker_id)
                servers.heal()

        consumer = member(servers, "billing", "orders")
        async with polling(consumer, "orders") as values, kiel.Producer(servers.bootstrap) as producer:
            await consumer.wait_until_ready()
            rolling = asyncio.get_running_loop().run_in_executor(None, roll)
            count = 0
            while not rolling.done():
                await producer.produce("orders", count, partition=count % 3)
                count += 1
                await asyncio.sleep(0.2)
            await rolling
            await until(lambda: len(set(values)) == count)

    with KafkaServers(brokers=3, config={"offsets.topic.num.partitions": 50}) as servers:
        servers.create_topic("orders", 3, 3)
        asyncio.run(scenario(servers))
    assert [line for line in logbook.lines() if " has been refused for " in line] == []
