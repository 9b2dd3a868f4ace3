"""A producer that uses many topics, each for a while, keeps nothing of those that it is through with."""

import collections

import pytest
from tornado import gen

from kiel.clients.producer import Producer
from kiel.metrics import producer_counts
from kiel.producing.batch import Identity
from tests.producing.test_batching import accumulator, answered, content, only_batch, put
from tests.support.logs import numbers_in, values_in
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until

CONTAINERS = (dict, set, frozenset, list, tuple, collections.deque)


def names_in(thing):
    """All texts that an object of kiel's holds, however deep."""
    found = set()
    seen = set()
    left = [thing]
    while left:
        each = left.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, str):
            found.add(each)
        elif isinstance(each, CONTAINERS):
            left.extend(each)
            left.extend(each.values() if isinstance(each, dict) else ())
        elif type(each).__module__.startswith("kiel."):
            left.extend(vars(each).values() if hasattr(each, "__dict__") else ())
            slots = [name for kind in type(each).__mro__ for name in getattr(kind, "__slots__", ())]
            left.extend(getattr(each, name, None) for name in slots)
    return found


@pytest.mark.parametrize("acks", ["all", 0])
@on_loop(timeout=20)
def test_nothing_is_kept_of_topics_that_are_no_longer_used(acks, monkeypatch):
    """(But for what metrics() tells of the last ones.)"""
    monkeypatch.setattr(producer_counts, "MOST_IDLE", 0)
    with ScriptedCluster() as cluster:
        cluster.auto_create = 2
        producer = Producer(
            cluster.addresses,
            serializer=bytes,
            required_acks=acks,
            metadata_max_idle_ms=2000,
            delivery_timeout_ms=2000,
            retry_backoff_ms=10,
        )
        yield producer.connect()
        names = ["topic%d" % number for number in range(30)]
        yield [producer.produce(name, b"1") for name in names]
        yield [producer.produce(name, b"2", partition=1) for name in names]
        assert names_in(producer) >= set(names)
        yield gen.sleep(2.1)
        yield producer.cluster.refresh()
        assert not names_in(producer) & set(names)
        yield [producer.produce(name, b"3", partition=1) for name in names]
        yield producer.close()
        yield until(lambda: all(values_in(cluster.log(name, 1))[-1:] == [b"3"] for name in names))
        for name in names:
            values = values_in(cluster.log(name, 0)) + values_in(cluster.log(name, 1))
            assert sorted(values) == [b"1", b"2", b"3"]
        if acks:
            ids = {number[0] for name in names for number in numbers_in(cluster.log(name, 1))}
            assert len(ids) == 2


def test_a_partition_that_was_forgotten_begins_anew_and_others_go_on():
    box = accumulator()
    put(box, b"a")
    answered(box, only_batch(box), "NONE")
    put(box, b"b", topic="u")
    answered(box, only_batch(box), "NONE")
    assert box.forget({"t", "never"}) == set()
    put(box, b"c", topic="u")
    batch = only_batch(box)
    assert content(batch)[0] == (7, 0, 1) and not box.numbering.lacks_identity
    answered(box, batch, "NONE")
    put(box, b"d")
    assert box.ready(0, lambda *tp: 1) == {} and box.numbering.lacks_identity
    box.numbering.identity = Identity(8, 0)
    assert content(only_batch(box))[0] == (8, 0, 0)


def test_a_topic_with_batches_is_not_forgotten():
    box = accumulator()
    put(box, b"a")
    assert box.forget({"t"}) == {"t"}
    batch = only_batch(box)
    assert box.forget({"t"}) == {"t"}
    answered(box, batch, "NONE")
    put(box, b"b", b"c")
    assert content(only_batch(box))[0] == (7, 0, 1)
