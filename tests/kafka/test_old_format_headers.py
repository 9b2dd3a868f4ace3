"""Record headers for a topic that a newer broker keeps in a message format without them."""

import asyncio
import uuid

import pytest

import kiel
from tests.support.clients import member_of
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = pytest.mark.slow

HINT = "likely cause is a topic whose message.format.version"


@pytest.fixture(scope="module", params=["1.1.1", "2.8.2"])
def broker(request, running_zookeeper):
    with OldKafka(request.param, running_zookeeper.address, {"log.message.format.version": "0.10.2"}) as server:
        yield server


async def stored_values(broker, topic, count):
    values = []
    async with kiel.SingleConsumer(broker.bootstrap) as consumer:
        while len(values) < count:
            values += await consumer.consume(topic, start=consumer.BEGINNING)
    return values


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_trace_headers_fail_no_record(broker, spans, compression):
    topic = uuid.uuid4().hex

    async def scenario():
        options = dict(compression=compression, batch_size=4)
        async with kiel.Producer(broker.bootstrap, **options) as producer:
            # The first round is batched before the producer knows the format.
            for first in 0, 10:
                sent = [producer.produce(topic, first, partition=0)]
                with spans.tracer.start_as_current_span("request"):
                    sent += [producer.produce(topic, first + number, partition=0) for number in range(1, 10)]
                await asyncio.gather(*sent)
            assert await stored_values(broker, topic, 20) == list(range(20))

    asyncio.run(asyncio.wait_for(scenario(), 60))
    assert len(spans.named("send " + topic)) == 18


@pytest.mark.parametrize("acks, headers", [("all", {"type": "order"}), (1, {"type": "order"}), (1, None)])
def test_error_for_headers_names_the_format(broker, spans, logbook, acks, headers):
    async def scenario():
        async with kiel.Producer(broker.bootstrap, required_acks=acks) as producer:
            with spans.tracer.start_as_current_span("request"), pytest.raises(kiel.ProduceError, match=HINT):
                await producer.produce(uuid.uuid4().hex, 1, headers=headers)

    asyncio.run(scenario())
    logbook.expect(HINT)


def test_error_for_a_dead_letter_names_the_format(broker, logbook):
    topic = uuid.uuid4().hex

    async def handler(record):
        raise ValueError("invalid order")

    async def scenario():
        async with kiel.Producer(broker.bootstrap) as producer:
            await producer.produce(topic, 1)
        consumer = await member_of(broker, topic, [topic])
        running = asyncio.ensure_future(consumer.process(handler, max_attempts=1))
        await until(lambda: any("kiel.handlers.process" in line and HINT in line for line in logbook.lines()), 60)
        running.cancel()
        await asyncio.wait([running])
        await consumer.close()

    asyncio.run(scenario())
    logbook.expect(HINT)
