"""confluent-kafka. Of its producer's settings none made it faster than it comes."""
import functools
import time

import confluent_kafka

from benchmarks.clients import single_records

# Without it fetching rests for a second whenever 100,000 records are waiting.
TUNED_CONSUMER = {"fetch.queue.backoff.ms": 1}
# It is fastest with so many at a time.
BATCH = 1000


def _connection(job):
    tls = {"security.protocol": "SSL", "ssl.ca.location": job.ca_file} if job.ca_file else {}
    return {"bootstrap.servers": job.brokers, **tls}


def consume(job, meter):
    settings = {"group.id": "none", "enable.auto.commit": False}
    if job.tuned:
        settings.update(TUNED_CONSUMER)
    consumer = confluent_kafka.Consumer(settings, **_connection(job))
    places = [(topic, partition) for topic in job.topics for partition in range(job.partitions)]
    consumer.assign([confluent_kafka.TopicPartition(*place, 0) for place in places])
    while meter.add(len(_handled(consumer.consume(BATCH, 1), job))):
        pass
    consumer.close()


def _checked(messages):
    for message in messages:
        if message.error():
            raise confluent_kafka.KafkaException(message.error())
    return messages


def _handled(messages, job):
    _checked(messages)
    if job.loads:
        return [job.loads(message.value()) for message in messages]
    return [message.value() for message in messages]


def _producer(job):
    producer = confluent_kafka.Producer({**_connection(job), "acks": "all", "enable.idempotence": job.idempotent})
    producer.produce(job.topics[0], b"the first")
    producer.flush()
    return producer


def produce_many(job, meter):
    producer = _producer(job)
    _produce(producer, job.topics[0], meter.values())
    producer.flush()
    meter.stop()


def _produce(producer, topic, values):
    produce = producer.produce
    for value in values:
        while True:
            try:
                produce(topic, value)
                break
            except BufferError:
                producer.poll(0.01)


def transactions(job, meter):
    (topic,) = job.topics
    producer = confluent_kafka.Producer({"bootstrap.servers": job.brokers, "transactional.id": job.transactional_id})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, b"the first")
    producer.commit_transaction()
    for values in meter.transactions(job.transaction_size):
        producer.begin_transaction()
        _produce(producer, topic, values)
        producer.commit_transaction()
    meter.stop()


def produce_paced(job, meter):
    producer = _producer(job)

    def delivered(began, error, _):
        if error is not None:
            raise confluent_kafka.KafkaException(error)
        meter.latencies.append(time.perf_counter() - began)

    due = time.perf_counter()
    for value in meter.values():
        producer.produce(job.topics[0], value, on_delivery=functools.partial(delivered, time.perf_counter()))
        due += single_records.PACED_SECONDS
        while time.perf_counter() < due:
            producer.poll(0.001)
    producer.flush()
    meter.stop()
