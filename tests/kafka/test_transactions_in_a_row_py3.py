"""Transactions that follow one another at once, while the one before is still being completed (KIP-890)."""

import asyncio

import pytest

from kiel import Producer
from kiel.producing import transaction_manager
from kiel.protocol import errors
from tests.support.clients import consumer_of
from tests.support.consuming import gathered

pytestmark = pytest.mark.kafka

COUNT = 20


class Asking(Producer):
    """``asked`` counts how often it has heard whether a transaction is complete; ``refusal`` is what it hears then."""

    asked = 0
    refusal = None

    def handle_describe_transactions_response(self, response):
        self.asked += 1
        return self.refusal or super().handle_describe_transactions_response(response)


@pytest.mark.parametrize(
    "seconds, refusal, least, most",
    [
        # Each but the first asks, once or more.
        (60, None, COUNT - 1, 50 * COUNT),
        # Who may not ask goes on without.
        (60, errors.exception(errors.named("TRANSACTIONAL_ID_AUTHORIZATION_FAILED").code), COUNT - 1, COUNT - 1),
        # So long after the last one nobody asks.
        (0, None, 0, 0),
    ],
)
def test_in_a_row(kafka, monkeypatch, seconds, refusal, least, most):
    monkeypatch.setattr(transaction_manager, "COMPLETION_SECONDS", seconds)
    topic = "in-a-row-%d-%d" % (seconds, most)
    kafka.create_topic(topic)

    async def main():
        producer = Asking(kafka.bootstrap, transactional_id=topic)
        producer.refusal = refusal
        await producer.connect()
        for value in range(COUNT):
            async with producer.transaction():
                await producer.produce(topic, value)
        await producer.close()
        assert least <= producer.asked <= most
        consumer = await consumer_of(kafka, isolation_level="read_committed")
        assert await gathered(consumer, topic, COUNT) == list(range(COUNT))
        await consumer.close()

    asyncio.run(asyncio.wait_for(main(), 60))
