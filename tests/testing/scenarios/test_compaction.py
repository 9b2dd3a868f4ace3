"""``compact()`` leaves the same batches as one pass of Kafka's log cleaner."""

import time

import pytest

from kiel.protocol import records
from kiel.protocol.end_txn import EndTxnRequest
from kiel.protocol.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from kiel.testing import EmbeddedCluster
from kiel.testing.state.batch_format import rows
from tests.testing.scenarios.raw_requests import error_of, initialize, repeat

pytestmark = pytest.mark.slow

SEGMENT_MS = 3600000
HORIZON = "has a delete horizon"


class CompactedLog:
    """A partition that the log cleaner visits only in ``clean()``."""

    def __init__(self, cluster, wire, delete_retention_ms):
        self.topic = cluster.unique_name("table")
        self.now = int(time.time() * 1000)
        self._cluster = cluster
        self._wire = wire
        self._rolls = []
        configs = {
            "cleanup.policy": "compact",
            "delete.retention.ms": delete_retention_ms,
            "message.timestamp.after.max.ms": 100 * SEGMENT_MS,
            "min.cleanable.dirty.ratio": 0,
            "segment.ms": SEGMENT_MS,
        }
        cluster.create_topic(self.topic, configs=configs)

    def write(self, text, producer=(), codec=0, transactional_id=None, timestamp=None):
        """Append a batch such as "a=1 b", in which b is a tombstone. Return its offset."""
        builder = records.BatchBuilder(codec)
        for index, record in enumerate(text.encode("ascii").split()):
            key, _, value = record.partition(b"=")
            builder.append((timestamp or self.now) + index, key, value or None, [("key", key)])
        data = [PartitionProduceData(records=builder.build(*producer))]
        topics = [TopicProduceData(name=self.topic, partition_data=data)]
        request = ProduceRequest(transactional_id=transactional_id, acks=-1, timeout_ms=60000, topic_data=topics)
        result = repeat(lambda: self._wire.ask(request, 12).responses[0].partition_responses[0])
        assert error_of(result) == "NONE"
        return result.base_offset

    def transact(self, name, text, committed):
        producer = initialize(self._wire, name)
        self.write(text, (producer["producer_id"], producer["producer_epoch"], 0, True), transactional_id=name)
        end = self._wire.offset(self.topic, -1)
        repeat(lambda: self._wire.ask(EndTxnRequest(committed=committed, **producer), 5))
        repeat(lambda: self._wire.offset(self.topic, -1), lambda offset: offset > end)

    def batches(self):
        offset = 0
        end = self._wire.offset(self.topic, -1)
        while offset < end:
            for batch in records.batches(self._wire.fetch(self.topic, offset).records):
                offset = batch.next_offset
                if batch.base_offset not in self._rolls:
                    yield batch

    def layout(self):
        return [
            (batch.base_offset, batch.last_offset, batch.control_type() or [row[0] for row in rows(batch)])
            + (() if batch.delete_horizon is None else (HORIZON,))
            for batch in self.batches()
        ]

    def clean(self, expected):
        """Check the layout after a pass. Kafka needs a record that rolls the segment, which uses up one offset."""
        is_embedded = isinstance(self._cluster, EmbeddedCluster)
        if is_embedded:
            self._cluster.compact(self.topic)
        count = len(self._rolls) + 1
        self._rolls.append(self.write("roll%d=1" % count, timestamp=self.now + 2 * count * SEGMENT_MS))
        assert repeat(self.layout, lambda layout: is_embedded or layout == expected) == expected


@pytest.fixture
def log(cluster, wire):
    return CompactedLog(cluster, wire, 0)


def test_latest_record_of_each_key_keeps_its_offset(cluster, wire, log):
    for text in "a=1 b=1", "a=2 c=1 b=2", "a=3":
        log.write(text)
    log.clean([(2, 4, [3, 4]), (5, 5, [5])])
    assert (wire.offset(log.topic, -2), wire.offset(log.topic, -1)) == (0, 7)
    assert wire.offset(log.topic, log.now) == 3
    found = [(each.offset, each.key, each.value) for each in cluster.records(log.topic)]
    assert found[:3] == [(3, b"c", 1), (4, b"b", 2), (5, b"a", 3)]


def test_rewritten_batches_keep_their_codec_timestamps_and_headers(log):
    codecs = [1, 2, 3, 4]
    for codec in codecs:
        log.write("a=1 k%d=2 a=3" % codec, codec=codec)
    end = log.write("a=4")
    log.clean([(base, base + 2, [base + 1]) for base in range(0, end, 3)] + [(end, end, [end])])
    for codec, batch in zip(codecs, log.batches()):
        key = b"k%d" % codec
        assert (batch.codec, batch.max_timestamp) == (codec, log.now + 1)
        assert [row[1:] for row in rows(batch)] == [(log.now + 1, key, b"2", [("key", key)])]


def test_tombstone_is_removed_by_the_second_pass(log):
    log.write("a=1 b=1")
    log.write("a")
    log.clean([(0, 1, [1]), (2, 2, [2], HORIZON)])
    assert [row[1] for batch in log.batches() for row in rows(batch)] == [log.now + 1, log.now]
    log.clean([(0, 1, [1])])


def test_tombstone_stays_for_delete_retention_ms(cluster, wire):
    log = CompactedLog(cluster, wire, SEGMENT_MS)
    log.write("a b=1")
    log.clean([(0, 1, [0, 1], HORIZON)])
    log.write("b=2")
    log.clean([(0, 1, [0], HORIZON), (3, 3, [3])])


def test_last_batch_of_a_producer_stays_empty(log):
    log.write("a=1", (7, 0, 0))
    log.write("a=2 a=3", (7, 0, 1), codec=1)
    log.write("a=4")
    log.clean([(1, 2, []), (3, 3, [3])])
    empty = next(log.batches())
    assert (empty.producer_id, empty.base_sequence, empty.codec, empty.base_timestamp) == (7, 1, 0, -1)
    assert log.write("a=2 a=3", (7, 0, 1)) == 1
    assert log.write("a=5", (7, 0, 3)) == 5


def test_aborted_records_are_removed_before_their_marker(cluster, log, group):
    log.transact(group, "a=1", True)
    log.transact(group, "a=2 b=2", False)
    log.clean([(0, 0, [0]), (1, 1, "commit"), (4, 4, "abort")])
    assert cluster.values(log.topic, isolation_level="read_uncommitted") == [1, 1]
    log.clean([(0, 0, [0]), (1, 1, "commit"), (4, 4, "abort", HORIZON)])
    # The empty marker preserves the producer's epoch.
    log.clean([(0, 0, [0]), (1, 1, "commit"), (4, 4, [])])


def test_commit_marker_is_removed_after_its_records(log, group):
    log.transact(group, "a=1", True)
    log.transact(group, "a=2", True)
    rest = [(2, 2, [2]), (3, 3, "commit")]
    log.clean([(1, 1, "commit")] + rest)
    log.clean([(1, 1, "commit", HORIZON)] + rest)
    log.clean(rest)


def test_cleaning_stops_at_the_last_stable_offset(wire, log, group):
    log.write("a=1 a=2")
    producer = initialize(wire, group)
    identity = producer["producer_id"], producer["producer_epoch"], 0, True
    log.write("a=3 a=4", identity, transactional_id=group, timestamp=log.now + SEGMENT_MS + 1)
    log.write("a=5")
    log.clean([(0, 1, [1]), (2, 3, [2, 3]), (4, 4, [4])])
    repeat(lambda: wire.ask(EndTxnRequest(committed=False, **producer), 5))
