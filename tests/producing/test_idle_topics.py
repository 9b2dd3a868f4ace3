"""A producer that uses many topics, each for a short time, keeps no state for idle topics."""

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


def strings_in(root):
    """Return all strings that a kiel object references, at any depth."""
    found = set()
    seen = set()
    pending = [root]
    while pending:
        each = pending.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, str):
            found.add(each)
        elif isinstance(each, CONTAINERS):
            pending.extend(each)
            pending.extend(each.values() if isinstance(each, dict) else ())
        elif type(each).__module__.startswith("kiel."):
            pending.extend(vars(each).values() if hasattr(each, "__dict__") else ())
            slots = [name for kind in type(each).__mro__ for name in getattr(kind, "__slots__", ())]
            pending.extend(getattr(each, name, None) for name in slots)
    return found


@pytest.mark.parametrize("acks", ["all", 0])
@on_loop(timeout=20)
def test_producer_keeps_no_state_for_idle_topics(acks, monkeypatch):
    """metrics() normally keeps the counters of the most recent idle topics, so this test disables that."""
    monkeypatch.setattr(producer_counts, "MAX_IDLE_TOPICS", 0)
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
        assert strings_in(producer) >= set(names)
        yield gen.sleep(2.1)
        yield producer.cluster.refresh()
        assert not strings_in(producer) & set(names)
        yield [producer.produce(name, b"3", partition=1) for name in names]
        yield producer.close()
        yield until(lambda: all(values_in(cluster.log(name, 1))[-1:] == [b"3"] for name in names))
        for name in names:
            values = values_in(cluster.log(name, 0)) + values_in(cluster.log(name, 1))
            assert sorted(values) == [b"1", b"2", b"3"]
        if acks:
            ids = {number[0] for name in names for number in numbers_in(cluster.log(name, 1))}
            assert len(ids) == 2


def test_evicted_topic_restarts_under_new_producer_id_while_others_continue():
    acc = accumulator()
    put(acc, b"a")
    answered(acc, only_batch(acc), "NONE")
    put(acc, b"b", topic="u")
    answered(acc, only_batch(acc), "NONE")
    assert acc.forget({"t", "never"}) == set()
    put(acc, b"c", topic="u")
    batch = only_batch(acc)
    assert content(batch)[0] == (7, 0, 1) and not acc.numbering.lacks_identity
    answered(acc, batch, "NONE")
    put(acc, b"d")
    assert acc.ready(0, lambda *tp: 1) == {} and acc.numbering.lacks_identity
    acc.numbering.identity = Identity(8, 0)
    assert content(only_batch(acc))[0] == (8, 0, 0)


def test_topic_with_pending_batches_is_not_evicted():
    acc = accumulator()
    put(acc, b"a")
    assert acc.forget({"t"}) == {"t"}
    batch = only_batch(acc)
    assert acc.forget({"t"}) == {"t"}
    answered(acc, batch, "NONE")
    put(acc, b"b", b"c")
    assert content(only_batch(acc))[0] == (7, 0, 1)
