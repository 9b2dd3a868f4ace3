"""Measures consumer throughput on existing records, as raw bytes and with JSON deserialization."""

import time

from tornado import gen

import kiel


@gen.coroutine
def rates(brokers, topic, should_stop):
    """Read the whole topic twice, and stop early if `should_stop()` returns true.

    Return a list of (label, record count, seconds, records per second).
    """
    results = []
    for label, deserializer in ("read again as bytes:", bytes), ("read again as JSON:", None):
        consumer = kiel.SingleConsumer(brokers, deserializer=deserializer)
        yield consumer.connect()
        try:
            end_offsets = yield consumer.end_offsets(topic)
            count = 0
            started = time.time()
            while not should_stop():
                count += len((yield consumer.consume(topic, start=consumer.BEGINNING)))
                seconds = time.time() - started
                positions = consumer.offsets[topic]
                if all(positions.get(partition, -1) >= end for partition, end in end_offsets.items()):
                    results.append((label, count, seconds, count / seconds))
                    break
        finally:
            yield consumer.close()
    return results
