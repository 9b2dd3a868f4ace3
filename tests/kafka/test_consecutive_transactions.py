"""Back-to-back transactions, each of which begins while the previous one is still completing (KIP-890)."""

import asyncio

import pytest

from kiel import Producer
from kiel.producing.transactions import coordinator as transaction_coordinator
from kiel.protocol import errors
from tests.support.clients import consumer_of
from tests.support.consuming import gathered

pytestmark = [pytest.mark.slow, pytest.mark.kafka]

COUNT = 20


class CheckCountingProducer(Producer):
    """Counts DescribeTransactions responses in ``checks``. If ``check_error`` is set, it replaces each result."""

    checks = 0
    check_error = None

    def handle_describe_transactions_response(self, response):
        self.checks += 1
        return self.check_error or super().handle_describe_transactions_response(response)


@pytest.mark.parametrize(
    "seconds, check_error, min_checks, max_checks",
    [
        # Every transaction except the first checks at least once.
        (60, None, COUNT - 1, 50 * COUNT),
        # A producer that is not authorized to check continues anyway.
        (60, errors.exception(errors.named("TRANSACTIONAL_ID_AUTHORIZATION_FAILED").code), COUNT - 1, COUNT - 1),
        # No check is needed once COMPLETION_SECONDS have passed since the previous transaction.
        (0, None, 0, 0),
    ],
)
def test_next_transaction_checks_that_recent_previous_one_completed(
    kafka, monkeypatch, seconds, check_error, min_checks, max_checks
):
    monkeypatch.setattr(transaction_coordinator, "COMPLETION_SECONDS", seconds)
    topic = "in-a-row-%d-%d" % (seconds, max_checks)
    kafka.create_topic(topic)

    async def main():
        producer = CheckCountingProducer(kafka.bootstrap, transactional_id=topic)
        producer.check_error = check_error
        await producer.connect()
        for value in range(COUNT):
            async with producer.transaction():
                await producer.produce(topic, value)
        await producer.close()
        assert min_checks <= producer.checks <= max_checks
        consumer = await consumer_of(kafka, isolation_level="read_committed")
        assert await gathered(consumer, topic, COUNT) == list(range(COUNT))
        await consumer.close()

    asyncio.run(asyncio.wait_for(main(), 60))
