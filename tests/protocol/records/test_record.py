"""Records are the same to whoever uses them, whichever implementation made them."""
import collections.abc
import copy
import gc
import pickle
import weakref

import pytest

from kiel.protocol import records
from kiel.protocol.records import pure
from tests.protocol.records import craft

FIELDS = ("events", 3, 2**40, -1, "create", b"key", {"a": 1}, [(u"name", None)])

def one_record(magic=2):
    builder = records.builder(magic)
    builder.append(1, None, b"value")
    return builder


def columns_of(builder):
    """The Columns of what was appended."""
    (batch,) = records.batches(craft.span(builder.build()))
    (columns,) = [each for each in batch.columns() if each is not None]
    return columns


both = pytest.mark.parametrize("kind", [records.Record, pure.Record], ids=["chosen", "pure"])


@both
def test_it_is_like_a_namedtuple(kind):
    record = kind(*FIELDS)
    assert tuple(record) == FIELDS and len(record) == 8 and record[2] == 2**40 and record[-2:] == FIELDS[-2:]
    assert [getattr(record, name) for name in kind._fields] == list(FIELDS)
    assert kind._make(FIELDS) == record and record._asdict()["value"] == {"a": 1}
    assert record._replace(offset=5) == kind(**dict(record._asdict(), offset=5))
    topic, partition = record[:2]
    assert (topic, partition) == ("events", 3)
    with pytest.raises(AttributeError):
        record.offset = 5
    with pytest.raises(TypeError):
        hash(record)


@both
def test_is_sequence_with_fields_as_pandas_requires(kind):
    record = kind(*FIELDS)
    assert isinstance(record, collections.abc.Sequence) and record._fields[0] == "topic"
    assert (record.index(3), record.count("events")) == (1, 1)


@both
def test_comparing(kind):
    record, later = kind(*FIELDS), kind(*FIELDS)._replace(offset=2**40 + 1)
    assert record == kind(*FIELDS) and record == FIELDS and not record != FIELDS
    assert record != later and record < later and sorted([later, record]) == [record, later]
    assert record != "events" and not record == None  # noqa: E711


@both
def test_copies(kind):
    record = kind(*FIELDS)
    for copied in (copy.copy(record), copy.deepcopy(record), pickle.loads(pickle.dumps(record, 2))):
        assert type(copied) is kind and copied == record


@both
def test_it_shows_all_fields(kind):
    shown = repr(kind(*FIELDS))
    assert shown.startswith("Record(topic='events', partition=3, offset=1099511627776, timestamp=-1,")


def test_headers_stay_the_list_that_they_are():
    builder = records.BatchBuilder()
    builder.append(1, None, b"", [(u"a", b"b")])
    builder.append(2, None, b"")
    columns = columns_of(builder)
    first, second = columns.records("t", 0, "create", 0, columns.values)
    assert first.headers == [(u"a", b"b")] and second.headers == []
    second.headers.append((u"c", None))
    assert second.headers == [(u"c", None)] and first.headers is first.headers


def test_a_record_in_its_own_value_goes_away():
    class Value(object):
        pass

    columns, value = columns_of(one_record()), Value()
    (value.record,) = columns.records("t", 0, "create", 0, [value])
    left = weakref.ref(value)
    del value
    gc.collect()
    assert left() is None


@pytest.mark.parametrize("value", [b"raw", None, {"deserialized": True}])
def test_reference_cycle_through_headers_is_collected(value):
    class Context(object):
        pass

    builder = records.BatchBuilder()
    builder.append(1, None, b"", [(u"a", b"b")])
    context = Context()
    (context.record,) = columns_of(builder).records("t", 0, "create", 0, [value])
    context.record.headers.append((u"context", context))
    reference = weakref.ref(context)
    del context
    gc.collect()
    assert reference() is None


@pytest.mark.parametrize("magic", [0, 1, 2])
def test_records_of_all_formats_are_of_one_class(magic):
    columns = columns_of(one_record(magic))
    (record,) = columns.records("t", 0, "create", 0, columns.values)
    assert type(record) is records.Record


@pytest.mark.parametrize("kind", [records.Blank, pure.Blank], ids=["chosen", "pure"])
def test_bytes_that_are_yet_to_come_are_filled_in_place(kind):
    for size in (0, 1, 100000):
        blank = kind(size)
        room = memoryview(blank)
        assert len(room) == size and not room.readonly
        room[:size // 2] = b"a" * (size // 2)
        room[size // 2:] = b"b" * (size - size // 2)
        assert type(blank.data) is bytes and blank.data == b"a" * (size // 2) + b"b" * (size - size // 2)
