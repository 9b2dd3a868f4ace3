"""Runs the manual's commands for a bad record and for purging a topic, as printed, on old and current brokers."""

import asyncio
import json
import shlex
import sys
import uuid

import pytest

import kiel
from tests.docs import blocks
from tests.support import commands
from tests.support.old_kafka import OldKafka
from tests.support.waiting import block_until

CONFIG, START_SHOP = (text for _, text in blocks.with_languages("docs/compatibility.rst"))
DELETE_RECORDS = blocks.shell("docs/offsets.rst", "delete-records")
RESET = blocks.shell("docs/offsets.rst", "--to beginning")
CREATE_TOPICS = START_SHOP.partition("python ")[0]
SKIP_RECORD = """
kiel groups reset billing --offsets orders:2=1200 --zookeeper localhost:2181
kiel groups skip billing orders:2=1200 --zookeeper localhost:2181 --yes >> bad.jsonl
kiel produce orders bad.jsonl --restore
"""

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(600)]


class Terminal:
    """Runs a page's commands against the given servers, and confirms each reset."""

    def __init__(self, home, broker, zookeeper):
        self._home = home
        self._broker = broker
        self._zookeeper = zookeeper

    def _localized(self, text):
        tool = shlex.join(self._broker.java("kafka.admin.TopicCommand") + ["--zookeeper", self._broker.zookeeper])
        text = text.replace("kafka-topics.sh --zookeeper localhost:2181", tool)
        text = text.replace("localhost:9092", self._broker.bootstrap[0])
        return text.replace("localhost:2181", self._zookeeper.address).replace("groups reset", "groups reset --yes")

    def configure(self, text):
        (self._home / ".config").mkdir()
        (self._home / ".config/kiel.ini").write_text(self._localized(text))

    def enter(self, text):
        script = 'cd; kiel() { %s -m kiel "$@"; }\n%s' % (shlex.quote(sys.executable), self._localized(text))
        status, output, errors = commands.run(self._home, ["bash", "-ec", script])
        assert status == 0, errors
        assert "stall other clients" not in errors
        return output.decode()


def committed(broker, storage="kafka"):
    async def look_up():
        async with kiel.Admin(broker.bootstrap, offset_storage=storage) as admin:
            return (await admin.committed("billing", "orders")).get("orders", {})

    return asyncio.run(look_up())


def test_bad_record_is_skipped_and_replayed_on_kafka_0_9(tmp_path, zookeeper):
    with OldKafka("0.9.0.1", zookeeper.address) as broker:
        terminal = Terminal(tmp_path, broker, zookeeper)
        terminal.enter(CREATE_TOPICS)
        terminal.enter("seq 0 1202 | kiel produce orders -p 2 -b localhost:9092")
        terminal.enter("export KIEL_BROKERS=localhost:9092\n" + SKIP_RECORD)
        assert committed(broker) == {2: 1201}

        terminal.configure(CONFIG)
        assert terminal.enter("kiel consume orders -p 2 --from 1201 -e").split() == ["1201", "1202", "1200"]
        assert json.loads(terminal.enter("kiel groups lag billing --topic orders --json"))


@pytest.mark.parametrize("version, kept_in_kafka", [("0.9.0.1", {0: 3}), ("0.10.2.2", {})])
def test_recreated_topic_needs_a_reset(tmp_path, zookeeper, version, kept_in_kafka):
    tool = "kafka-topics.sh --zookeeper localhost:2181 --topic orders "
    create = tool + "--create --partitions 1 --replication-factor 1"
    with OldKafka(version, zookeeper.address, {"delete.topic.enable": "true"}) as broker:
        terminal = Terminal(tmp_path, broker, zookeeper)
        terminal.configure(CONFIG)
        terminal.enter(create + "; seq 3 | kiel produce orders")
        for storage in "kafka", "zookeeper":
            terminal.enter("kiel groups reset billing --offsets orders:0=3 --offset-storage " + storage)

        terminal.enter(tool + "--delete")
        block_until(lambda: "orders" not in terminal.enter("kiel topics list"))
        terminal.enter(create)
        block_until(lambda: "orders" in terminal.enter("kiel topics list"))
        assert committed(broker) == kept_in_kafka
        assert committed(broker, "zookeeper") == {0: 3}

        terminal.enter(RESET)
        terminal.enter(RESET.rstrip() + " --offset-storage zookeeper")
        assert committed(broker) == committed(broker, "zookeeper") == {0: 0}


def test_delete_records_empties_the_topic_and_keeps_its_offsets(tmp_path, kafka):
    topic = "purged-" + uuid.uuid4().hex
    kafka.create_topic(topic)
    commands.produce_raw_records(kafka, topic, [{"message": b"old"}] * 3)
    arguments = DELETE_RECORDS.replace("orders", topic).split()[1:]
    status, _, errors = commands.run(tmp_path, commands.command_line(kafka, *arguments, "--yes"))
    assert status == 0, errors

    commands.produce_raw_records(kafka, topic, [{"message": b"new"}])
    read = commands.command_line(kafka, "consume", topic, "-e", "--format", "{offset} {value}")
    assert commands.run(tmp_path, read)[1].strip() == b"3 new"
