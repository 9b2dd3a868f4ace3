"""kiel, the Java client and librdkafka read each other's transactions and resume from each other's offsets."""

import asyncio
import inspect

import pytest

from kiel import Producer
from tests.support.clients import consumer_of, member_of
from tests.support.consuming import gathered

pytest.importorskip("confluent_kafka")

from tests.support.foreign_transactions import JavaTransactions, LibrdkafkaTransactions

pytestmark = [pytest.mark.release, pytest.mark.kafka]

# Each step is (writer, action or value to write). The two writers' transactions interleave in one partition.
STEPS = [
    ("a", "begin"),
    ("a", 1),
    ("b", "begin"),
    ("b", 2),
    ("a", 3),
    ("b", 4),
    ("a", "abort"),
    ("b", 5),
    ("b", "commit"),
    ("a", "begin"),
    ("b", "begin"),
    ("b", 6),
    ("a", 7),
    ("b", 8),
    ("a", 9),
    ("b", "abort"),
    ("a", 10),
    ("a", "commit"),
    ("b", "begin"),
    ("b", 11),
    ("b", "commit"),
]
COMMITTED = [2, 4, 5, 7, 9, 10, 11]
# An open transaction followed by a committed one. Consumers cannot read the second until the first has ended.
OPEN_STEPS = [("a", "begin"), ("a", 12), ("b", "begin"), ("b", 13), ("b", "commit")]
GROUPS_TOOL = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"


class KielTransactions:
    """kiel producers by transactional id, with the interface of the classes in tests.support.foreign_transactions."""

    def __init__(self, servers):
        self._servers = servers
        self._producers = {}
        self._open = {}

    async def begin(self, transactional_id):
        if transactional_id not in self._producers:
            self._producers[transactional_id] = Producer(self._servers.bootstrap, transactional_id=transactional_id)
            await self._producers[transactional_id].connect()
        self._open[transactional_id] = await self._producers[transactional_id].transaction().begin()

    async def write(self, transactional_id, topic, value):
        await self._producers[transactional_id].produce(topic, value, partition=0)

    async def commit(self, transactional_id):
        await self._open[transactional_id].commit()

    async def abort(self, transactional_id):
        await self._open[transactional_id].abort()

    async def close(self):
        for producer in self._producers.values():
            await producer.close()


@pytest.fixture(scope="module")
def others(kafka):
    """{client name: transaction driver} for the clients other than kiel."""
    found = {"java": JavaTransactions(kafka), "librdkafka": LibrdkafkaTransactions(kafka)}
    yield found
    for each in found.values():
        each.close()


def run(main):
    return asyncio.run(asyncio.wait_for(main, 100))


async def in_thread(function, *arguments):
    return await asyncio.get_running_loop().run_in_executor(None, function, *arguments)


async def run_steps(steps, topic, writers):
    """Run the steps in order. `writers` is {"a": transaction driver, "b": transaction driver}."""
    for name, step in steps:
        call = (step,) if isinstance(step, str) else ("write", topic, step)
        method = getattr(writers[name], call[0])
        arguments = ("%s-%s" % (topic, name),) + call[1:]
        await (method(*arguments) if inspect.iscoroutinefunction(method) else in_thread(method, *arguments))


@pytest.mark.parametrize("a, b", [("kiel", "kiel"), ("kiel", "java"), ("librdkafka", "kiel"), ("java", "librdkafka")])
def test_all_clients_read_only_committed_records_of_interleaved_transactions(kafka, topic, others, a, b):
    async def read_with_kiel(count):
        single = await consumer_of(kafka)
        managed = await member_of(kafka, "%s-%d" % (topic, count), [topic], isolation_level="read_committed")
        found = [await gathered(single, topic, count), await gathered(managed, topic, count, start=None)]
        # No further records are delivered.
        found += [await single.consume(topic), await managed.consume(topic)]
        await single.close()
        await managed.close()
        return found

    async def main():
        kiel_transactions = KielTransactions(kafka)
        writers = {
            name: kiel_transactions if client == "kiel" else others[client] for name, client in (("a", a), ("b", b))
        }
        await run_steps(STEPS + OPEN_STEPS, topic, writers)
        for more_steps, committed in ([], COMMITTED), ([("a", "commit")], COMMITTED + [12, 13]):
            await run_steps(more_steps, topic, writers)
            assert await read_with_kiel(len(committed)) == [committed, committed, [], []]
            for other in others.values():
                assert await in_thread(other.read, topic) == committed
        await kiel_transactions.close()

    run(main())


