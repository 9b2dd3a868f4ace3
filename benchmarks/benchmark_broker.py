"""The benchmarks' Kafka servers.

The single broker has a plaintext listener, a TLS listener and one behind a delayed link. The cluster has three brokers.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import NamedTuple

from benchmarks import delayed_link
from tests.support import certificates, kafka

REPLICATED_TOPIC = "bench-replicated"


class BenchmarkBroker(NamedTuple):
    """``ports`` is {link: port}. A broker that was already running has only the "plain" link, and no paths."""

    ports: dict[str, int]
    ca_file: str | None = None
    log_directory: str | None = None


@contextlib.contextmanager
def start() -> Iterator[BenchmarkBroker]:
    with tempfile.TemporaryDirectory(prefix="kiel-bench-") as directory:
        authority = certificates.Authority(directory)
        logs = os.path.join(directory, "logs")
        servers = kafka.KafkaServers(jvm=kafka.FAST_JVM)
        plain = servers.port(1)
        (controller, tls, hidden, delayed) = kafka.free_ports(4)
        listeners = "PLAINTEXT://127.0.0.1:%d,SSL://127.0.0.1:%d,DELAYED://127.0.0.1:%d"
        servers.config = {
            "listeners": listeners % (plain, tls, hidden) + ",CONTROLLER://127.0.0.1:%d" % controller,
            "advertised.listeners": listeners % (plain, tls, delayed),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,DELAYED:PLAINTEXT,SSL:SSL",
            "controller.quorum.voters": "1@127.0.0.1:%d" % controller,
            "log.dirs": logs,
            "ssl.keystore.location": authority.issue("server").replace(".pem", ".p12"),
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.password": certificates.STORE_PASSWORD,
        }
        relay = [sys.executable, "-I", delayed_link.__file__, str(delayed), str(hidden)]
        with subprocess.Popen(relay, stdin=subprocess.PIPE), servers:
            yield BenchmarkBroker({"plain": plain, "tls": tls, "delayed": delayed}, authority.path, logs)


@contextlib.contextmanager
def start_cluster(partitions: int) -> Iterator[str]:
    """Yield the address of one of three brokers. Each has a replica of every partition of REPLICATED_TOPIC."""
    with kafka.KafkaServers(brokers=3, config={"min.insync.replicas": 2}, jvm=kafka.FAST_JVM) as servers:
        servers.create_topic(REPLICATED_TOPIC, partitions, replication=3)
        yield servers.bootstrap[0]
