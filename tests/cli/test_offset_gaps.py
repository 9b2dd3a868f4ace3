"""Commands on transactional and compacted topics, where not every offset holds a record."""

import json
import logging

import pytest

from kiel.consuming.fetching import open_transactions
from tests.support.commands import produce_raw_records
from tests.support.waiting import block_until

pytestmark = pytest.mark.slow

confluent_kafka = pytest.importorskip("confluent_kafka")

UNCOMMITTED = " --isolation read_uncommitted"


@pytest.fixture
def run(kafka, kiel_cli):
    """Return a function that runs a command, which must succeed without warnings, and returns the printed words."""

    def run(line):
        status, out, err = kiel_cli(kafka, *line.split())
        assert status == 0 and (err == "" if out else "has no records in the selected range" in err)
        return out.split()

    return run


def transactional_producer(kafka, name):
    settings = {"bootstrap.servers": kafka.bootstrap[0], "transactional.id": name, "transaction.timeout.ms": 600000}
    producer = confluent_kafka.Producer(settings)
    producer.init_transactions(60)
    return producer


def begin(producer, topic, values):
    producer.begin_transaction()
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(60) == 0


def test_offset_bounds_and_lag_account_for_markers_and_aborted_records(kafka, run):
    kafka.create_topic("cli-markers", 2)
    producer = transactional_producer(kafka, "cli-markers")
    commit = producer.commit_transaction
    abort = producer.abort_transaction
    for values, end in (("ab", commit), ("c", commit), ("x" * 1200, abort)):
        begin(producer, "cli-markers", values)
        end(60)
    block_until(lambda: "CompleteAbort" in run("transactions describe cli-markers"), interval=0.2)
    assert run("consume cli-markers -e --from -1" + UNCOMMITTED) == ["x"]
    assert run("consume cli-markers -e --from -2") == ["b", "c"]
    assert run("consume cli-markers -e --from -9") == ["a", "b", "c"]
    assert run("consume cli-markers --from 0 --until -1") == ["a", "b"]
    assert len(run("consume cli-markers -p 0 --from 0 --until 1100" + UNCOMMITTED)) == 1098
    assert run("consume cli-markers -e --from earliest --group cli-markers") == ["a", "b", "c"]
    assert json.loads("".join(run("groups lag cli-markers --json")))["cli-markers"]["cli-markers"]["0"]["lag"] == 0


def test_copy_waits_for_an_open_transaction(kafka, kiel_cli, run, logbook, monkeypatch):
    for topic in ("cli-open", "cli-open-copy"):
        kafka.create_topic(topic)
    producer = transactional_producer(kafka, "cli-open")
    produce_raw_records(kafka, "cli-open", [{"message": b"before"}])
    begin(producer, "cli-open", ["open"])
    produce_raw_records(kafka, "cli-open", [{"message": b"after"}])
    assert "cli-open" in run("transactions list --state ongoing")
    assert run("transactions describe cli-open")[-1] == "cli-open:0"

    assert run("consume cli-open --from 0 --until 1") == ["before"]
    assert run("consume cli-open --from -1 --count 1") == ["before"]
    assert run("consume cli-open --from 0 -e" + UNCOMMITTED) == ["before", "open", "after"]

    def commit_once_reported(record):
        producer.commit_transaction(60)
        return True

    monkeypatch.setattr(open_transactions, "SCAN_SECONDS", 0.5)
    monkeypatch.setattr(logging.getLogger(open_transactions.__name__), "filters", [commit_once_reported])
    status, out, _ = kiel_cli(kafka, "copy", "cli-open", "cli-open-copy", "--json")
    assert (status, json.loads(out)) == (0, {"records": 3, "copied_up_to": {"0": 3}})
    logbook.expect("An open transaction has blocked cli-open[0] at offset 1")
    assert run("consume cli-open-copy --from 0 -e") == ["before", "open", "after"]


def test_consume_and_copy_handle_offset_gaps_in_compacted_topic(kafka, run):
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "segment.ms": 1000}
    kafka.create_topic("cli-states", config=config)
    kafka.create_topic("cli-states-copy", config={"retention.ms": -1})
    records = [{"message": b"%d" % n, "key": key, "timestamp": 1000} for n, key in enumerate("ab" + "a" * 20)]
    produce_raw_records(kafka, "cli-states", records)
    # A much later timestamp starts a new segment, which lets Kafka compact the first.
    produce_raw_records(kafka, "cli-states", [{"message": b"22", "key": "c"}])
    block_until(lambda: run("consume cli-states --from earliest -e") == ["1", "21", "22"], interval=0.2)
    assert run("consume cli-states --from -3 -e") == ["1", "21", "22"]
    assert run("consume cli-states --from 5 --until 10") == []
    assert run("consume cli-states --from earliest --until 10 --group cli-states") == ["1"]
    assert run("consume cli-states -e --group cli-states") == ["21", "22"]
    run("copy cli-states cli-states-copy --until 10")
    run("copy cli-states cli-states-copy --from 10")
    assert run("consume cli-states-copy --from 0 -e") == ["1", "21", "22"]
