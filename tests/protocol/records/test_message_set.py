"""Reading message sets: the formats before Kafka 0.11."""

import struct

import pytest

from kiel import exc
from kiel.protocol import records
from kiel.protocol.primitives import Span
from tests.protocol.records import craft

APPEND_TIME = 0x08
OLD_FORMATS = [each for each in craft.FORMATS if each[0] != 2]
PACKED_FORMATS = [each for each in OLD_FORMATS if each[1]]


def numbered(offsets, magic=1, **options):
    return b"".join(craft.message(b"%d" % offset, offset, magic, **options) for offset in offsets)


def offsets(data):
    return [row[0] for row in craft.rows(data)]


def refused(data, text, error=exc.ProtocolError, **options):
    with pytest.raises(error) as caught:
        craft.rows(data, **options)
    assert text in str(caught.value)
    return caught.value


@pytest.mark.parametrize("magic", [0, 1])
def test_messages_are_read_together(magic):
    data = numbered([5, 6, 9], magic)
    (found,) = records.batches(Span(b"??" + data + b"??", 2, 2 + len(data)))
    assert (found.base_offset, found.last_offset, found.next_offset, found.count) == (5, 9, 10, 3)
    assert (found.magic, found.codec, found.timestamp_type, found.size) == (magic, 0, 0, len(data))
    assert not found.is_control and not found.is_transactional and found.control_type() is None
    assert (found.producer_id, found.max_timestamp) == (-1, 1000 if magic else -1)
    assert craft.rows(data) == [(n, 1000 if magic else -1, None, b"%d" % n, ()) for n in (5, 6, 9)]


@pytest.mark.parametrize("step", [1, 2, 500])
def test_all_formats_in_one_span(step):
    batch = craft.batch(craft.record(value=b"\x02b"), base_offset=20)
    data = (
        numbered([0, 1], 0) + craft.wrapper(numbered([2, 3], 0), 3, 0)
        + numbered([4]) + craft.wrapper(numbered([0, 1]), 6) + numbered([7, 8], attributes=APPEND_TIME) + batch
    )  # fmt: skip
    found = list(records.batches(craft.span(data)))
    assert [(each.magic, each.codec, each.next_offset) for each in found] == [
        (0, 0, 2), (0, 1, 4), (1, 0, 5), (1, 1, 7), (1, 0, 9), (2, 0, 21),
    ]  # fmt: skip
    assert [each.timestamp_type for each in found] == [0, 0, 0, 0, 1, 0]
    assert [row[0] for row in craft.rows(data, step)] == list(range(9)) + [20]
    ends = list(records.ends(craft.span(data)))
    assert ends[-1] == (len(data), 21, -1)


@pytest.mark.parametrize("codec", craft.codecs(1)[1:])
@pytest.mark.parametrize("inside, found", [(range(10), range(100, 110)), ([0, 3, 9], [100, 103, 109])])
def test_offsets_in_a_wrapper_of_magic_1_are_relative(inside, found, codec):
    assert offsets(craft.wrapper(numbered(inside), 109, codec=codec)) == list(found)


def test_a_wrapper_that_compaction_has_cut_at_its_start():
    # The last one inside stands for the wrapper's own offset, whatever it is.
    assert offsets(craft.wrapper(numbered([3, 9]), 109)) == [103, 109]


@pytest.mark.parametrize("codec", craft.codecs(0)[1:])
def test_offsets_in_a_wrapper_of_magic_0_are_absolute(codec):
    assert offsets(craft.wrapper(numbered([100, 103, 109], 0), 109, 0, codec)) == [100, 103, 109]


def test_how_many_a_wrapper_has_is_known_when_it_is_read():
    (found,) = records.batches(craft.span(craft.wrapper(numbered(range(10)), 109)))
    assert (found.base_offset, found.last_offset, found.next_offset, found.count) == (109, 109, 110, 1)
    next(columns for columns in found.columns(2) if columns)
    assert (found.base_offset, found.last_offset, found.next_offset, found.count) == (100, 109, 110, 10)


