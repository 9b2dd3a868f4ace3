"""The service scenarios with confluent-kafka's blocking clients."""

import contextlib
import itertools
import time
from typing import Any

import confluent_kafka
import msgspec

from benchmarks.clients import service
from benchmarks.clients.with_confluent import BATCH, TUNED_CONSUMER
from benchmarks.meter import CHUNK, Meter
from benchmarks.orders import HEADERS


def consumer_settings(job: Any, **settings: Any) -> dict[str, Any]:
    group = {"bootstrap.servers": job.brokers, "group.id": job.group, "auto.offset.reset": "earliest"}
    return {**group, **TUNED_CONSUMER, **settings}


def producer_settings(job: Any, **settings: Any) -> dict[str, Any]:
    return {"bootstrap.servers": job.brokers, "enable.idempotence": True, "compression.type": "lz4", **settings}


def _member(job: Any, **settings: Any) -> Any:
    consumer = confluent_kafka.Consumer(consumer_settings(job, **settings))
    consumer.subscribe(job.topics)
    return contextlib.closing(consumer)


def live(job: Any, meter: Meter) -> None:
    """This uses ``poll()``, because ``consume()`` would wait for a full batch."""
    with _member(job, **{"auto.offset.reset": "latest"}) as consumer:
        while True:
            message = consumer.poll(1)
            if message is None:
                continue
            if message.error():
                raise confluent_kafka.KafkaException(message.error())
            if not meter.add_live([msgspec.json.decode(message.value())]):
                return


def batches(job: Any, meter: Meter) -> None:
    with _member(job) as consumer:
        while True:
            messages = consumer.consume(BATCH, 0.1)
            for message in messages:
                if message.error():
                    raise confluent_kafka.KafkaException(message.error())
                message.key(), msgspec.json.decode(message.value())["id"], message.headers()[1], message.offset()
            if not meter.add(len(messages)):
                return


def iterate(job: Any, meter: Meter, stores_offsets: bool = False) -> None:
    count = 0
    with _member(job, **{"enable.auto.offset.store": not stores_offsets}) as consumer:
        while True:
            message = consumer.poll(0.1)
            if message is None:
                continue
            if message.error():
                raise confluent_kafka.KafkaException(message.error())
            message.key(), msgspec.json.decode(message.value())["id"], message.headers()[1], message.offset()
            if stores_offsets:
                consumer.store_offsets(message)
            count += 1
            if count % CHUNK == 0 and not meter.add(CHUNK):
                return


def process(job: Any, meter: Meter) -> None:
    """A poll loop that stores each offset after handling its record."""
    iterate(job, meter, stores_offsets=True)


def _producer(job: Any, **settings: Any) -> Any:
    return confluent_kafka.Producer(producer_settings(job, **settings))


def _delivered(error: Any, _: Any) -> None:
    if error is not None:
        raise confluent_kafka.KafkaException(error)


def bursts(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    producer = _producer(job)
    for burst in meter.rounds(service.BURST):
        for key, value in burst:
            producer.produce(topic, msgspec.json.encode(value), key, headers=HEADERS, on_delivery=_delivered)
        producer.flush()


def awaited(job: Any, meter: Meter) -> None:
    """One thread that flushes after each record."""
    (topic,) = job.topics
    producer = _producer(job, **{"linger.ms": 0})
    for key, value in service.BURST:
        producer.produce(topic, msgspec.json.encode(value), key, headers=HEADERS, on_delivery=_delivered)
    producer.flush()
    for _, (key, value) in zip(meter.values(), itertools.cycle(service.BURST)):
        began = time.perf_counter()
        producer.produce(topic, msgspec.json.encode(value), key, headers=HEADERS, on_delivery=_delivered)
        producer.flush()
        meter.latencies.append(time.perf_counter() - began)
    meter.stop()


def transactions(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    producer = _producer(job, **{"transactional.id": job.transactional_id})
    producer.init_transactions()
    for records in meter.rounds(service.TRANSACTION):
        producer.begin_transaction()
        for key, value in records:
            producer.produce(topic, msgspec.json.encode(value), key, headers=HEADERS)
        producer.commit_transaction()
