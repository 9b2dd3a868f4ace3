"""confluent-kafka. Of its producer's settings none made it faster than it comes."""
import collections
import functools
import json
import time
from concurrent import futures

import confluent_kafka

from benchmarks.clients import singly, window

# Without it fetching rests for a second whenever 100,000 records are waiting.
TUNED_CONSUMER = {"fetch.queue.backoff.ms": 1}
# It is fastest with so many at a time.
BATCH = 1000


def _connection(job):
    tls = {"security.protocol": "SSL", "ssl.ca.location": job.ca_file} if job.ca_file else {}
    return {"bootstrap.servers": job.brokers, **tls}


def consume(job, meter):
    settings = {"group.id": job.group or "none", "auto.offset.reset": "earliest", "enable.auto.commit": bool(job.group)}
    if job.tuned:
        settings.update(TUNED_CONSUMER)
    consumer = confluent_kafka.Consumer(settings, **_connection(job))
    if job.group:
        consumer.subscribe(job.topics)
    else:
        places = [(topic, partition) for topic in job.topics for partition in range(job.partitions)]
        consumer.assign([confluent_kafka.TopicPartition(*place, confluent_kafka.OFFSET_BEGINNING) for place in places])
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
    if job.fields:
        return [(message.key(), message.value(), message.headers()) for message in messages]
    if job.as_records:
        return messages
    if job.loads:
        return [job.loads(message.value()) for message in messages]
    return [message.value() for message in messages]


def handle(job, meter):
    """A pool of threads, and offsets that are stored, to be committed, in the order in which the records came.

    There are as many threads as handlers that wait at once; where they do nothing as many as Python has by default,
    which makes no difference.
    """
    settings = {"group.id": job.group, "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
    consumer = confluent_kafka.Consumer(dict(settings, **TUNED_CONSUMER), **{"bootstrap.servers": job.brokers})
    consumer.subscribe(job.topics)
    pool, under_way = futures.ThreadPoolExecutor(job.at_once if job.handler_ms else None), collections.deque()

    def work(message):
        if job.handler_ms:
            time.sleep(job.handler_ms / 1000)

    def store(most):
        """Store what is done, and wait while more than `most` are under way: gives how many were."""
        count = 0
        while under_way and (len(under_way) > most or under_way[0][1].done()):
            message, handled = under_way.popleft()
            handled.result()
            consumer.store_offsets(message=message)
            count += 1
        return count

    while meter.add(store(job.at_once)):
        for message in _checked(consumer.consume(BATCH, 0.1)):
            under_way.append((message, pool.submit(work, message)))
    store(0)
    pool.shutdown()
    consumer.close()


def _producer(job, **settings):
    settings.update({"acks": "all", "enable.idempotence": job.idempotent})
    producer = confluent_kafka.Producer(_connection(job), **settings)
    producer.produce(job.topics[0], b"the first")
    producer.flush()
    return producer


def produce_many(job, meter):
    producer = _producer(job)
    _produce(producer, job.topics[0], map(json.dumps, meter.values()) if job.json else meter.values())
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


class Deliveries:
    """Counts what is acknowledged: a callback for each record."""

    def __init__(self):
        self.count = 0

    def __call__(self, error, _):
        if error is not None:
            raise confluent_kafka.KafkaException(error)
        self.count += 1


def produce_futures(job, meter):
    """It has no Futures: a callback for each record stands in for them."""
    producer, delivered = _producer(job), Deliveries()
    for sent, value in enumerate(meter.values()):
        producer.produce(job.topics[0], value, on_delivery=delivered)
        while sent - delivered.count >= window.SIZE:
            producer.poll(1)
    producer.flush()
    meter.stop()


def produce_paced(job, meter):
    producer, check = _producer(job), Deliveries()

    def delivered(began, error, message):
        check(error, message)
        meter.latencies.append(time.perf_counter() - began)

    due = time.perf_counter()
    for value in meter.values():
        producer.produce(job.topics[0], value, on_delivery=functools.partial(delivered, time.perf_counter()))
        due += singly.PACED_SECONDS
        while time.perf_counter() < due:
            producer.poll(0.001)
    producer.flush()
    meter.stop()


def produce_awaited(job, meter):
    producer, delivered = _producer(job, **{"linger.ms": 0}), Deliveries()
    for sent, value in enumerate(meter.values(), 1):
        began = time.perf_counter()
        producer.produce(job.topics[0], value, on_delivery=delivered)
        while delivered.count < sent:
            producer.poll(1)
        meter.latencies.append(time.perf_counter() - began)
    meter.stop()
