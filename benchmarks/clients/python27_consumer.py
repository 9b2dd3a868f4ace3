"""One run of the python27 suite, on Python 2.7. Its argument and its output are JSON.

It imports nothing from this repository, so that PYTHONPATH can select kiel 0.9.3.
"""

import json
import resource
import sys
import time
import uuid
from typing import Any

from tornado import gen, ioloop

WARM_UP_SECONDS = 0.3


@gen.coroutine
def connect_kiel(job: dict[str, Any], topic: str) -> Any:
    """Like the other CLIENTS, resolve to (consumer, a function that returns a Future of the next values)."""
    import kiel

    consumer = kiel.GroupedConsumer(
        [job["broker"]],
        uuid.uuid4().hex,
        [job["zookeeper"]],
        topics=[topic],
        auto_offset_reset="earliest" if job["backlog"] else "latest",
    )
    yield consumer.connect()
    return (consumer, lambda: consumer.consume(topic))


@gen.coroutine
def connect_kiel_0_9(job: dict[str, Any], topic: str) -> Any:
    from kiel.clients import SingleConsumer

    # It fails on a response that ends within a message, so it fetches the whole backlog at once.
    consumer = SingleConsumer([job["broker"]], max_bytes=30 * 1024 * 1024)
    start = consumer.BEGINNING if job["backlog"] else consumer.END
    yield consumer.connect()
    return (consumer, lambda: consumer.consume(topic, start))


@gen.coroutine
def connect_kafka_python(job: dict[str, Any], topic: str) -> Any:
    """This client blocks, so its function returns the values themselves."""
    import kafka

    consumer = kafka.KafkaConsumer(
        topic,
        bootstrap_servers=job["broker"],
        group_id=uuid.uuid4().hex,
        auto_offset_reset="earliest" if job["backlog"] else "latest",
        api_version=(2, 5, 0),
    )
    return consumer, lambda: [json.loads(each.value) for batch in consumer.poll(1000).values() for each in batch]


CLIENTS = {"kiel": connect_kiel, "kiel 0.9.3": connect_kiel_0_9, "kafka-python": connect_kafka_python}


def cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


@gen.coroutine
def read(consume: Any, min_records: int, min_seconds: float) -> Any:
    """Resolve to (records, CPU seconds, seconds)."""
    count = 0
    began, cpu_began = time.time(), cpu_seconds()
    while count < min_records or time.time() - began < min_seconds:
        values = consume()
        if gen.is_future(values):
            values = yield values
        count += len(values)
    return (count, cpu_seconds() - cpu_began, time.time() - began)


@gen.coroutine
def measure(job: dict[str, Any]) -> Any:
    passes = []
    seconds = 0
    while seconds < job["seconds"]:
        consumer, consume = yield CLIENTS[job["client"]](job, str(job["topic"]))
        if job["backlog"]:
            passes.append((yield read(consume, job["backlog"], 0)))
        else:
            yield read(consume, 1, WARM_UP_SECONDS)
            passes.append((yield read(consume, 1, job["seconds"])))
        yield consumer.close()
        count, cpu, seconds = map(sum, zip(*passes))
    return {"cpu_us": 1e6 * cpu / count, "seconds": seconds}


if __name__ == "__main__":
    print(json.dumps(ioloop.IOLoop.current().run_sync(lambda: measure(json.loads(sys.argv[1])))))
