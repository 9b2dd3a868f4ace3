"""The caller of produce_many() may clear or refill its collection."""

import array
import collections

import pytest

import kiel
from tests.support.clients import connected
from tests.support.loop import on_loop

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize("is_transactional", [False, True])
@pytest.mark.parametrize("kind", ["list", "deque", "set", "array", "dict values"])
@on_loop()
def test_produce_many_sends_what_the_collection_held_at_the_call(cluster, kind, is_transactional):
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="copy" if is_transactional else None))
    target = (yield producer.transaction().begin()) if is_transactional else producer
    numbers = list(range(100))
    makers = {"list": list, "deque": collections.deque, "set": set, "array": lambda each: array.array("i", each)}
    owner = makers[kind](numbers) if kind in makers else dict(zip(numbers, numbers))
    sending = target.produce_many("events", owner if kind in makers else owner.values())
    while owner:
        getattr(owner, "popitem", owner.pop)()
    assert (yield sending) == 100
    if is_transactional:
        yield target.commit()
    yield producer.close()
    assert sorted(cluster.values("events")) == numbers


@on_loop()
def test_produce_many_copies_a_numpy_array(cluster):
    numpy = pytest.importorskip("numpy")
    producer = yield connected(kiel.Producer(cluster.brokers, serializer=lambda number: b"%d" % number))
    numbers = numpy.arange(10)
    sending = producer.produce_many("events", numbers)
    numbers[:] = 0
    yield sending
    yield producer.close()
    assert cluster.values("events") == list(range(10))
