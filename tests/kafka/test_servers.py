"""The helpers that start real servers for the other tests."""
import sys

import pytest

from tests.support import admin, cache, needs, process
from tests.support import kafka as kafka_servers

pytestmark = pytest.mark.slow


def test_topics_are_created_extended_and_deleted(kafka):
    kafka.create_topic("changing", config={"max.message.bytes": 2000})
    kafka.create_partitions("changing", 3)
    assert len(admin.metadata(kafka.port(1), ["changing"]).topics[0].partitions) == 3
    with pytest.raises(admin.Refused):
        kafka.create_topic("changing")
    kafka.delete_topic("changing")
    with pytest.raises(admin.Refused):
        kafka.delete_topic("changing")


def test_a_broker_that_cannot_start_shows_its_log():
    needs.kafka()
    with pytest.raises(AssertionError) as failure:
        kafka_servers.KafkaServers(config={"metric.reporters": "no.such.Reporter"}).start()
    assert "no.such.Reporter" in str(failure.value)


def test_another_process_skips_a_reserved_port():
    (port,) = kafka_servers.free_ports(1)
    program = "from tests.support import kafka; kafka._ports = iter(range(%d, 32700)); print(kafka.free_ports(1)[0])"
    assert int(process.run([sys.executable, "-c", program % port], cwd=cache.ROOT)) > port
