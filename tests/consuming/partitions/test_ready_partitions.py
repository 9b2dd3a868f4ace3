"""Round-robin delivery from the partitions that have buffered records."""

import pytest

from kiel.consuming.partitions.partition import Gate, PartitionReader
from kiel.consuming.partitions.ready_partitions import ReadyPartitions
from tests.consuming.partitions.test_partition import fed
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import until


class CountingSet(frozenset):
    """A frozenset that counts membership tests."""

    count = 0

    def __contains__(self, item):
        self.count += 1
        return super().__contains__(item)


def test_ready_partitions_rotate_without_scanning_all_on_each_turn():
    ready = ReadyPartitions()
    gate = Gate()
    withheld = CountingSet([("t", 3)])
    gate.withheld = withheld
    for partition in range(100):
        reader = PartitionReader("t", partition, gate=gate)
        reader.watcher = ready.look_at
        reader.seek(0)
        fed(reader, batch([b"value"]))
    first = [next(iter(ready.turn("t"))).partition for _ in range(99)]
    assert first == [partition for partition in range(100) if partition != 3]
    assert withheld.count == 100
    assert len(list(ready.turn("t"))) == 99


@pytest.mark.parametrize("max_records", [1, 2, 3])
@on_loop()
def test_partitions_are_consumed_round_robin_for_any_max_records(max_records):
    with ScriptedBroker() as broker:
        broker.topics = {"t": dict.fromkeys(range(3), 1)}
        for partition in range(3):
            broker.cluster.append("t", partition, batch([b"%d" % partition] * 6))
        consumer = yield consumer_of(broker, deserializer=int)
        yield consumer.determine_offsets("t", consumer.BEGINNING)
        # The second fetch is sent only after the first one's records are buffered.
        yield until(lambda: len(broker.seen("fetch")) > 1)
        found = []
        for _ in range(3):
            found += yield consumer.consume("t", max_records=max_records)
        assert sorted(found) == sorted([0, 1, 2] * max_records)
        yield consumer.close()