@pytest.mark.parametrize("magic", [0, 1])
def test_wrappers_in_a_wrapper(magic):
    first, second = (numbered([0, 1]), numbered([0, 1, 2])) if magic else (numbered([5, 6], 0), numbered([7, 8, 9], 0))
    ends = (1, 4) if magic else (6, 9)
    inside = craft.wrapper(first, ends[0], magic) + craft.wrapper(second, ends[1], magic)
    assert offsets(craft.wrapper(inside, 9, magic)) == [5, 6, 7, 8, 9]


def test_wrappers_without_end():
    data = numbered([0])
    for depth in range(5):
        data = craft.wrapper(data, 0)
        if depth < 4:
            assert offsets(data) == [0]
    refused(data, "more than 4 wrappers")
    # (Python's own stack has room for 1,000.)
    for _ in range(1100):
        data = craft.wrapper(data, 0)
    refused(data, "more than 4 wrappers")


def test_append_time():
    # A wrapper's is the time of all that is in it, whatever the producer wrote there.
    data = craft.wrapper(numbered([0, 1]) + numbered([2], 0), 2, attributes=APPEND_TIME, timestamp=7000)
    (found,) = records.batches(craft.span(data))
    assert (found.timestamp_type, found.max_timestamp) == (1, 7000)
    assert [row[1] for row in craft.rows(data)] == [7000] * 3
    assert [row[1] for row in craft.rows(craft.wrapper(numbered([0, 1]), 1, timestamp=7000))] == [1000] * 2
    assert [row[1] for row in craft.rows(numbered([0], attributes=APPEND_TIME, timestamp=7000))] == [7000]
    # The bit has no meaning in magic 0.
    (found,) = records.batches(craft.span(numbered([0], 0, attributes=APPEND_TIME)))
    assert found.timestamp_type == 0


@pytest.mark.parametrize("magic, codec", OLD_FORMATS)
def test_a_partial_message_at_the_end_is_left_out(magic, codec):
    builder = records.builder(magic, codec)
    builder.append(5, b"key", b"value")
    data = builder.build()
    for cut in range(len(data)):
        span = craft.span(data + data[:cut])
        assert [row[3] for row in craft.rows(span)] == [b"value"]
        assert list(records.ends(span)) == [(len(data), 1, -1)]
        assert records.first_size(span) == len(data)


def test_many_messages_are_read_in_bounded_pieces():
    data = numbered(range(1201))
    assert [each.count for each in records.batches(craft.span(data))] == [500, 500, 201]
    assert offsets(data) == list(range(1201))
    ends = list(records.ends(craft.span(data)))
    assert ends[-1] == (len(data), 1201, -1)
    large = b"".join(craft.message(b"v" * 200000, offset) for offset in range(5))
    assert [each.count for each in records.batches(craft.span(large))] == [2, 2, 1]


def test_a_long_message_is_checked_in_short_steps():
    data = craft.message(b"v" * 3000000, 7) + numbered([8])
    first, second = records.batches(craft.span(data))
    assert [columns is None for columns in first.columns()] == [True] * 6 + [False]
    assert [row[:3] + (len(row[3]),) for row in craft.rows(data)] == [(7, 1000, None, 3000000), (8, 1000, None, 1)]
    refused(craft.message(b"v" * 3000000, 7, crc=5), "offset 7: checksum mismatch: stored 0x00000005")


def test_offsets_that_go_back_begin_a_set_of_their_own():
    data = numbered([5, 6, 6, 2])
    assert [(each.base_offset, each.next_offset) for each in records.batches(craft.span(data))] == [
        (5, 7), (6, 7), (2, 3),
    ]  # fmt: skip


