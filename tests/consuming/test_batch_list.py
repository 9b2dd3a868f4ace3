"""A batch behaves as a list, and reports which of its records the application has taken."""

import copy
import dataclasses
import gc
import heapq
import io
import itertools
import json
import marshal
import pickle
import random
import sqlite3
import sys
import weakref

import msgspec
import pydantic
import pytest
from tornado import escape

from kiel.consuming.offer import Offer

VALUES = [10, 11, 12, 13, 14]


def offered(values=VALUES):
    offer = Offer()
    offer.unread = object()
    return offer, offer.new_list(values)


def take(iterable, count):
    return list(itertools.islice(iterable, count))


def extend_in_place(batch):
    results = alias = []
    results += batch
    assert results is alias
    return alias


@dataclasses.dataclass
class Holder:
    items: list


WHOLE_USES = {
    "list": list,
    "sorted": sorted,
    "+=": extend_in_place,
    "[] +": lambda batch: [] + batch,  # noqa: RUF005
    "+ []": lambda batch: batch + [],  # noqa: RUF005
    "batch +": lambda batch: offered([])[1] + batch,
    "extend": lambda batch: (other := offered([])[1]).extend(batch) or list(other),
    "*": lambda batch: batch * 1,
    "slice": lambda batch: batch[:],
    "indexes": lambda batch: [batch[index] for index in range(len(batch))],
    "copy method": lambda batch: batch.copy(),
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "pickle": lambda batch: pickle.loads(pickle.dumps(batch)),
    "asdict": lambda batch: list(dataclasses.asdict(Holder(batch))["items"]),
    "json": lambda batch: json.loads(json.dumps(batch)),
    "json.dump": lambda batch: json.dump(batch, text := io.StringIO()) or json.loads(text.getvalue()),
    "RequestHandler.write": lambda batch: json.loads(escape.json_encode({"all": batch}))["all"],
}


@pytest.mark.parametrize("after_any", [False, True])
@pytest.mark.parametrize("use", WHOLE_USES.values(), ids=WHOLE_USES)
def test_use_of_whole_list_takes_every_record(use, after_any):
    offer, batch = offered()
    assert not after_any or any(batch)
    result = use(batch)
    assert result == VALUES and type(result) is list
    assert offer.unread is None and not offer.untaken()


def test_executemany_takes_every_record():
    offer, batch = offered([[1], [2]])
    database = sqlite3.connect(":memory:")
    database.execute("create table t (x)")
    assert database.executemany("insert into t values (?)", batch).rowcount == 2
    database.close()
    assert offer.unread is None and not offer.untaken()


@pytest.mark.parametrize(
    "use",
    [
        lambda batch: msgspec.json.decode(msgspec.json.encode(batch)),
        lambda batch: msgspec.convert(batch, list[int]),
        pydantic.TypeAdapter(list[int]).validate_python,
        lambda batch: json.loads(repr(batch)),
        lambda batch: marshal.loads(marshal.dumps(list(batch))),
    ],
)
def test_compiled_code_sees_every_record(use):
    offer, batch = offered()
    assert use(batch) == VALUES and not offer.untaken()


@pytest.mark.parametrize(
    "look",
    [bool, len, str, "{}".format, lambda b: b != [], lambda b: VALUES == b, lambda b: 14 in b, lambda b: b[-1]],  # noqa: SIM300
)
def test_look_receives_batch_but_does_not_hide_partial_pass(look):
    offer, batch = offered()
    assert look(batch) and offer.unread is None
    take(batch, 4)
    look(batch)
    assert offer.untaken() == {4: 14} and batch == VALUES


def test_first_and_last_record_are_not_a_pass():
    offer, batch = offered([1, 2])
    assert (batch[0], batch[-1], take(batch, 1)) == (1, 2, [1])
    assert list(offer.untaken()) == [1]


def test_pass_by_index_is_not_undone_by_any():
    offer, batch = offered()
    assert [batch[index] for index in range(5)] and any(batch)
    assert not offer.untaken()


def test_repr_does_not_receive_batch():
    offer, batch = offered()
    assert repr(batch) == repr(VALUES) and offer.unread is not None


@pytest.mark.parametrize("begin", [iter, reversed, enumerate, lambda batch: (each for each in batch)])
@pytest.mark.parametrize("count", [0, 2])
def test_loop_has_stopped_only_once_its_iterator_is_gone(begin, count):
    offer, batch = offered()
    running = begin(batch)
    take(running, count)
    assert not offer.untaken() and len(offer.unreached()) == 5 - count
    del running
    assert len(offer.untaken()) == 5 - count and batch == VALUES


def test_running_loop_keeps_batch_although_a_later_one_has_stopped():
    offer, batch = offered()
    running = iter(batch)
    assert any(batch) and not offer.untaken()
    assert list(running) == VALUES


@pytest.mark.parametrize(
    "reorder",
    [
        reversed,
        lambda batch: batch.reverse() or batch,
        lambda batch: batch.sort(key=lambda value: value % 2) or batch,
        lambda batch: random.Random(1).shuffle(batch) or batch,
        lambda batch: batch.insert(0, batch.pop()) or batch,
    ],
)
def test_reordered_list_reports_records_in_delivery_order(reorder):
    offer, batch = offered()
    taken = take(reorder(batch), 2)
    assert list(offer.untaken().items()) == [each for each in enumerate(VALUES) if each[1] not in taken]
    assert sorted(batch) == VALUES


def test_added_items_stay_and_removed_records_count_as_taken():
    offer, batch = offered()
    batch.remove(13)
    batch.append("own")
    take(batch, 2)
    assert offer.untaken() == {2: 12, 4: 14} and batch == [10, 11, 12, 14, "own"]


def test_records_that_compiled_code_removes_count_as_taken():
    offer, batch = offered()
    assert any(batch) and heapq.heappop(batch) == 10
    assert not offer.untaken()


def test_first_list_to_be_used_keeps_the_records():
    offer, first = offered()
    second = offer.new_list(VALUES)
    assert second and msgspec.json.encode(first) == b"[]"
    assert list(first) == [] and take(second, 1) == [10]
    assert list(offer.untaken()) == [1, 2, 3, 4]


def test_loop_runs_no_python_code_per_record():
    def count_calls(size):
        _, batch = offered(list(range(size)))
        calls = []
        sys.setprofile(lambda _, event, __: event == "call" and calls.append(event))
        for _ in batch:
            pass
        sys.setprofile(None)
        return len(calls)

    assert count_calls(1000) == count_calls(1)


@pytest.mark.parametrize("count", [1, None])
def test_offer_keeps_no_finished_list_alive(count):
    offer, batch = offered()
    take(batch, count)
    if count:
        offer.end_offer()
    reference = weakref.ref(batch)
    gc.disable()
    try:
        del batch
        assert reference() is None
    finally:
        gc.enable()


def at_each_line(function, action):
    """Call `action` wherever another thread could run during `function`."""

    def trace(frame, event, _):
        action()
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        return function()
    finally:
        sys.settrace(earlier)


@pytest.mark.parametrize("begin", [iter, reversed])
def test_loop_that_a_thread_is_beginning_has_not_stopped(begin):
    offer, batch = offered()
    seen = []
    at_each_line(lambda: begin(batch), lambda: seen.append(offer.untaken()))
    assert seen and not any(seen)


@pytest.mark.parametrize("line", range(12))
def test_loop_that_a_thread_begins_during_the_next_call_has_not_stopped(line):
    offer, batch = offered()
    assert batch
    lines = itertools.count()
    loops = []
    assert not at_each_line(offer.untaken, lambda: next(lines) == line and loops.append(iter(batch)))
