"""kafka-python."""
import kafka

from benchmarks.clients.batches import flat


def consume(job, meter):
    consumer = kafka.KafkaConsumer(
        *job.topics, bootstrap_servers=job.brokers, group_id=job.group, value_deserializer=job.loads,
        auto_offset_reset="earliest",
    )  # fmt: skip
    while True:
        batches = consumer.poll(timeout_ms=1000)
        if not meter.add(len(flat(batches))):
            break
    consumer.close()


def _producer(job):
    producer = kafka.KafkaProducer(bootstrap_servers=job.brokers, acks="all")
    producer.send(job.topics[0], b"the first").get()
    return producer


def produce_many(job, meter):
    producer = _producer(job)
    for value in meter.values():
        producer.send(job.topics[0], value)
    producer.flush()
    meter.stop()
    producer.close()