@pytest.mark.parametrize("magic", [0, 1])
@pytest.mark.parametrize(
    "fields, text",
    [
        ({"length": 13}, "length 13"),
        ({"length": -1}, "length -1"),
        ({"length": -(2**31)}, "length -2147483648"),
        ({"offset": -1}, "invalid message offset -1"),
        ({"offset": 2**63 - 1}, "invalid message offset 9223372036854775807"),
    ],
)
def test_impossible_headers(magic, fields, text):
    bad = craft.message(magic=magic, **fields)
    for good in (b"", numbered([0, 1, 2], magic)):
        caught = []
        for read in (records.batches, records.ends):
            found = []
            with pytest.raises(exc.ProtocolError) as error:
                found.extend(read(craft.span(good + bad)))
            caught.append((str(error.value), error.value.position))
        assert caught[0] == caught[1] and text in caught[0][0] and caught[0][1] == len(good)


def test_what_comes_before_an_impossible_header_is_read():
    walk = records.batches(craft.span(numbered([0, 1]) + craft.message(length=3)))
    assert next(walk).count == 2
    with pytest.raises(exc.ProtocolError):
        next(walk)


def fields_of(magic, *contents):
    return (b"\0" * 8 if magic else b"") + b"".join(contents)


@pytest.mark.parametrize("magic", [0, 1])
@pytest.mark.parametrize(
    "contents, text",
    [
        ((-2, -1), "key length -2"),
        ((1, -1), "key length 1"),
        ((2**31 - 1, -1), "key length 2147483647"),
        ((-1, -2), "value length -2"),
        ((-1, 1), "value length 1"),
        ((-1, 2**31 - 1), "value length 2147483647"),
        ((-1, -1, 0), "value length -1"),
        ((-1, 0, 0), "value length 0"),
    ],
)
def test_impossible_messages(magic, contents, text):
    body = fields_of(magic, *[struct.pack(">i", size) for size in contents])
    bad = craft.message(magic=magic, body=body, offset=3)
    refused(bad + numbered([4], magic), "offset 3: invalid " + text)
    refused(craft.wrapper(bad, 3, magic), "offset 3: invalid " + text)


@pytest.mark.parametrize(
    "data, text",
    [
        (craft.message(crc=0x1234, offset=4), "offset 4: checksum mismatch: stored 0x00001234"),
        (craft.message(attributes=1), "null value"),
        (craft.message(b"", attributes=1), "gzip"),
        (craft.wrapper(b"", 5), "is empty"),
        (craft.wrapper(numbered([0, 1])[:-1], 5), "truncated"),
        (craft.wrapper(numbered([0]) + b"\0" * 17, 5), "truncated"),
        (craft.wrapper(numbered([1, 0]), 5), "0 follows 1"),
        (craft.wrapper(numbered([0, 6]), 5), "inner offset 6"),
        (craft.wrapper(numbered([0, 6], 0), 5, 0), "inner offset 6"),
        (craft.wrapper(craft.batch(craft.record()), 5), "message magic 2"),
    ],
)
def test_impossible_wrappers(data, text):
    refused(data, text)


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_codecs_that_do_not_exist(codec):
    refused(craft.message(b"", attributes=codec), "codec %d" % codec, exc.UnsupportedCodecError)


@pytest.mark.parametrize("magic, codec", PACKED_FORMATS)
def test_decompression_is_bounded(magic, codec):
    builder = records.builder(magic, codec)
    builder.append(5, None, b"\0" * 1000000)
    refused(builder.build(), "limit", max_decompressed_bytes=900000)


def test_the_bound_is_that_of_all_wrappers_in_a_wrapper():
    inner = craft.wrapper(craft.message(b"\0" * 100000), 0)
    inside = b"".join(struct.pack(">q", offset) + inner[8:] for offset in range(20))
    data = craft.wrapper(inside, 19)
    assert len(craft.rows(data)) == 20
    refused(data, "limit", max_decompressed_bytes=1000000)


def test_a_step_of_nothing():
    with pytest.raises(exc.UsageError):
        craft.rows(numbered([0]), 0)
