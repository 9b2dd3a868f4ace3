"""``kiel topics describe`` agrees with kafka-topics.sh on three old brokers, of which one is stopped."""

import contextlib
import json
import re
import uuid

import pytest

from tests.support import process
from tests.support.old_kafka import OldKafka
from tests.support.waiting import block_until

pytestmark = [pytest.mark.release, pytest.mark.kafka]

ASSIGNMENTS = {"orders": "1:2:3,2:3:1,3:1:2", "single": "1,2,3", "healthy": "1:2,2:1"}


@pytest.fixture(params=["0.8.2.2", "0.9.0.1", "0.10.2.2"])
def brokers(request, running_zookeeper):
    shared = {"zookeeper.connect": "%s/%s" % (running_zookeeper.address, uuid.uuid4().hex)}
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(OldKafka(request.param, running_zookeeper.address, {**shared, "broker.id": number}))
            for number in (1, 2, 3)
        ]


def kafka_topics(broker, *arguments):
    command = broker.java("kafka.admin.TopicCommand") + ["--zookeeper", broker.config["zookeeper.connect"]]
    return process.run(command + list(arguments)).decode()


def test_filters_select_the_same_partitions_as_kafka_topics(brokers, kiel_cli):
    first = brokers[0]

    def selected(*flags):
        status, out, _ = kiel_cli(first, "topics", "describe", "--json", *flags)
        assert status == 0
        return {(name, number) for name, topic in json.loads(out).items() for number in topic["partitions"]}

    def compare(flag, expected):
        block_until(lambda: selected(flag) == expected, interval=0.5)
        assert set(re.findall(r"Topic: (\S+)\s+Partition: (\d+)", kafka_topics(first, "--describe", flag))) == expected

    for name, replicas in ASSIGNMENTS.items():
        kafka_topics(first, "--create", "--topic", name, "--replica-assignment", replicas)
    block_until(lambda: {name for name, _ in selected()} >= set(ASSIGNMENTS), interval=0.5)
    compare("--under-replicated-partitions", set())
    brokers[2].shut_down()
    compare("--unavailable-partitions", {("single", "2")})
    compare("--under-replicated-partitions", {("single", "2"), ("orders", "0"), ("orders", "1"), ("orders", "2")})
    err = kiel_cli(first, "topics", "describe")[2]
    assert ("-1 stands for stopped brokers" in err) == (first.version != "0.10.2.2")
    assert ("outdated ISR" in err) == (first.version == "0.8.2.2")
