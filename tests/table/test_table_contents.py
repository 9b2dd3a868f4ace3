"""A Table's contents depend only on the records in the log, and are read like a dict."""

import operator
import sys
import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel import Record, UsageError
from kiel.table.contents import Contents
from kiel.table.dict_proxy import DictProxy

PARTITIONS = st.integers(0, 2)
# (partition, timestamp, key, value)
WRITES = st.lists(st.tuples(PARTITIONS, st.integers(0, 3), st.sampled_from("ab"), st.none() | st.integers(0, 9)))


def record(partition, offset, timestamp, key, value):
    return Record("t", partition, offset, timestamp, "create", key, value, ())


def new_contents():
    return Contents(False, pytest.fail, lambda *_: None, pytest.fail)


@given(WRITES, st.randoms(use_true_random=False), st.dictionaries(PARTITIONS, st.integers(0, 10)))
def test_contents_and_changes_do_not_depend_on_the_order_of_partitions(writes, random, starts):
    records = [record(partition, offset, *rest) for offset, (partition, *rest) in enumerate(writes)]
    last = {(each.key, each.partition): each for each in records if each.offset >= starts.get(each.partition, 0)}
    winners = {each.key: each.value for each in sorted(last.values(), key=lambda r: (r.timestamp, r.partition))}

    contents = new_contents()
    changes = []
    queues = {partition: iter([each for each in records if each.partition == partition]) for partition in range(3)}
    contents.apply([next(queues[each.partition]) for each in random.sample(records, len(records))], 0, changes)
    for key in sum(contents.find_expired(starts), []):
        changes.append(contents.expire(key, starts))
    assert contents.values == {key: value for key, value in winners.items() if value is not None}

    replayed = {}
    for key, old, new in filter(None, changes):
        assert replayed.get(key) == old and (old, new) != (None, None)
        replayed[key] = new
    assert all(contents.values.get(key) == replayed.get(key) for key in "ab")


def test_records_without_timestamps_apply_in_order_of_arrival():
    contents = new_contents()
    contents.apply([record(1, 0, -1, "tea", 1), record(0, 0, -1, "tea", 2)], 0)
    assert contents.values == {"tea": 2}


def test_old_tombstones_are_freed_unless_they_hide_a_value():
    contents = new_contents()
    contents.apply(
        [record(0, offset, 5, key, None) for offset, key in enumerate(["freed", "moved", "hides", "set"])], 0
    )
    contents.apply([record(1, 0, 1, "moved", None), record(1, 1, 1, "hides", 1), record(0, 4, 5, "set", 1)], 0)
    contents.apply([record(0, 5, 5, "recent", None)], 10)
    list(contents.forget_tombstones(10))
    assert sorted(sum(contents.find_expired({0: 99}), [])) == ["hides", "recent", "set"]


def test_release_leaves_the_dict_intact_for_its_readers():
    contents = new_contents()
    contents.apply([record(0, offset, 5, offset, 1) for offset in range(2500)], 0)
    values = contents.values
    list(contents.release())
    assert len(values) == 2500


def proxy_of(values):
    proxy = DictProxy("not loaded")
    proxy._serve(values)
    return proxy


@pytest.mark.parametrize("view", ["keys", "values", "items"])
def test_views_raise_before_the_load_and_follow_a_reload(view):
    proxy = DictProxy("not loaded")
    early = getattr(proxy, view)()
    for read in list, len, lambda view: 1 in view, lambda _: proxy.copy(), lambda _: proxy[1]:
        with pytest.raises(UsageError, match="not loaded"):
            read(early)
    for values in {1: 2}, {3: 4, 5: 6}:
        proxy._serve(values)
        assert list(early) == list(getattr(values, view)()) and len(early) == len(values)
        assert all(each in early for each in getattr(values, view)())


@pytest.mark.parametrize("name", ["eq", "ne", "lt", "le", "gt", "ge", "and_", "or_", "sub", "xor"])
@pytest.mark.parametrize("other", [{1: 1}, {1: 1, 2: 2}, {2: 2, 3: 3}])
def test_views_have_the_set_operators_of_a_dict(name, other):
    function = getattr(operator, name)
    values = {1: 1, 2: 2}
    proxy = proxy_of(values)
    assert function(proxy.items(), proxy_of(other).items()) == function(values.items(), other.items())
    assert function(set(other), proxy.keys()) == function(set(other), values.keys())


@pytest.mark.real_time
def test_copies_are_atomic_while_another_thread_updates():
    values = dict.fromkeys(range(50), 1)
    proxy = proxy_of(values)
    is_done = threading.Event()

    def update():
        while not is_done.is_set():
            if values.pop(49, None) is None:
                values[49] = 1

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    thread = threading.Thread(target=update)
    thread.start()
    try:
        for _ in range(3000):
            copies = proxy.copy(), dict(proxy), list(proxy), list(proxy.items()), sorted(proxy.values())
            assert {len(each) for each in copies} <= {49, 50}
    finally:
        is_done.set()
        thread.join()
        sys.setswitchinterval(interval)
