"""Whose turn it is to hand something out."""

import pytest

from kiel.consuming.partition import Gate, PartitionReader
from kiel.consuming.ready_partitions import ReadyPartitions
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import until


class Asked(frozenset):
    """Counts how often it was asked whether it has something."""

    count = 0

    def __contains__(self, item):
        self.count += 1
        return super(Asked, self).__contains__(item)


def test_each_has_its_turn_and_one_turn_does_not_go_through_all():
    ready = ReadyPartitions()
    gate = Gate()
    asked = Asked([("t", 3)])
    gate.withheld = asked
    for partition in range(100):
        reader = PartitionReader("t", partition, gate=gate)
        reader.watcher = ready.look_at
        reader.buffered = 1
    first = [next(iter(ready.turn("t"))).partition for _ in range(99)]
    assert first == [partition for partition in range(100) if partition != 3]
    assert asked.count == 100
    assert len(list(ready.turn("t"))) == 99


@pytest.mark.parametrize("most", [1, 2, 3])
@on_loop()
def test_partitions_take_turns_whatever_a_call_takes(most):
    with ScriptedBroker() as broker:
        broker.topics = {"t": dict.fromkeys(range(3), 1)}
        for partition in range(3):
            broker.cluster.append("t", partition, batch([b"%d" % partition] * 6))
        consumer = yield consumer_of(broker, deserializer=int)
        yield consumer.determine_offsets("t", consumer.BEGINNING)
        # The second fetch comes when what the first has brought is there.
        yield until(lambda: len(broker.seen("fetch")) > 1)
        found = []
        for _ in range(3):
            found += yield consumer.consume("t", max_records=most)
        assert sorted(found) == sorted([0, 1, 2] * most)
        yield consumer.close()
