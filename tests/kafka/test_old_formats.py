"""Topics that a newer Kafka keeps in an older message format, as halfway through an upgrade."""
import pytest

from kiel import Producer, SingleConsumer
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import failure

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("version, kept_as", [
    ("1.1.1", "0.10.2"), pytest.param("2.8.2", "0.9.0", marks=pytest.mark.soak),
])
@on_loop(timeout=60)
def test_a_topic_that_takes_no_numbers_is_produced_to_without(running_zookeeper, logbook, version, kept_as):
    with OldKafka(version, running_zookeeper.address, {"log.message.format.version": kept_as}) as kafka:
        producer = Producer(kafka.bootstrap, compression="gzip")
        yield producer.connect()
        yield [producer.produce("kept", number, partition=0) for number in range(50)]
        yield producer.close()
        consumer = SingleConsumer(kafka.bootstrap)
        yield consumer.connect()
        values = []
        while len(values) < 50:
            values += yield consumer.consume("kept", start=consumer.BEGINNING)
        assert values == list(range(50))
        yield consumer.close()
        # Who insists on idempotence is told.
        producer = Producer(kafka.bootstrap, enable_idempotence=True)
        yield producer.connect()
        error = yield failure(producer.produce("kept", 50, partition=0))
        assert error.cause.name == "UNSUPPORTED_FOR_MESSAGE_FORMAT"
        logbook.expect("UNSUPPORTED_FOR_MESSAGE_FORMAT")
        yield producer.close()