@pytest.mark.parametrize("name", ["java", "librdkafka"])
def test_clients_resume_from_each_others_transactional_offset_commits(kafka, topic, others, name):
    """Each client commits its consumed offsets in a transaction, and the next client resumes from them."""
    other = others[name]
    group = topic

    async def consume_and_commit(producer, count, metadata):
        """Like LibrdkafkaTransactions.consume_in_txn, but runs an aborted transaction first."""
        consumer = await member_of(kafka, group, [topic], isolation_level="read_committed", autocommit=False)
        before = await consumer.committed(topic)
        aborted = await producer.transaction(consumer).begin()
        found = await gathered(consumer, topic, count, start=None, max_records=count)
        await aborted.send_offsets(consumer, metadata="aborted")
        await aborted.abort()
        assert await consumer.committed(topic) == before
        async with producer.transaction(consumer) as transaction:
            assert await gathered(consumer, topic, count, start=None, max_records=count) == found
            await transaction.send_offsets(consumer, metadata=metadata)
        await consumer.close()
        return found

    async def main():
        producer = Producer(kafka.bootstrap, transactional_id=topic)
        await producer.connect()
        async with producer.transaction():
            for value in range(8):
                await producer.produce(topic, value)
        assert await consume_and_commit(producer, 2, "by-kiel.") == [0, 1]
        assert await in_thread(other.committed, group, topic) == (2, "by-kiel.")
        assert await in_thread(other.consume_in_txn, group, topic, 3, "by-" + name) == [2, 3, 4]
        assert await in_thread(other.committed, group, topic) == (5, "by-" + name)
        assert await consume_and_commit(producer, 1, "by-kiel-again.") == [5]
        assert await in_thread(other.committed, group, topic) == (6, "by-kiel-again.")
        assert await in_thread(other.consume_in_txn, group, topic, 2, "at-the-end") == [6, 7]
        await producer.close()

    run(main())


def test_kafka_consumer_groups_tool_shows_transactional_offset_commit(kafka, topic):
    async def main():
        producer = Producer(kafka.bootstrap, transactional_id=topic)
        await producer.connect()
        consumer = await member_of(kafka, topic, [topic], autocommit=False)
        async with producer.transaction():
            await producer.produce_many(topic, range(5))
        async with producer.transaction(consumer):
            assert await gathered(consumer, topic, 3, start=None, max_records=3) == [0, 1, 2]
        # Unlike the tool, this waits for the transaction marker.
        assert await consumer.committed(topic) == {0: 3}
        await consumer.close()
        await producer.close()

    run(main())
    lines = kafka.tool(GROUPS_TOOL, ["--describe", "--group", topic]).decode("ascii").split("\n")
    (row,) = [dict(zip(lines[1].split(), line.split())) for line in lines[2:] if line.strip()]
    # The log end offset includes the transaction marker.
    assert (row["TOPIC"], row["CURRENT-OFFSET"], row["LOG-END-OFFSET"]) == (topic, "3", "6")


def test_read_committed_lag_counts_an_open_transaction(kafka, topic):
    async def main():
        producer = Producer(kafka.bootstrap, transactional_id=topic)
        await producer.connect()
        committed = await consumer_of(kafka)
        uncommitted = await consumer_of(kafka, isolation_level="read_uncommitted")
        async with producer.transaction():
            await producer.produce_many(topic, [1, 2])
        # The committed transaction ends with a marker at offset 2.
        transaction = await producer.transaction().begin()
        await producer.produce_many(topic, [3, 4, 5])
        assert await gathered(uncommitted, topic, 5) == [1, 2, 3, 4, 5]
        assert await gathered(committed, topic, 1, max_records=1) == [1]
        assert committed.lag(topic) == {0: 5}
        assert await committed.consume(topic) == [2]
        while committed.position(topic, 0) != 3:
            assert await committed.consume(topic) == []
        assert (committed.lag(topic), uncommitted.lag(topic)) == ({0: 3}, {0: 0})
        assert uncommitted.position(topic, 0) == 6
        await transaction.abort()
        async with producer.transaction():
            await producer.produce(topic, 6)
        assert await gathered(committed, topic, 1) == [6]
        await committed.close()
        await uncommitted.close()
        await producer.close()

    run(main())
