"""Consuming on Python 2.7, against kiel 0.9.3 on Kafka 0.9 and against kafka-python on the current Kafka."""

import concurrent.futures
import contextlib
import json
import os
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from typing import Any, NamedTuple

import kiel
from benchmarks import orders
from benchmarks.figures import RUN_SECONDS, RUNS
from benchmarks.suites import Run, published_row
from tests.support import admin, cache, maven, old_kafka
from tests.support.zookeeper import ZooKeeperServer

TITLE = "Python 2.7"
DESCRIPTION = "CPU time per consumed record, in all client threads. Each row names its broker and its baseline."
PYTHON = os.environ.get("KIEL_PYTHON27", "python2.7")
CONSUMER = os.path.join(cache.ROOT, "benchmarks", "clients", "python27_consumer.py")
PINNED = ["tornado==5.1.1", "kazoo==2.9.0", "python-snappy==0.6.0", "crc32c==2.2.post0", "kafka-python==2.0.6"]
BACKLOG_RECORDS = 10000
LIVE_RATE = 100
RUN_LIMIT_SECONDS = 60

# {label: records per batch of the backlog, or None for live traffic}
WORKLOADS = {"batches of 1": 1, "batches of 100": 100, f"live at {LIVE_RATE} records/s": None}


class Stack(NamedTuple):
    label: str
    port: int
    baseline: str
    has_create_topics: bool = True
    compression: str | None = None

    @property
    def broker(self) -> str:
        return f"127.0.0.1:{self.port}"


def _installed(*arguments: str) -> str:
    """Return a cached directory with these packages."""

    def install(target: str) -> None:
        command = [PYTHON, "-m", "pip", "install", "--quiet", "--target", target, *arguments]
        subprocess.run(command, stdout=sys.stderr, check=True)

    return str(cache.entry("python27-" + cache.digest(PYTHON, *arguments), install))


def import_path(source: str) -> str:
    """Return the PYTHONPATH for the kiel in directory `source`."""
    return os.pathsep.join([source, _installed("six", "javaproperties", *PINNED)])


def _environment_note() -> str:
    program = "import platform, sysconfig; print(platform.python_version()); print(sysconfig.get_config_vars())"
    version, configuration = subprocess.check_output([PYTHON, "-c", program], text=True).split("\n", 1)
    build = "PGO" if "--enable-optimizations" in configuration else "no PGO"
    return f"The clients ran on Python {version} ({build}), with {', '.join(PINNED).replace('==', ' ')}."


def _run(client: str, job: dict[str, Any]) -> Run:
    source = _installed("--no-deps", "kiel==0.9.3") if client == "kiel 0.9.3" else cache.ROOT
    path = import_path(source)
    command = [PYTHON, CONSUMER, json.dumps(dict(job, client=client))]
    output = subprocess.check_output(command, env=dict(os.environ, PYTHONPATH=path), timeout=RUN_LIMIT_SECONDS)
    run: Run = json.loads(output)
    return run


def _producer(stack: Stack, **settings: Any) -> Any:
    settings.update(compression=stack.compression)
    return kiel.BlockingProducer(stack.broker, **settings)


def _create_topic(stack: Stack, backlog: int, batch_size: int) -> str:
    topic = "bench-python27-" + uuid.uuid4().hex
    # Kafka 0.9 has no CreateTopics request, and creates the topic for its first record.
    if stack.has_create_topics:
        admin.create_topic(stack.port, topic, old_kafka.PARTITIONS, 1, {})
        admin.wait_for_partitions([stack.port], topic, old_kafka.PARTITIONS)
    with _producer(stack, batch_size=batch_size, linger_ms=2000) as producer:
        for key, value in orders.orders(backlog):
            producer.produce(topic, value, key=key)
        producer.flush()
    return topic


@contextlib.contextmanager
def _live_traffic(stack: Stack, topic: str) -> Iterator[None]:
    """``live_producer`` cannot be used, because Kafka 0.9 has no headers."""
    stop = threading.Event()

    def produce() -> None:
        with _producer(stack) as producer:
            number = 0
            while not stop.wait(1 / LIVE_RATE):
                key, value = orders.order(number)
                producer.produce(topic, value, key=key)
                number += 1

    with concurrent.futures.ThreadPoolExecutor(1) as executor:
        producing = executor.submit(produce)
        try:
            yield
        finally:
            stop.set()
            producing.result()


def _compare(stack: Stack, workload: str, zookeeper: str, smoke: bool) -> dict[str, Any]:
    rounds, seconds, backlog = (1, 0.01, 200) if smoke else (RUNS, RUN_SECONDS, BACKLOG_RECORDS)
    batch_size = WORKLOADS[workload]
    with contextlib.ExitStack() as traffic:
        if batch_size is None:
            backlog = 0
            topic = _create_topic(stack, 1, 1)
            traffic.enter_context(_live_traffic(stack, topic))
        else:
            topic = _create_topic(stack, backlog, batch_size)
        job = {
            "broker": stack.broker,
            "zookeeper": zookeeper,
            "topic": topic,
            "backlog": backlog,
            "seconds": seconds,
        }
        ours, theirs = zip(*[(_run("kiel", job), _run(stack.baseline, job)) for _ in range(rounds)])
    return published_row(f"{stack.label}, {workload}", "µs", "cpu_us", list(ours), list(theirs), stack.baseline)


def measure(port: int, smoke: bool) -> list[dict[str, Any]]:
    note = _environment_note()
    with ZooKeeperServer() as zookeeper, old_kafka.OldKafka("0.9.0.1", zookeeper.address) as old:
        stacks = [
            Stack("Kafka 0.9, snappy", old.port, "kiel 0.9.3", has_create_topics=False, compression="snappy"),
            Stack("Kafka " + maven.KAFKA, port, "kafka-python"),
        ]
        rows = [_compare(stack, workload, zookeeper.address, smoke) for stack in stacks for workload in WORKLOADS]
    return [dict(row, note=note) for row in rows]
