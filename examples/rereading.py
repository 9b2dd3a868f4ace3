"""Measures consumer throughput on existing records, as raw bytes and with JSON deserialization."""

import time

from tornado import gen

import kiel


@gen.coroutine
def rates(brokers, topic, is_over):
    """Read a whole topic twice, unless `is_over()` on the way; gives [(what was done, records, seconds, a second)]."""
    measured = []
    for name, deserializer in ("read again as bytes:", bytes), ("read again as JSON:", None):
        consumer = kiel.SingleConsumer(brokers, deserializer=deserializer)
        yield consumer.connect()
        try:
            ends = yield consumer.end_offsets(topic)
            count = 0
            began = time.time()
            while not is_over():
                count += len((yield consumer.consume(topic, start=consumer.BEGINNING)))
                seconds = time.time() - began
                positions = consumer.offsets[topic]
                if all(positions.get(partition, -1) >= end for partition, end in ends.items()):
                    measured.append((name, count, seconds, count / seconds))
                    break
        finally:
            yield consumer.close()
    raise gen.Return(measured)
